//! The observer's own health.
//!
//! - `disk`: stalled flushes and free space.
//! - `rejoin`: the barrier that an observer with an untrusted log passes before it votes.
//! - `leader_transfer`: an unfit observer leader transfers its leadership.

mod disk;
mod leader_transfer;
mod rejoin;

pub use disk::DiskHealth;
pub use leader_transfer::LeaderTransfer;
pub use rejoin::RejoinBarrier;
