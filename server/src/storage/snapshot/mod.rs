//! Snapshots: copying a partition's files to another replica.
//!
//! - `receiver`: admits incoming transfers; `staging`: writes one resumable transfer to disk;
//! - `staged`: complete snapshots that wait for the core; `incremental`: skips segments that the receiver has.

pub(super) mod incremental;
pub(super) mod receiver;
pub(super) mod staged;
pub(super) mod staging;
