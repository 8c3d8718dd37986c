//! A partition's checkpoint: the flushed lengths of its files, and the state machine's matching state.
//!
//! It is stored as a key-value pair of the group in the WAL, in the same write as the compaction that it allows. So it
//! is atomic and needs no flush of its own.

use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quorate_node_core::partition::Digest;
use quorate_proto::ids::{LogIndex, Offset, Term};

use super::error::StorageError;
use super::file::FIRST_ENTRY;

/// The checkpoint's key in the WAL.
pub const CHECKPOINT_KEY: &str = "checkpoint";

const SCHEMA: u32 = 1;

/// The number and flushed length of a key run file.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FileLength {
    /// Number of a key run.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Bytes, file header included.
    #[prost(uint64, tag = "2")]
    pub length: u64,
}

/// A segment's base offset, flushed length and starting digest.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredSegment {
    /// Base offset.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Bytes, file header included.
    #[prost(uint64, tag = "2")]
    pub length: u64,
    /// The digest at the base offset: 32 bytes, or empty if unknown.
    #[prost(bytes = "bytes", tag = "3")]
    pub digest: Bytes,
}

impl StoredSegment {
    /// The digest at the segment's base offset, if known.
    #[must_use]
    pub fn start_digest(&self) -> Option<Digest> {
        if self.id == 0 {
            return Some(Digest::default());
        }
        Digest::from_slice(&self.digest)
    }
}

/// The fields of the state machine's `PartitionState` that the storage needs, with the same tags.
#[derive(Clone, PartialEq, Eq, Message)]
struct StateSummary {
    #[prost(uint64, tag = "5")]
    low_watermark: u64,
    #[prost(bytes = "bytes", tag = "7")]
    digest: Bytes,
    #[prost(message, optional, tag = "23")]
    remote: Option<RemoteSummary>,
}

/// The field of `RemoteLogState` that the storage needs.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct RemoteSummary {
    #[prost(uint64, tag = "2")]
    pub local_start: u64,
}

/// One checkpoint, as stored.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Checkpoint {
    /// Version of this message.
    #[prost(uint32, tag = "1")]
    pub schema: u32,
    /// Applied index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The term of the applied index.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The generation of the files. An installed snapshot starts a new one, next to the old one.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
    /// Offset after the last record stored.
    #[prost(uint64, tag = "5")]
    pub next_offset: u64,
    /// Segments in order.
    #[prost(message, repeated, tag = "6")]
    pub segments: Vec<StoredSegment>,
    /// Key runs in order.
    #[prost(message, repeated, tag = "7")]
    pub runs: Vec<FileLength>,
    /// The state machine (`PartitionState` without keys).
    #[prost(bytes = "bytes", tag = "8")]
    pub state: Bytes,
}

/// Decodes only the applied index of a checkpoint.
#[derive(Clone, PartialEq, Eq, Message)]
struct IndexOnly {
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// The applied index of an encoded checkpoint, or zero if it cannot be decoded.
#[must_use]
pub fn checkpoint_index(stored: &Bytes) -> LogIndex {
    LogIndex(IndexOnly::decode(stored.clone()).map_or(0, |position| position.index))
}

impl Checkpoint {
    /// Creates a checkpoint of the current schema, without files.
    #[must_use]
    pub fn at(index: LogIndex, term: Term, state: Bytes) -> Self {
        Self { schema: SCHEMA, index: index.get(), term: term.get(), state, ..Self::default() }
    }

    /// Encodes the checkpoint.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Decodes a stored checkpoint. The path appears in errors.
    ///
    /// # Errors
    /// `NewerFormat` or `Corrupt`.
    pub fn from_bytes(bytes: Bytes, location: &Path) -> Result<Self, StorageError> {
        let checkpoint = Self::decode(bytes)
            .map_err(|error| StorageError::corrupt(location, 0, format!("a checkpoint is unreadable: {error}")))?;
        match checkpoint.schema {
            SCHEMA if checkpoint.has_possible_files() => Ok(checkpoint),
            SCHEMA => Err(StorageError::corrupt(location, 0, "a checkpoint has impossible offsets or file lengths")),
            newer if newer > SCHEMA => {
                let what =
                    format!("a checkpoint has schema {newer}; this software reads up to {SCHEMA}: use a newer version");
                Err(StorageError::NewerFormat { path: location.to_owned(), what })
            }
            other => Err(StorageError::corrupt(location, 0, format!("a checkpoint has schema {other}"))),
        }
    }

    /// Whether the segments are in offset order, and every file is long enough for its header.
    fn has_possible_files(&self) -> bool {
        let offsets = self.segments.iter().map(|segment| segment.id).chain([self.next_offset]);
        let mut lengths = self.segments.iter().map(|file| file.length).chain(self.runs.iter().map(|file| file.length));
        offsets.is_sorted() && lengths.all(|length| length >= FIRST_ENTRY)
    }

    /// Applied index.
    #[must_use]
    pub fn log_index(&self) -> LogIndex {
        LogIndex(self.index)
    }

    /// Offset after the last record stored.
    #[must_use]
    pub fn next(&self) -> Offset {
        Offset(self.next_offset)
    }

    /// The digest at [`Self::next`], as the state machine computed it.
    #[must_use]
    pub fn digest(&self) -> Option<Digest> {
        Digest::from_slice(&StateSummary::decode(self.state.clone()).ok()?.digest)
    }

    /// The first offset that the segments must hold. Earlier records have expired, or are in the object store.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        let state = StateSummary::decode(self.state.clone()).unwrap_or_default();
        Offset(state.low_watermark.max(state.remote.unwrap_or_default().local_start))
    }
}
