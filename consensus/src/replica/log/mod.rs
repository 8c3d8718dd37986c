//! The replica's log.
//!
//! - [`store`]: raft-rs's `Storage`, an entry cache without IO.
//! - [`pipeline`]: takes entries from a `Ready` through the flush to the state machine; installs snapshots; compacts.
//! - [`outbox`]: holds messages back until the writes before them are flushed.
//! - [`catch_up`]: serves lagging followers from the WAL or with a snapshot.
//! - [`meta`]: the group's metadata record in the WAL, and the state of a new replica.

pub mod catch_up;
pub mod meta;
pub mod outbox;
pub mod pipeline;
pub mod store;
