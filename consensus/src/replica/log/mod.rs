//! The log.

pub mod meta;
pub mod outbox;
pub mod store;
