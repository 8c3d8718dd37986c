//! One segment, as the storage thread owns it: an append-only file of applied entries, named by its base offset.
//!
//! Its index is loaded on first use, so startup time does not depend on the number of stored records.

use std::fs::{File, OpenOptions};
use std::io::{IoSlice, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_host::write_back;
use quorate_node_core::node::effect::AppliedEntry;
use quorate_node_core::partition::Digest;
use quorate_proto::file_header::FileKind;
use quorate_proto::ids::Offset;
use quorate_proto::time::LogTime;

use super::block::{SegmentView, ValidityToken};
use super::frame::{self, HEADER_LEN};
use super::index::{self, Index};
use crate::storage::checkpoint::StoredSegment;
use crate::storage::error::StorageError;
use crate::storage::file::{self, FIRST_ENTRY};

/// The read size for scanning entry headers. It exceeds the distance between two index points.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The storage thread flushes after this many bytes. A WAL flush waits for all data that the file system's journal
/// orders before it. Small steps keep that wait short, whereas a whole checkpoint's dirty pages would stall every
/// acknowledgement.
pub(crate) const WRITE_BACK_EVERY: u64 = 512 * 1024;
/// Between flushes, write-back starts in steps of this length. A WAL flush waits for the disk's queue, and all replicas
/// reach the same byte at the same time, so no majority would avoid a long queue.
const WRITE_BACK_STEP: u64 = 64 * 1024;

/// The most buffers per `writev`. The kernel's limit is 1024.
const MAX_IOVECS: usize = 512;

/// A segment file and its metadata.
#[derive(Debug)]
pub(crate) struct Segment {
    pub base: Offset,
    /// The digest at `base`, if known.
    pub digest: Option<Digest>,
    path: PathBuf,
    /// Bytes written, header included.
    pub length: u64,
    /// Open for appending; sealed segments are opened when read.
    file: Option<Arc<File>>,
    /// Kept only for the open segment. A closed segment's index is loaded for each query.
    index: Option<Index>,
    /// Replacing or dropping this invalidates the readers' views.
    validity: ValidityToken,
    /// Whether the file has changed since the last flush.
    pub dirty: bool,
    /// Bytes written since the last flush.
    unflushed: u64,
    /// The log time of the last entry. `None` until it is queried or an entry is appended.
    newest_time: Option<LogTime>,
}

impl Segment {
    /// The file name of a segment that begins at `base`.
    pub fn name(base: Offset) -> String {
        format!("{:020}.segment", base.get())
    }

    /// The file name of that segment's index.
    pub fn index_name(base: Offset) -> String {
        index::index_path(Path::new(&Self::name(base))).to_string_lossy().into_owned()
    }

    /// Creates an empty segment.
    pub fn create(dir: &Path, base: Offset, digest: Option<Digest>) -> Result<Self, StorageError> {
        let path = dir.join(Self::name(base));
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(&path)
            .map_err(StorageError::io("cannot create", &path))?;
        file.write_all(&file::header(FileKind::Segment)).map_err(StorageError::io("cannot write", &path))?;
        Ok(Self {
            base,
            digest,
            path,
            length: FIRST_ENTRY,
            file: Some(Arc::new(file)),
            index: Some(Index::default()),
            validity: ValidityToken::default(),
            dirty: true,
            unflushed: 0,
            newest_time: None,
        })
    }

    /// Opens a segment that a checkpoint lists. Later writes are truncated, and will be appended again from the WAL.
    pub fn open(dir: &Path, known: &StoredSegment, active: bool) -> Result<Self, StorageError> {
        let (base, length, digest) = (Offset(known.id), known.length, known.start_digest());
        let path = dir.join(Self::name(base));
        let file =
            OpenOptions::new().read(true).write(true).open(&path).map_err(StorageError::io("cannot open", &path))?;
        let found = file.metadata().map_err(StorageError::io("cannot examine", &path))?.len();
        if found < length {
            return Err(StorageError::corrupt(
                &path,
                found,
                format!("{length} bytes were flushed, but the file has {found}"),
            ));
        }
        file::check_header(&file, &path, FileKind::Segment)?;
        if found > length {
            index::remove(&path);
            file.set_len(length).map_err(StorageError::io("cannot truncate", &path))?;
        }
        let (validity, dirty) = (ValidityToken::default(), found > length);
        let mut segment = Self {
            base,
            digest,
            path,
            length,
            file: None,
            index: None,
            validity,
            dirty,
            unflushed: 0,
            newest_time: None,
        };
        if active || segment.dirty {
            segment.file = Some(Arc::new(file));
        }
        Ok(segment)
    }

    /// Appends entries, and advances `next`, the partition's next offset. After a failed write, nothing has changed.
    pub fn append(&mut self, entries: &[AppliedEntry], next: &mut Offset) -> Result<(), StorageError> {
        let (before, indexed) = (*next, self.index.as_ref().map_or(0, Index::len));
        let mut heads = Vec::with_capacity(entries.len());
        let mut position = self.length;
        for entry in entries {
            let head = frame::encode_head(entry, *next);
            if let Some(index) = &mut self.index {
                index.add(*next, entry.log_time, position);
            }
            let body: usize = entry.batches.iter().map(|b| b.prefix.len() + b.body.len()).sum();
            position += (head.len() + body) as u64;
            *next = entry.batches.last().map_or(*next, |b| b.end_offset);
            heads.push(head);
        }
        let mut slices = Vec::with_capacity(entries.len() * 3);
        for (head, entry) in heads.iter().zip(entries) {
            slices.push(IoSlice::new(head));
            for batch in &entry.batches {
                slices.push(IoSlice::new(&batch.prefix));
                slices.push(IoSlice::new(&batch.body));
            }
        }
        let file = self.file.as_ref().expect("only the open segment is appended to");
        if let Err(error) = write_all_vectored(file, &mut slices, self.length) {
            // Roll back. Any partial write is beyond `length`, and will be overwritten.
            *next = before;
            if let Some(index) = &mut self.index {
                index.truncate(indexed);
            }
            return Err(StorageError::io("cannot append to", &self.path)(error));
        }
        let steps = filled_steps(self.length, position);
        self.unflushed += position - self.length;
        self.length = position;
        self.dirty = true;
        self.newest_time = entries.last().map(|entry| entry.log_time).or(self.newest_time);
        if self.unflushed >= WRITE_BACK_EVERY {
            return self.sync();
        }
        write_back::start(file, steps);
        Ok(())
    }

    /// Flushes the segment. A failure is never retried, because the state of the page cache is then unknown (protocol
    /// B3).
    pub fn sync(&mut self) -> Result<(), StorageError> {
        if !self.dirty {
            return Ok(());
        }
        let file = self.file.as_ref().expect("a dirty segment is open");
        file.sync_data().map_err(StorageError::flush(&self.path))?;
        self.dirty = false;
        self.unflushed = 0;
        Ok(())
    }

    /// Flushes and closes the segment.
    pub fn seal(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        // Move the index to its file, so that memory use does not grow with the partition.
        match (self.index.take(), self.file.take()) {
            (Some(index), _) => index.store(&self.path, self.length),
            // The index was never loaded. Build it now, or the next start would do so for all partitions at once. Any
            // damage is reported when the segment is read.
            (None, Some(file)) => drop(Index::load_or_build(&file, &self.path, self.length, true)),
            (None, None) => {}
        }
        Ok(())
    }

    /// Whether the segment is open for appending.
    pub fn is_open(&self) -> bool {
        self.file.is_some()
    }

    /// The segment's record in a checkpoint.
    pub fn stored(&self) -> StoredSegment {
        let digest = self.digest.map_or_else(Bytes::new, Digest::to_bytes);
        StoredSegment { id: self.base.get(), length: self.length, digest }
    }

    /// The paths of the segment and of its index.
    pub fn paths(&self) -> [PathBuf; 2] {
        [self.path.clone(), index::index_path(&self.path)]
    }

    fn reader(&self) -> Result<Arc<File>, StorageError> {
        match &self.file {
            Some(file) => Ok(Arc::clone(file)),
            None => File::open(&self.path).map(Arc::new).map_err(StorageError::io("cannot open", &self.path)),
        }
    }

    /// The segment as it is now, for readers.
    pub fn view(&mut self) -> Result<SegmentView, StorageError> {
        let (_, blocks) = self.with_index(Index::blocks)?;
        Ok(SegmentView::new(&self.validity, &self.path, blocks, self.length))
    }

    /// Invalidates all readers' views of this segment.
    pub fn invalidate_views(&mut self) {
        self.validity = ValidityToken::default();
    }

    /// The first offset of the first entry at this log time or later. `None` if all entries are older.
    pub fn offset_at(&mut self, time: LogTime) -> Result<Option<Offset>, StorageError> {
        let (file, mut position) = self.with_index(|index| index.before_time(time))?;
        let mut buffer = ReadBuffer::default();
        while position < self.length {
            let header = self.header_at(&file, &mut buffer, position)?;
            if header.time >= time {
                return Ok(Some(Offset(header.base)));
            }
            position += HEADER_LEN as u64 + u64::from(header.body);
        }
        Ok(None)
    }

    /// The log time of the last entry. `None` if the segment is empty.
    pub fn last_time(&mut self) -> Result<Option<LogTime>, StorageError> {
        if self.newest_time.is_none() {
            let (file, from) = self.with_index(Index::last)?;
            self.newest_time = self.scan(&file, from, |_| false)?;
        }
        Ok(self.newest_time)
    }

    /// The log time and the position of the entry that holds the record at `offset`. `None` beyond the segment.
    pub fn locate(&mut self, offset: Offset) -> Result<Option<(LogTime, u64)>, StorageError> {
        let holds = |header: &frame::Header| header.end > offset.get();
        let mut found = None;
        // Every start queries the first record of every partition. Avoid the index for that, because building it for an
        // open segment scans all entries.
        let (file, from) = if offset <= self.base {
            (self.reader()?, FIRST_ENTRY)
        } else {
            self.with_index(|index| index.before_offset(offset))?
        };
        let mut position = from;
        self.scan(&file, from, |header| {
            found = holds(header).then_some((header.time, position));
            position += HEADER_LEN as u64 + u64::from(header.body);
            found.is_some()
        })?;
        Ok(found)
    }

    /// Scans entry headers from `position` until `found` returns true. Returns the log time of the last header read.
    fn scan(
        &self,
        file: &File,
        mut position: u64,
        mut found: impl FnMut(&frame::Header) -> bool,
    ) -> Result<Option<LogTime>, StorageError> {
        let mut last = None;
        let mut bytes = [0; HEADER_LEN];
        while position < self.length {
            file.read_exact_at(&mut bytes, position).map_err(StorageError::unreadable(&self.path, position))?;
            let header =
                frame::decode_header(&bytes).map_err(|what| StorageError::corrupt(&self.path, position, what))?;
            last = Some(header.time);
            if found(&header) {
                break;
            }
            position += HEADER_LEN as u64 + u64::from(header.body);
        }
        Ok(last)
    }

    /// The log time of the first entry. `None` if the segment is empty.
    pub fn first_time(&self) -> Result<Option<LogTime>, StorageError> {
        if self.length == FIRST_ENTRY {
            return Ok(None);
        }
        let mut bytes = [0; HEADER_LEN];
        let read = self.reader()?.read_exact_at(&mut bytes, FIRST_ENTRY);
        read.map_err(StorageError::unreadable(&self.path, FIRST_ENTRY))?;
        let header = frame::decode_header(&bytes);
        header.map(|header| Some(header.time)).map_err(|what| StorageError::corrupt(&self.path, FIRST_ENTRY, what))
    }

    /// Runs `query` on the index, and also returns the file.
    fn with_index<T>(&mut self, query: impl FnOnce(&Index) -> T) -> Result<(Arc<File>, T), StorageError> {
        let file = self.reader()?;
        if let Some(index) = &self.index {
            return Ok((file, query(index)));
        }
        let open = self.file.is_some();
        let index = Index::load_or_build(&file, &self.path, self.length, !open)?;
        let answer = query(&index);
        // Keep only the open segment's index, so that memory use does not grow with the partition.
        self.index = open.then_some(index);
        Ok((file, answer))
    }

    fn header_at(&self, file: &File, buffer: &mut ReadBuffer, position: u64) -> Result<frame::Header, StorageError> {
        let bytes =
            buffer.header(file, position, self.length).map_err(StorageError::unreadable(&self.path, position))?;
        frame::decode_header(bytes).map_err(|what| StorageError::corrupt(&self.path, position, what))
    }
}

/// Buffers the most recently read part of a file.
#[derive(Default)]
struct ReadBuffer {
    start: u64,
    bytes: Vec<u8>,
}

impl ReadBuffer {
    /// Returns the header at `position`, and refills the buffer from there if necessary.
    fn header(&mut self, file: &File, position: u64, limit: u64) -> std::io::Result<&[u8]> {
        let known = position.checked_sub(self.start).and_then(|skip| usize::try_from(skip).ok());
        let known = known.filter(|skip| skip + HEADER_LEN <= self.bytes.len());
        if known.is_none() {
            let ahead = usize::try_from(limit.saturating_sub(position))
                .unwrap_or(usize::MAX)
                .clamp(HEADER_LEN, READ_BUFFER_BYTES);
            self.bytes.resize(ahead, 0);
            file.read_exact_at(&mut self.bytes, position)?;
            self.start = position;
        }
        let skip = known.unwrap_or(0);
        Ok(&self.bytes[skip..skip + HEADER_LEN])
    }
}

/// The write-back steps that became full when a file grew between these lengths. Their pages will not change again.
fn filled_steps(from: u64, to: u64) -> Range<u64> {
    from - from % WRITE_BACK_STEP..to - to % WRITE_BACK_STEP
}

/// Writes all buffers at `position`.
fn write_all_vectored(file: &File, slices: &mut [IoSlice<'_>], mut position: u64) -> std::io::Result<()> {
    let mut rest = slices;
    while !rest.is_empty() {
        let window = rest.len().min(MAX_IOVECS);
        let written = rustix::io::pwritev(file, &rest[..window], position)?;
        position += written as u64;
        if written == 0 && rest[..window].iter().any(|buffer| !buffer.is_empty()) {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, written);
        // Skip leading empty buffers, or the loop would never end.
        while rest.first().is_some_and(|buffer| buffer.is_empty()) {
            rest = &mut rest[1..];
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_write_back_step_starts_once_when_it_is_full() {
        assert!(filled_steps(FIRST_ENTRY, WRITE_BACK_STEP - 1).is_empty());
        assert_eq!(filled_steps(WRITE_BACK_STEP - 1, WRITE_BACK_STEP), 0..WRITE_BACK_STEP);
        assert!(filled_steps(WRITE_BACK_STEP, WRITE_BACK_STEP + 1).is_empty());
        assert_eq!(filled_steps(WRITE_BACK_STEP + 1, 4 * WRITE_BACK_STEP + 1), WRITE_BACK_STEP..4 * WRITE_BACK_STEP);
    }
}
