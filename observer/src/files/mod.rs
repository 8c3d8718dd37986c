//! An observer's files beside the write-ahead log: snapshots of the directory, and steady time.

mod snapshot;
mod steady_time;

pub use snapshot::{SnapshotFile, SnapshotStore, GENERATIONS};
pub use steady_time::SteadyTimeFile;
