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

mod alike;
mod block;
mod buffers;
mod busy;
mod checkpoint;
mod cold;
mod error;
mod evidence;
mod file;
mod files;
mod folders;
mod frame;
mod handle;
mod index;
mod read_back;
mod receiving;
mod runs;
mod scrub;
mod segment;
mod staged;
mod staging;
mod thread;
mod trash;
mod verify;

#[cfg(test)]
mod tests;

pub use block::{Block, BlockId, SegmentView, BLOCK_BYTES};
pub use buffers::Buffers;
pub use checkpoint::{checkpoint_index, Checkpoint, CHECKPOINT_KEY};
pub use error::StorageError;
pub use evidence::{groups, holds_entries, reach};
pub use files::SnapshotFile;
pub use handle::StorageHandle;
pub use receiving::{snapshot_parts, StagingLimits, Stagings, Turns};
pub use scrub::{marked, start as start_scrub, ScrubSettings, Scrubber};
pub use thread::{Storage, StorageNotice, StorageSettings};
pub use verify::{Fault, Found, Point, Reading, Stored};
