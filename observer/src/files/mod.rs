//! An observer's files beside the write-ahead log: snapshots of the directory, the sled view, and steady time.

mod snapshot;
mod steady_time;
mod view;

pub use snapshot::{SnapshotFile, SnapshotStore, GENERATIONS};
pub use steady_time::SteadyTimeFile;
pub use view::{DirectoryView, ViewError};
