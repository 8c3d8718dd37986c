//! Segments as readers see them: blocks of whole entries, which are read and verified without the storage thread.
//!
//! ```text
//!   segment  │ entry │ entry │ entry │ entry │ entry │ …     as on disk (see `frame`)
//!            └─────── block ─┴──────── block ────────┴ …     starts at an index point, ≥ 64 KiB after the last
//!   in memory  [batches][batches][batches]                   contiguous, without headers: responses are slices
//! ```

use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::tiering::JobId;

use super::buffers::BufferPool;
use super::drop_behind::SegmentFile;
use super::frame::{self, HEADER_LEN, ROW_LEN};
use crate::storage::error::StorageError;

/// The minimum block size. A reader without read-ahead holds one block, and a thousand must fit in the block cache.
pub const BLOCK_BYTES: u64 = 64 << 10;

/// Identifies a segment until its views are invalidated. IDs are never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SegmentId {
    /// A file.
    Local(u64),
    /// An object in the object store, which never changes.
    Remote(RaftGroupId, JobId),
}

impl SegmentId {
    fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self::Local(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// A range of a segment that is read as a unit. The last block gets a new ID when it grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BlockId {
    /// The segment that contains the block.
    pub segment: SegmentId,
    begin: u64,
    end: u64,
}

impl BlockId {
    pub(crate) fn remote(group: RaftGroupId, object: JobId, positions: Range<u64>) -> Self {
        Self { segment: SegmentId::Remote(group, object), begin: positions.start, end: positions.end }
    }

    /// The block's length on disk, in bytes.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.end - self.begin
    }

    fn buffer(&self, buffers: &BufferPool) -> Vec<u8> {
        buffers.take(usize::try_from(self.length()).expect("a block is a little longer than an entry"))
    }
}

/// Readers' views of a segment are valid until the storage thread drops this.
#[derive(Debug)]
pub(crate) struct ValidityToken {
    id: SegmentId,
    alive: Arc<()>,
}

impl Default for ValidityToken {
    fn default() -> Self {
        Self { id: SegmentId::next(), alive: Arc::default() }
    }
}

/// The offset and file position at which a block starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockStart {
    pub offset: Offset,
    pub position: u64,
}

/// A segment as it was when it was requested. It can be read on any thread.
#[derive(Debug)]
pub struct SegmentView {
    id: SegmentId,
    alive: Weak<()>,
    file: SegmentFile,
    blocks: Vec<BlockStart>,
    length: u64,
    /// Offset after its last record.
    pub end: Offset,
    /// The segment is complete, and the next one starts at `end`.
    pub closed: bool,
}

impl SegmentView {
    pub(crate) fn new(validity: &ValidityToken, path: &Path, blocks: Vec<BlockStart>, length: u64) -> Self {
        let alive = Arc::downgrade(&validity.alive);
        Self { id: validity.id, alive, file: SegmentFile::new(path), blocks, length, end: Offset::ZERO, closed: false }
    }

    /// Sets the end offset, which only the partition knows.
    pub(crate) fn with_end(self, end: Offset, closed: bool) -> Self {
        Self { end, closed, ..self }
    }

    /// False once the segment has been deleted, replaced or found damaged. The reader must then ask the storage again.
    #[must_use]
    pub fn valid(&self) -> bool {
        self.alive.strong_count() > 0
    }

    /// Whether the segment starts at `offset`.
    #[must_use]
    pub fn begins_at(&self, offset: Offset) -> bool {
        self.blocks.first().is_some_and(|first| first.offset == offset)
    }

    /// The number of the block that holds the record at `offset`, which must be in this segment.
    #[must_use]
    pub fn block_of(&self, offset: Offset) -> usize {
        self.blocks.partition_point(|block| block.offset <= offset).saturating_sub(1)
    }

    /// The block with this number. `None` beyond the last one.
    #[must_use]
    pub fn block(&self, number: usize) -> Option<BlockId> {
        let begin = self.blocks.get(number)?.position;
        let end = self.blocks.get(number + 1).map_or(self.length, |next| next.position);
        Some(BlockId { segment: self.id, begin, end })
    }

    /// Reads a block from disk and verifies every checksum in it.
    ///
    /// # Errors
    /// `Corrupt` (protocol B6) or an I/O error. Either can also mean that the segment was deleted meanwhile.
    pub fn read(&self, block: BlockId, buffers: &BufferPool) -> Result<Block, StorageError> {
        let (mut bytes, path) = (block.buffer(buffers), self.file.path());
        let read = self.file.read(block.begin, |file| file.read_exact_at(&mut bytes, block.begin));
        read.map_err(StorageError::io("cannot open", path))?.map_err(|error| match error.kind() {
            // A view covers only bytes that were already written, so a short file is damaged.
            ErrorKind::UnexpectedEof => StorageError::corrupt(path, block.begin, "the segment ends too early"),
            _ => StorageError::unreadable(path, block.begin)(error),
        })?;
        let (batches, first) =
            verify(&mut bytes).map_err(|(at, what)| StorageError::corrupt(path, block.begin + at as u64, what))?;
        Ok(Block { bytes: buffers.lend(bytes), first, batches })
    }

    /// Evicts what was read from disk up to `block` from the page cache, unless other readers want it.
    pub fn drop_behind(&self, block: BlockId, wanted: impl FnOnce() -> bool) {
        self.file.drop_behind(block.end, self.closed && block.end == self.length, wanted);
    }
}

/// The end of a batch: the offset after it, and its end position in the buffer.
#[derive(Clone, Copy, Debug)]
struct BatchEnd {
    offset: Offset,
    at: usize,
}

/// Verifies all entries, and moves their batches together in place. Returns the ends of the batches and the position of
/// the first one. The error has the position and a description of the damage.
fn verify(bytes: &mut Vec<u8>) -> Result<(Vec<BatchEnd>, usize), (usize, &'static str)> {
    let mut batches = Vec::new();
    let (mut at, mut first, mut kept) = (0, 0, 0);
    while at < bytes.len() {
        let error_at = |what| (at, what);
        let header = frame::decode_header(&bytes[at..]).map_err(error_at)?;
        let next = at + HEADER_LEN + header.body as usize;
        let body = bytes.get(at + HEADER_LEN..next).ok_or((at, "an entry runs past the end"))?;
        let rows = frame::decode_table(&header, body).map_err(error_at)?;
        let from = at + HEADER_LEN + rows.len() * ROW_LEN;
        if batches.is_empty() {
            // The first entry's batches need not move.
            (first, kept) = (from, from);
        }
        bytes.copy_within(from..next, kept);
        for row in rows {
            kept += row.length as usize;
            batches.push(BatchEnd { offset: Offset(row.end), at: kept });
        }
        at = next;
    }
    bytes.truncate(kept);
    Ok((batches, first))
}

/// The verified batches of consecutive entries.
#[derive(Debug)]
pub struct Block {
    bytes: Bytes,
    first: usize,
    batches: Vec<BatchEnd>,
}

impl Block {
    /// Verifies whole entries that were not read from a file. The error describes the damage.
    pub(crate) fn from_entries(mut bytes: Vec<u8>) -> Result<Self, &'static str> {
        let (batches, first) = verify(&mut bytes).map_err(|(_, what)| what)?;
        Ok(Self { bytes: bytes.into(), first, batches })
    }

    /// The batches that end after `offset`, up to `max` bytes. With the flag set, at least one batch if there is any.
    #[must_use]
    pub fn batches(&self, offset: Offset, max: usize, at_least_one: bool) -> Option<(Bytes, Offset)> {
        let passed = self.batches.partition_point(|batch| batch.offset <= offset);
        let begin = passed.checked_sub(1).map_or(self.first, |last| self.batches[last].at);
        let fit = self.batches[passed..].partition_point(|batch| batch.at - begin <= max);
        let last = self.batches.get((passed + fit.max(usize::from(at_least_one))).checked_sub(1)?)?;
        (last.at > begin).then(|| (self.bytes.slice(begin..last.at), last.offset))
    }

    /// Whether the block has no batch that ends after `offset`.
    #[must_use]
    pub fn ends_by(&self, offset: Offset) -> bool {
        self.batches.last().is_none_or(|last| last.offset <= offset)
    }

    /// The block's size in memory, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        (self.bytes.len() + self.batches.len() * size_of::<BatchEnd>()) as u64
    }
}
