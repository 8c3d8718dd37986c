//! The state machine of a member of a consumer group. [`GroupCore`] is its interface.
//!
//! - `member`: [`GroupCore`], which routes events to the session and to the owned partitions.
//! - `config`, `effect`, `event`, `delivery`: what goes in and what comes out. `context`: what all parts share.
//! - `session`: the streams to the observers, and heartbeats.
//! - `partition`: one owned partition, from its claim to its release.
//! - [`dead_letter`]: the format of dead letters.

mod config;
mod context;
pub mod dead_letter;
mod delivery;
mod effect;
mod event;
mod member;
mod partition;
mod session;
#[cfg(test)]
mod tests;

pub use config::GroupConfig;
pub use delivery::Delivery;
pub use effect::{Commit, Effect, Request, RequestId, Response, StreamId};
pub use event::{GroupEvent, PartitionStatus, StallReason};
pub use member::{GroupCore, CLOSE_TIMEOUT};
