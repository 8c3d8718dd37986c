//! Snapshots: copying a partition's files to another replica.
//!
//! - `parts`: the files that make up a snapshot;
//! - `receiver`: admits incoming transfers; `staging`: writes one resumable transfer to disk;
//! - `staged`: complete snapshots that wait for the core; `incremental`: skips segments that the receiver has.

pub(super) mod incremental;
pub(super) mod parts;
pub(super) mod receiver;
pub(super) mod staged;
pub(super) mod staging;
