//! The part of an applied entry that is stored.

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, Offset, Term};
use quorate_proto::time::LogTime;

use super::digest::Digest;

/// An applied entry, as storage appends it and the tail cache keeps it.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// The Raft index. Segments keep the boundaries between entries.
    pub index: LogIndex,
    /// The Raft term, which is also the batches' leader epoch.
    pub term: Term,
    /// Log time of the entry.
    pub log_time: LogTime,
    /// The batches that got at least one offset, in order.
    pub batches: Vec<StoredBatch>,
    /// Keys that the entry added to the key window, for the key runs.
    pub keys: Bytes,
    /// The partition's digest chain after it.
    pub digest: Digest,
}

/// A batch in the stored form of `proto::batch`: a prefix and the original bytes.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    /// Offset of its first visible record.
    pub base_offset: Offset,
    /// Offset after its last visible record.
    pub end_offset: Offset,
    /// Base offset, leader epoch, log time, origin, suppressed records and checksum (`docs/reference/formats.md`).
    pub prefix: Bytes,
    /// The batch as the producer sent it; shared, not copied.
    pub body: Bytes,
}
