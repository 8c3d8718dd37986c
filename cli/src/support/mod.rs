//! What the commands share.

pub mod connect;
pub mod error;
pub mod output;
pub mod process_config;
pub mod signals;
pub mod time;
