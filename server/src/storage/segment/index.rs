//! The sparse index of a segment, from offsets and log times to file positions.
//!
//! It is built as entries are appended, and written to `<base offset>.index` when the segment is closed. It is only a
//! cache: an index that is missing, damaged or for another length is rebuilt from the segment.
//!
//! ```text
//!  0  file header (32 bytes)
//! 32  u64  length of the segment that it describes
//! 40  u32  number of points
//! 44  u32  CRC32C over bytes 32..44 and all points
//! 48  per point: u64 offset before an entry, i64 its log time (µs), u64 its position in the segment
//! ```

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_proto::file_header::{FileHeader, FileKind};
use quorate_proto::ids::Offset;
use quorate_proto::time::LogTime;

use super::block::{BlockStart, BLOCK_BYTES};
use super::frame::{self, HEADER_LEN};
use crate::storage::error::StorageError;
use crate::storage::file::{self, FIRST_ENTRY};

/// The minimum distance between two points, in bytes of the segment.
const INTERVAL_BYTES: u64 = 32 << 10;
const POINT_LEN: usize = 24;
/// The length of the fields between the file header and the points.
const PREAMBLE_LEN: usize = 16;

/// The offset, log time and position of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Point {
    offset: u64,
    time: i64,
    position: u64,
}

/// Points in segment order. Offsets, times and positions never decrease.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Index(Vec<Point>);

impl Index {
    /// Loads the segment's index file if it matches. Otherwise builds the index from the entry headers, and stores it
    /// if the segment is `closed`.
    ///
    /// # Errors
    /// The segment cannot be read or is damaged.
    pub fn load_or_build(segment: &File, path: &Path, length: u64, closed: bool) -> Result<Self, StorageError> {
        if let Some(index) = Self::load(&index_path(path), length) {
            return Ok(index);
        }
        let mut index = Self::default();
        let mut position = FIRST_ENTRY;
        let mut bytes = [0; HEADER_LEN];
        while position < length {
            segment.read_exact_at(&mut bytes, position).map_err(StorageError::unreadable(path, position))?;
            let header = frame::decode_header(&bytes).map_err(|what| StorageError::corrupt(path, position, what))?;
            index.add(Offset(header.base), header.time, position);
            position += (HEADER_LEN as u64) + u64::from(header.body);
        }
        if closed {
            index.store(path, length);
        }
        Ok(index)
    }

    /// Records that the segment's next entry starts at `position`, with this offset and log time.
    pub fn add(&mut self, offset: Offset, time: LogTime, position: u64) {
        if self.0.last().is_none_or(|last| position - last.position >= INTERVAL_BYTES) {
            self.0.push(Point { offset: offset.get(), time: time.0, position });
        }
    }

    /// Number of points, for [`Self::truncate`].
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Keeps only the first `points` points.
    pub fn truncate(&mut self, points: usize) {
        self.0.truncate(points);
    }

    /// The position from which to scan for the batch that holds `offset`.
    pub fn before_offset(&self, offset: Offset) -> u64 {
        self.before(|point| point.offset <= offset.get())
    }

    /// The position from which to scan for the first entry at this log time or later.
    pub fn before_time(&self, time: LogTime) -> u64 {
        self.before(|point| point.time < time.0)
    }

    /// The position of the last indexed entry.
    pub fn last(&self) -> u64 {
        self.0.last().map_or(FIRST_ENTRY, |point| point.position)
    }

    fn before(&self, holds: impl Fn(&Point) -> bool) -> u64 {
        match self.0.partition_point(holds) {
            0 => FIRST_ENTRY,
            after => self.0[after - 1].position,
        }
    }

    /// The starts of the segment's blocks. They never move as the segment grows.
    pub fn blocks(&self) -> Vec<BlockStart> {
        let mut blocks: Vec<BlockStart> = Vec::new();
        for point in &self.0 {
            if blocks.last().is_none_or(|last| point.position - last.position >= BLOCK_BYTES) {
                blocks.push(BlockStart { offset: Offset(point.offset), position: point.position });
            }
        }
        blocks
    }

    /// Writes the index next to its segment. It is not flushed, because the checksum detects a torn write.
    pub fn store(&self, segment: &Path, length: u64) {
        let mut bytes = file::header(FileKind::SegmentIndex).to_vec();
        let mut body = length.to_le_bytes().to_vec();
        body.extend_from_slice(&u32::try_from(self.0.len()).expect("a segment is far below 2^47 bytes").to_le_bytes());
        let points: Vec<u8> = self.0.iter().flat_map(Point::encode).collect();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&body), &points);
        body.extend_from_slice(&crc.to_le_bytes());
        bytes.extend_from_slice(&body);
        bytes.extend_from_slice(&points);
        let path = index_path(segment);
        if let Err(error) = std::fs::write(&path, bytes) {
            // The index is only a cache. A failing disk will also fail a write that matters.
            tracing::warn!(path = %path.display(), %error, "cannot write a segment index; it will be rebuilt");
            let _ = std::fs::remove_file(&path);
        }
    }

    /// Loads the index of a segment of this length. `None` if it is missing, damaged or for another length.
    pub fn load(path: &Path, length: u64) -> Option<Self> {
        let bytes = std::fs::read(path).ok()?;
        let (header, rest) = bytes.split_at_checked(file::HEADER_LEN)?;
        FileHeader::parse(FileKind::SegmentIndex, header).ok()?;
        let (head, points) = rest.split_at_checked(PREAMBLE_LEN)?;
        let (fields, crc) = head.split_at(PREAMBLE_LEN - 4);
        let intact = crc32c::crc32c_append(crc32c::crc32c(fields), points).to_le_bytes() == *crc;
        let fits = fields[..8] == length.to_le_bytes() && points.len() % POINT_LEN == 0;
        let counted = fields[8..] == u32::try_from(points.len() / POINT_LEN).ok()?.to_le_bytes();
        let index = Self(points.chunks_exact(POINT_LEN).map(Point::decode).collect());
        // Readers size their buffers by the distances between positions.
        let ordered = index.0.iter().map(|point| point.position).chain([length]).is_sorted();
        (intact && fits && counted && ordered).then_some(index)
    }
}

/// Removes the index of a segment that is being truncated.
pub(crate) fn remove(segment: &Path) {
    // Usually there is none. One that survives is ignored, because it records another length.
    let _ = std::fs::remove_file(index_path(segment));
}

/// The file of a segment's index.
pub(crate) fn index_path(segment: &Path) -> PathBuf {
    segment.with_extension("index")
}

impl Point {
    fn encode(&self) -> [u8; POINT_LEN] {
        let mut bytes = [0; POINT_LEN];
        bytes[..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.time.to_le_bytes());
        bytes[16..].copy_from_slice(&self.position.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Self {
        let word = |at: usize| <[u8; 8]>::try_from(&bytes[at..at + 8]).expect("8 bytes");
        Self {
            offset: u64::from_le_bytes(word(0)),
            time: i64::from_le_bytes(word(8)),
            position: u64::from_le_bytes(word(16)),
        }
    }
}
