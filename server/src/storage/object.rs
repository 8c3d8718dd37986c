//! The format of a segment in the object store.
//!
//! ```text
//!   file header │ entry │ entry │ … │ index        the entries are those of a local segment (see `segment::frame`)
//! ```
//! The partition's log holds the object's [`Extent`], with the checksums of the entries and of the index. Each index
//! point has the checksum of all entries before it. So any range is verified against the log, not only against itself.

use std::io::{BufReader, Read, Seek, SeekFrom};
use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use quorate_node_core::partition::Digest;
use quorate_proto::batch::StoredBatchView;
use quorate_proto::file_header::FileKind;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::internal::{Extent, IndexPoint, ObjectIndex};
use quorate_proto::key_run::KeyItem;
use quorate_proto::tiering::{JobId, ObjectName};
use quorate_proto::time::LogTime;

use super::error::StorageError;
use super::file::{self, FIRST_ENTRY};
use super::integrity::verify::FlushedFiles;
use super::segment::block::{Block, BlockId, BLOCK_BYTES};
use super::segment::frame::{self, Header, HEADER_LEN, ROW_LEN};
use super::segment::writer::Segment;

/// An object is built in memory, so a larger segment is uploaded in parts of this size.
const OBJECT_BYTES_MAX: u64 = 128 << 20;
const READ_BUFFER_BYTES: usize = 1 << 20;

/// Builds the object for the entries from `from` to the end of their segment. That can be the middle of a segment,
/// because replicas roll theirs at different entries. `on_read` gets the bytes of each entry, and may block.
///
/// # Errors
/// `Corrupt` if the segment fails a checksum or differs from what was applied; `BelowFirst`; an I/O error.
pub fn pack_object(
    files: &FlushedFiles,
    from: Offset,
    job: JobId,
    on_read: impl FnMut(u64),
) -> Result<(Extent, Bytes), StorageError> {
    let mut object = ObjectBuilder::new(job);
    add_entries(&mut object, files, from..files.next, on_read)?;
    Ok(object.finish())
}

/// Builds an uploaded object again, from the segments of any replica. `None` if the result is not the same object.
///
/// # Errors
/// As [`pack_object`].
pub fn repack_object(
    files: &FlushedFiles,
    extent: &Extent,
    mut on_read: impl FnMut(u64),
) -> Result<Option<Bytes>, StorageError> {
    let mut object = ObjectBuilder::new(extent.name().job());
    let later =
        files.segments.iter().map(|segment| segment.id).filter(|base| extent.base < *base && *base < extent.end);
    for from in [extent.base].into_iter().chain(later) {
        add_entries(&mut object, files, Offset(from)..Offset(extent.end), &mut on_read)?;
    }
    let (built, data) = object.finish();
    Ok((built == *extent).then_some(data))
}

/// Verifies the segment that holds the first of the `offsets`, and adds its entries within them.
fn add_entries(
    object: &mut ObjectBuilder,
    files: &FlushedFiles,
    offsets: Range<Offset>,
    mut on_read: impl FnMut(u64),
) -> Result<(), StorageError> {
    let from = offsets.start;
    let (earlier, later) = files.segments.split_at(files.segments.partition_point(|segment| segment.id <= from.get()));
    let (end, end_digest) =
        later.first().map_or((files.next.get(), files.digest), |next| (next.id, next.start_digest()));
    let stored = earlier
        .last()
        .filter(|_| from.get() < end)
        .ok_or(StorageError::BelowFirst { offset: from.get(), first: end })?;
    let path = files.dir.join(Segment::name(Offset(stored.id)));
    let opened = file::open_shared(&path).map_err(StorageError::io("cannot open", &path))?;
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, opened);
    let mut position = reader.seek(SeekFrom::Start(FIRST_ENTRY)).map_err(StorageError::unreadable(&path, 0))?;

    let mut chain = DigestChain { offset: stored.id, digest: stored.start_digest().unwrap_or_default() };
    object.data.reserve_exact((stored.length.min(OBJECT_BYTES_MAX) + BLOCK_BYTES) as usize);
    let mut entry = Vec::new();
    while position < stored.length {
        let corrupt = |what| StorageError::corrupt(&path, position, what);
        entry.resize(HEADER_LEN, 0);
        reader.read_exact(&mut entry).map_err(StorageError::unreadable(&path, position))?;
        let header = frame::decode_header(&entry).map_err(corrupt)?;
        entry.resize(HEADER_LEN + header.body as usize, 0);
        reader.read_exact(&mut entry[HEADER_LEN..]).map_err(StorageError::unreadable(&path, position))?;
        let before = chain.digest;
        chain.add(&header, &entry[HEADER_LEN..]).map_err(corrupt)?;
        let is_wanted = header.end > header.base.max(from.get()) && header.base < offsets.end.get();
        if is_wanted && object.extent.bytes < OBJECT_BYTES_MAX {
            object.push(&header, &entry, before..chain.digest);
        }
        position += entry.len() as u64;
        on_read(entry.len() as u64);
    }
    if chain.offset != end || end_digest.is_some_and(|digest| digest != chain.digest) {
        return Err(StorageError::corrupt(&path, 0, "the stored records differ from those that were applied"));
    }
    Ok(())
}

struct ObjectBuilder {
    data: Vec<u8>,
    extent: Extent,
    index: ObjectIndex,
    digest: Digest,
}

impl ObjectBuilder {
    fn new(job: JobId) -> Self {
        let data = file::header(FileKind::Segment).to_vec();
        let extent = Extent { term: job.term.get(), sequence: job.sequence, bytes: FIRST_ENTRY, ..Extent::default() };
        Self { data, extent, index: ObjectIndex::default(), digest: Digest::default() }
    }

    /// `digests` are those before and after the entry.
    fn push(&mut self, header: &Header, entry: &[u8], digests: Range<Digest>) {
        let (extent, time_us) = (&mut self.extent, header.time.0);
        if self.index.points.is_empty() {
            (extent.base, extent.first_time_us, self.index.start_digest) =
                (header.base, time_us, digests.start.to_bytes());
        }
        if self.index.points.last().is_none_or(|last| extent.bytes - last.position >= BLOCK_BYTES) {
            self.index.points.push(IndexPoint {
                offset: header.base,
                time_us,
                position: extent.bytes,
                checksum: extent.checksum,
            });
        }
        self.data.extend_from_slice(entry);
        extent.checksum = crc32c::crc32c_append(extent.checksum, entry);
        (extent.bytes, extent.end, extent.last_time_us, self.digest) =
            (self.data.len() as u64, header.end, time_us, digests.end);
    }

    fn finish(mut self) -> (Extent, Bytes) {
        let (index, digest) = (self.index.encode_to_vec(), self.digest.to_bytes());
        self.data.extend_from_slice(&index);
        (
            Extent { digest, index_bytes: index.len() as u32, index_checksum: crc32c::crc32c(&index), ..self.extent },
            self.data.into(),
        )
    }
}

/// The partition's digest at an offset.
struct DigestChain {
    offset: u64,
    digest: Digest,
}

impl DigestChain {
    /// Verifies the next entry, and adds its batches.
    fn add(&mut self, header: &Header, body: &[u8]) -> Result<(), &'static str> {
        let rows = frame::decode_table(header, body)?;
        let mut at = rows.len() * ROW_LEN;
        for row in rows {
            if row.base != self.offset {
                return Err("a batch does not start where the previous one ends");
            }
            (self.offset, self.digest) = (row.end, self.digest.chain(&body[at..][..row.length as usize], &[]));
            at += row.length as usize;
        }
        Ok(())
    }
}

/// Splits off the first entry, and returns its header and body.
fn next_entry<'a>(entries: &mut &'a [u8]) -> Result<(Header, &'a [u8]), &'static str> {
    let header = frame::decode_header(entries)?;
    let entry = entries.split_off(..HEADER_LEN + header.body as usize).ok_or("an entry runs past the end")?;
    Ok((header, &entry[HEADER_LEN..]))
}

/// Recomputes the digest chain over a whole object, and compares it with the extent. Returns the digest at its start.
///
/// # Errors
/// A description of the damage.
pub fn verify_object(extent: &Extent, object: &[u8]) -> Result<Digest, &'static str> {
    let mut entries = object.get(FIRST_ENTRY as usize..extent.bytes as usize).ok_or("it is truncated")?;
    let index = decode_object_index(extent, &object[extent.bytes as usize..])?;
    let start = Digest::from_slice(&index.start_digest).ok_or("its index has no digest")?;
    let mut chain = DigestChain { offset: extent.base, digest: start };
    while !entries.is_empty() {
        let (header, body) = next_entry(&mut entries)?;
        chain.add(&header, body)?;
    }
    let matches = chain.offset == extent.end && chain.digest.to_bytes() == extent.digest;
    matches.then_some(start).ok_or("its records do not match the digest in the partition's log")
}

/// The idempotency keys of an object's records after this log time, in offset order.
///
/// # Errors
/// A description of the damage.
pub fn object_keys(extent: &Extent, object: &Bytes, after: LogTime) -> Result<Vec<KeyItem>, &'static str> {
    let mut entries = object.get(FIRST_ENTRY as usize..extent.bytes as usize).ok_or("it is truncated")?;
    let mut keys = Vec::new();
    while !entries.is_empty() {
        let (header, body) = next_entry(&mut entries)?;
        let table = frame::decode_table(&header, body)?.len() * ROW_LEN;
        let mut batches = object.slice_ref(&body[table..]);
        while header.time > after && !batches.is_empty() {
            let (stored, rest) = StoredBatchView::parse(&batches).map_err(|_| "a batch is damaged")?;
            let visible = (0..).zip(stored.batch().descriptors()).filter(|(index, _)| !stored.is_suppressed(*index));
            let items = visible.zip(stored.base_offset().get()..).map(|((_, record), offset)| KeyItem {
                key: record.key,
                payload: record.payload,
                offset: Offset(offset),
            });
            keys.extend(items.filter(|item| !item.key.is_none()));
            batches = rest;
        }
    }
    Ok(keys)
}

/// Verifies and decodes an object's index.
///
/// # Errors
/// A description of the damage.
pub fn decode_object_index(extent: &Extent, bytes: &[u8]) -> Result<ObjectIndex, &'static str> {
    let is_ordered = |index: &ObjectIndex| {
        index.points.iter().map(|point| point.position).chain([extent.bytes]).is_sorted()
            && index.points.iter().map(|point| point.offset).chain([extent.end]).is_sorted()
    };
    let intact = Some(bytes).filter(|bytes| crc32c::crc32c(bytes) == extent.index_checksum);
    intact.and_then(|bytes| ObjectIndex::decode(bytes).ok()).filter(is_ordered).ok_or("its index fails its checksum")
}

/// Consecutive entries of an object that are read in one request.
#[derive(Clone, Copy, Debug)]
pub struct ObjectRange {
    /// The object.
    pub name: ObjectName,
    start: IndexPoint,
    end: IndexPoint,
}

impl ObjectRange {
    /// Merges the blocks between the `points` into ranges of at least `bytes`, and returns the last range whose start
    /// `is_before` the target, or else the first one. Without points, that is the whole object.
    #[must_use]
    pub fn find(extent: &Extent, points: &[IndexPoint], bytes: u64, is_before: impl Fn(&IndexPoint) -> bool) -> Self {
        let mut range = Self {
            name: extent.name(),
            start: IndexPoint {
                offset: extent.base,
                time_us: extent.first_time_us,
                position: FIRST_ENTRY,
                checksum: 0,
            },
            end: IndexPoint {
                offset: extent.end,
                time_us: extent.last_time_us,
                position: extent.bytes.max(FIRST_ENTRY),
                checksum: extent.checksum,
            },
        };
        for point in points {
            if point.position.saturating_sub(range.start.position) < bytes {
                continue;
            }
            if !is_before(point) {
                range.end = *point;
                break;
            }
            range.start = *point;
        }
        range
    }

    /// Its records.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        Offset(self.start.offset)..Offset(self.end.offset)
    }

    /// Its bytes within the object.
    #[must_use]
    pub fn positions(&self) -> Range<u64> {
        self.start.position..self.end.position
    }

    /// Its key in the block cache.
    #[must_use]
    pub fn block_id(&self, group: RaftGroupId) -> BlockId {
        BlockId::remote(group, self.name.job(), self.positions())
    }

    fn verify(&self, entries: &[u8]) -> Result<(), &'static str> {
        let is_intact = crc32c::crc32c_append(self.start.checksum, entries) == self.end.checksum;
        is_intact.then_some(()).ok_or("a range of entries fails its checksum")
    }

    /// Verifies the range's bytes, and extracts their batches.
    ///
    /// # Errors
    /// A description of the damage.
    pub fn decode(&self, entries: Bytes) -> Result<Block, &'static str> {
        self.verify(&entries)?;
        Block::from_entries(entries.into())
    }

    /// Verifies the range's bytes, and returns the first offset at this log time or later, or else the range's end.
    ///
    /// # Errors
    /// A description of the damage.
    pub fn offset_at(&self, mut entries: &[u8], time: LogTime) -> Result<Offset, &'static str> {
        self.verify(entries)?;
        while !entries.is_empty() {
            let (header, _) = next_entry(&mut entries)?;
            if header.time >= time {
                return Ok(Offset(header.base));
            }
        }
        Ok(Offset(self.end.offset))
    }
}
