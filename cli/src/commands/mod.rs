//! One module for each command.

pub mod bench;
pub mod chaos;
pub mod cluster;
pub mod config;
pub mod consume;
pub mod leader;
pub mod node;
pub mod observer;
pub mod outcome;
pub mod partition;
pub mod produce;
pub mod server;
pub mod slo;
pub mod task;
pub mod topic;
pub mod verify;
pub mod why;
