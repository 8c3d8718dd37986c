//! What applying an entry leaves to be stored.

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, Offset, Term};
use quorate_proto::time::LogTime;

use super::digest::Digest;

/// One entry as applied: what storage appends and the tail cache keeps.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// Raft index; entry boundaries are kept in segments.
    pub index: LogIndex,
    /// Raft term; also the batches' leader epoch.
    pub term: Term,
    /// Log time of the entry.
    pub log_time: LogTime,
    /// Batches that got at least one offset, in order; each is the stored form of `proto::batch` in two parts
    /// (what apply wrote, then the batch as it came, shared, not copied).
    pub batches: Vec<StoredBatch>,
    /// Keys that the entry added to the key window, for the key runs.
    pub keys: Bytes,
    /// The partition's digest chain after it.
    pub digest: Digest,
}

/// A batch with what apply wrote in front of it.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    /// Offset of its first visible record.
    pub base_offset: Offset,
    /// Offset after its last visible record.
    pub end_offset: Offset,
    /// What apply wrote: base offset, leader epoch, log time, suppressed bitmap, checksum (`docs/reference/formats.md`).
    pub prefix: Bytes,
    /// The batch as it came.
    pub body: Bytes,
}
