//! Storage of a data node: one thread owns the files of all partitions. Readers get a [`SegmentView`] from it and read on
//! threads of their own (`catch_up`).
//!
//! ```text
//!   data_dir/partitions/<group id>/<generation>/<base offset>.segment   applied entries (frame.rs)
//!                                               <base offset>.index     where to begin to look in it (index.rs)
//!                                               <number>.keys           key runs (runs.rs)
//!                      removed/                             files that are being taken down (trash.rs)
//!   checkpoint (checkpoint.rs): key–value of the group in the write-ahead log
//! ```
//! The shell sends commands over a queue bounded in bytes and gets [`StorageNotice`]s. Appends are buffered by the
//! system; only a checkpoint flushes. What lies after a checkpoint is cut off at start and appended again from the
//! write-ahead log, so a torn tail is never looked at.

mod checkpoint;
mod error;
mod file;
mod handle;
mod hang_detector;
mod integrity;
mod keys;
mod partition;
mod paths;
mod segment;
mod snapshot;
mod storage_ids;
mod trash;
mod worker;

#[cfg(test)]
mod tests;

pub use checkpoint::{checkpoint_index, Checkpoint, CHECKPOINT_KEY};
pub use error::StorageError;
pub use handle::StorageHandle;
pub use integrity::extent::{groups, holds_entries, reach};
pub use integrity::scrub::{marked, start as start_scrub, ScrubSettings, Scrubber};
pub use integrity::verify::{Fault, Found, Point, Reading, Stored};
pub use keys::index::{KeyIndex, KeyNotice};
pub use segment::block::{Block, BlockId, SegmentView, BLOCK_BYTES};
pub use segment::buffers::Buffers;
pub use snapshot::parts::SnapshotFile;
pub use snapshot::receiver::{snapshot_parts, StagingLimits, Stagings, Turns};
pub use storage_ids::DataKeys;
pub use worker::{Storage, StorageNotice, StorageSettings};
