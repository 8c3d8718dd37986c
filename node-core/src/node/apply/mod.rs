//! Everything that changes or saves a partition's state machine.
//!
//! - `queue`: applies committed entries in order.
//! - `key_index`: moves old idempotency keys to disk and looks them up.
//! - `checkpoints`: saves the state machine and compacts the log.
//! - `snapshots`: builds snapshots for followers and installs received ones.

pub(crate) mod checkpoints;
pub(crate) mod key_index;
pub(crate) mod queue;
pub(crate) mod snapshots;
