//! What an observer keeps on its disk beside the write-ahead log: snapshot files of the directory, the sled view, and steady time.

mod snapshot;
mod steady_time;
mod view;

pub use snapshot::{SnapshotFile, Snapshots, GENERATIONS};
pub use steady_time::SteadyTimeFile;
pub use view::{View, ViewError};
