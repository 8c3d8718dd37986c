//! The storage of a data node. One thread (`worker`, reached through `handle`) owns the files of all partitions.
//! Readers get a [`SegmentView`] from it and read on their own threads.
//!
//! ```text
//!   partitions/<storage id>/<generation>/<base offset>.segment   applied entries            segment/
//!                                        <base offset>.index     sparse index               segment/
//!                                        <number>.keys           idempotency keys           keys/
//!                           incoming/                            a snapshot being received  snapshot/
//!              removed/                                          files being deleted        trash
//!   index/                                                       the key index              keys/
//! ```
//! `partition` keeps one partition's files in step with its `checkpoint`, and `integrity` detects damage. `object`
//! is the form of a segment in the object store.
//!
//! The shell queues commands and receives [`StorageNotice`]s. Only checkpointed data count as durable. Anything after
//! the checkpoint is truncated at startup and appended again from the WAL, so a torn tail is never read.

mod checkpoint;
mod checksums;
mod error;
mod file;
mod handle;
mod hang_detector;
mod integrity;
mod keys;
mod object;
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
pub use integrity::extent::{groups, holds_entries, newest_index};
pub use integrity::scrub::{damage_marker, start as start_scrub, ScrubSettings, Scrubber};
pub use integrity::verify::{DigestPoint, Fault, Finding, FlushedFiles, VerifyRange};
pub use keys::index::{KeyIndex, KeyNotice};
pub use object::{decode_object_index, object_keys, pack_object, repack_object, verify_object, ObjectRange};
pub use segment::block::{Block, BlockId, SegmentView, BLOCK_BYTES};
pub use segment::buffers::BufferPool;
pub use snapshot::parts::SnapshotFile;
pub use snapshot::receiver::{snapshot_parts, IncomingTransfers, SnapshotReceiver, StagingLimits};
pub use storage_ids::StorageIds;
pub use worker::{Storage, StorageNotice, StorageSettings, StorageThreads};
