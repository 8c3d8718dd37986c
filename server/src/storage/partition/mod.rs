//! The files of one partition: its segments and key runs in `partitions/<group>/<generation>/`, kept in step with its
//! checkpoint.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_node_core::node::effect::AppliedEntry;
use quorate_node_core::partition::Digest;
use quorate_proto::ids::{LogIndex, Offset, RaftGroupId, Term};
use quorate_proto::time::LogTime;

use super::checkpoint::{Checkpoint, FileLength};
use super::error::StorageError;
use super::file::{self, FIRST_ENTRY};
use super::integrity::verify::FlushedFiles;
use super::keys::runs::KeyRuns;
use super::paths::{generation_dir, group_dir};
use super::paths::{incoming_index, INCOMING};
use super::segment::block::SegmentView;
use super::segment::frame;
use super::segment::writer::Segment;
use super::snapshot::incremental::ReusableSegments;
use super::snapshot::parts::SnapshotFile;
use super::trash::Trash;

mod retention;

/// The files of one partition, owned by the storage thread.
#[derive(Debug)]
pub(super) struct PartitionFiles {
    group_dir: PathBuf,
    dir: PathBuf,
    generation: u64,
    segment_bytes: u64,
    segments: Vec<Segment>,
    runs: KeyRuns,
    next: Offset,
    /// The digest at `next`. `None` if the checkpoint had none and nothing has been appended since.
    digest: Option<Digest>,
    /// The newest appended entry. Replayed entries up to it are skipped.
    last_index: LogIndex,
    dir_dirty: bool,
    pub checkpoint: Option<Checkpoint>,
    /// Files that a checkpoint dropped, by its index. They are deleted once that checkpoint is durable in the WAL.
    obsolete: Vec<(LogIndex, Vec<PathBuf>)>,
    /// For each checkpoint's index, the first entry whose keys its state machine needs.
    keys_from: VecDeque<(LogIndex, LogIndex)>,
    /// The offset that the last survey asked for, with its entry's log time and position.
    located: Option<(Offset, (LogTime, u64))>,
}

impl PartitionFiles {
    /// Creates an empty partition. Leftovers of an earlier attempt are removed, except for an incoming snapshot.
    pub fn create(partitions: &Path, group: RaftGroupId, segment_bytes: u64) -> Result<Self, StorageError> {
        let group_dir = group_dir(partitions, group);
        file::create_dir(&group_dir)?;
        for entry in list(&group_dir)?.into_iter().filter(|entry| !entry.ends_with(INCOMING)) {
            std::fs::remove_dir_all(&entry).map_err(StorageError::io("cannot remove", &entry))?;
        }
        let dir = generation_dir(&group_dir, 0);
        file::create_dir(&dir)?;
        Ok(Self {
            runs: KeyRuns::empty(&dir),
            group_dir,
            dir,
            generation: 0,
            segment_bytes,
            segments: Vec::new(),
            next: Offset::ZERO,
            digest: Some(Digest::default()),
            last_index: LogIndex::ZERO,
            dir_dirty: false,
            checkpoint: None,
            obsolete: Vec::new(),
            keys_from: VecDeque::new(),
            located: None,
        })
    }

    /// Opens the files that `checkpoint` lists, truncates later writes, and removes unlisted files. Also returns the
    /// key runs of entries after `covered`. Other generations stay until [`Self::remove_other_generations`].
    pub fn open_after(
        partitions: &Path,
        group: RaftGroupId,
        checkpoint: Checkpoint,
        segment_bytes: u64,
        covered: LogIndex,
    ) -> Result<(Self, Vec<Bytes>), StorageError> {
        let group_dir = group_dir(partitions, group);
        let dir = generation_dir(&group_dir, checkpoint.generation);
        let last = checkpoint.segments.len().saturating_sub(1);
        let mut segments = Vec::with_capacity(checkpoint.segments.len());
        for (i, known) in checkpoint.segments.iter().enumerate() {
            segments.push(Segment::open(&dir, known, i == last)?);
        }
        let (runs, keys) = KeyRuns::open(&dir, &checkpoint.runs, covered)?;
        let mut files = Self {
            group_dir,
            dir,
            generation: checkpoint.generation,
            segment_bytes,
            segments,
            runs,
            next: checkpoint.next(),
            digest: checkpoint.digest(),
            last_index: checkpoint.log_index(),
            dir_dirty: false,
            checkpoint: Some(checkpoint),
            obsolete: Vec::new(),
            keys_from: VecDeque::new(),
            located: None,
        };
        files.remove_unknown_files()?;
        files.sync()?;
        Ok((files, keys))
    }

    /// Like [`Self::open_after`], but returns all key runs.
    #[cfg(test)]
    pub fn open(
        partitions: &Path,
        group: RaftGroupId,
        checkpoint: Checkpoint,
        segment_bytes: u64,
    ) -> Result<(Self, Vec<Bytes>), StorageError> {
        Self::open_after(partitions, group, checkpoint, segment_bytes, LogIndex::ZERO)
    }

    /// The folder and the key run files, for the caller to read.
    pub fn key_runs(&self) -> (PathBuf, Vec<FileLength>) {
        (self.dir.clone(), self.runs.files().to_vec())
    }

    /// Removes the files that the checkpoint does not list.
    fn remove_unknown_files(&mut self) -> Result<(), StorageError> {
        let known: BTreeSet<String> = (self.segments.iter().map(|s| Segment::name(s.base)))
            .chain(self.segments.iter().map(|s| Segment::index_name(s.base)))
            .chain(self.runs.files().iter().map(|r| KeyRuns::name(r.id)))
            .collect();
        for entry in list(&self.dir)? {
            if !entry.file_name().and_then(|name| name.to_str()).is_some_and(|name| known.contains(name)) {
                std::fs::remove_file(&entry).map_err(StorageError::io("cannot remove", &entry))?;
                self.dir_dirty = true;
            }
        }
        Ok(())
    }

    /// Removes the folders of all other generations. Call it only at startup, when no snapshot is being received.
    pub fn remove_other_generations(&self, trash: &mut Trash) -> Result<(), StorageError> {
        self.remove_generations(trash, |_| true)
    }

    /// Removes the folders of older generations. Call it only once this generation is durable in the WAL. A newer
    /// generation may be an incoming snapshot.
    pub fn remove_older_generations(&self, trash: &mut Trash) -> Result<(), StorageError> {
        self.remove_generations(trash, |generation| generation < self.generation)
    }

    fn remove_generations(&self, trash: &mut Trash, which: impl Fn(u64) -> bool) -> Result<(), StorageError> {
        let mut obsolete = Vec::new();
        for entry in list(&self.group_dir)? {
            if entry.ends_with(INCOMING) {
                // Keep a partial snapshot only if it is newer than the checkpoint.
                let here = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
                if incoming_index(&entry).is_none_or(|index| index <= here) {
                    obsolete.push(entry);
                }
                continue;
            }
            let number = entry.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
            if entry != self.dir && number.is_none_or(&which) {
                obsolete.push(entry);
            }
        }
        if obsolete.is_empty() {
            return Ok(());
        }
        trash.purge(&obsolete)
    }

    /// Makes the first segment start at `offset`, with this digest (protocol T5).
    pub fn start_at(&mut self, offset: Offset, digest: Digest) {
        if self.segments.is_empty() && self.next < offset {
            (self.next, self.digest) = (offset, Some(digest));
        }
    }

    /// Appends applied entries, and skips those that were appended before. A segment ends with the entry that fills it,
    /// however the entries are batched. So all replicas have the same segments, and a snapshot sends only the missing
    /// ones.
    pub fn append(&mut self, entries: &[AppliedEntry]) -> Result<(), StorageError> {
        let fresh = entries.partition_point(|e| e.index <= self.last_index);
        let mut entries = &entries[fresh..];
        while !entries.is_empty() {
            let open = self.segments.last().filter(|segment| segment.is_open() && segment.length < self.segment_bytes);
            let mut length = open.map_or(FIRST_ENTRY, |segment| segment.length);
            let fits = entries.iter().take_while(|entry| {
                let fits = length < self.segment_bytes;
                length += frame::length(entry);
                fits
            });
            let (chunk, rest) = entries.split_at(fits.count().max(1));
            self.append_to_segment(chunk)?;
            entries = rest;
        }
        Ok(())
    }

    /// Appends entries that all belong in the same segment.
    fn append_to_segment(&mut self, entries: &[AppliedEntry]) -> Result<(), StorageError> {
        let Some(newest) = entries.last() else { return Ok(()) };
        let over = |s: &Segment| s.length >= self.segment_bytes || !s.is_open();
        let full = self.segments.last().is_none_or(|s| over(s) && self.next > s.base);
        if full {
            if let Some(last) = self.segments.last_mut() {
                last.seal()?;
            }
            self.segments.push(Segment::create(&self.dir, self.next, self.digest)?);
            self.dir_dirty = true;
        }
        let before = self.runs.end_position();
        let stored = self.runs.append(entries.iter().map(|e| &e.keys));
        // On a full disk, a new file may have been created although the write failed.
        self.dir_dirty |= self.runs.end_position().0 > before.0;
        stored?;
        let active = self.segments.last_mut().expect("a segment was created above");
        if let Err(error) = active.append(entries, &mut self.next) {
            // Undo the keys too. After a full disk, all of these entries are appended again.
            self.runs.truncate_to(before);
            return Err(error);
        }
        self.last_index = newest.index;
        self.digest = Some(newest.digest);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        for segment in &mut self.segments {
            segment.sync()?;
        }
        self.runs.sync()?;
        if self.dir_dirty {
            file::sync_dir(&self.dir)?;
            self.dir_dirty = false;
        }
        Ok(())
    }

    /// Flushes all files and returns their checkpoint. It takes effect once the WAL has flushed it.
    pub fn checkpoint(&mut self, index: LogIndex, term: Term, state: Bytes) -> Result<Checkpoint, StorageError> {
        assert!(index >= self.last_index, "a checkpoint at {index} would leave out {}", self.last_index);
        self.sync()?;
        self.retire_obsolete(index, &state);
        let mut checkpoint = Checkpoint::at(index, term, state);
        checkpoint.generation = self.generation;
        checkpoint.next_offset = self.next.get();
        checkpoint.segments = self.segments.iter().map(Segment::stored).collect();
        checkpoint.runs = self.runs.files().to_vec();
        self.checkpoint = Some(checkpoint.clone());
        Ok(checkpoint)
    }

    /// Flushes all files and describes them for verification.
    pub fn flush(&mut self) -> Result<FlushedFiles, StorageError> {
        self.sync()?;
        let segments = self.segments.iter().map(Segment::stored).collect();
        let runs = self.runs.files().to_vec();
        Ok(FlushedFiles { dir: self.dir.clone(), segments, runs, next: self.next, digest: self.digest })
    }

    /// A view of the segment that holds the record at `offset`. `None` if there is no such record yet.
    pub fn segment(&mut self, offset: Offset) -> Result<Option<SegmentView>, StorageError> {
        if offset >= self.next {
            return Ok(None);
        }
        let after = self.segments.partition_point(|s| s.base <= offset);
        let Some(at) = after.checked_sub(1) else {
            let first = self.segments.first().map_or(self.next, |s| s.base);
            return Err(StorageError::BelowFirst { offset: offset.get(), first: first.get() });
        };
        let next = self.segments.get(after).map(|s| s.base);
        let view = self.segments[at].view()?;
        Ok(Some(view.with_end(next.unwrap_or(self.next), next.is_some())))
    }

    /// Invalidates all readers' views of these files.
    pub fn invalidate_views(&mut self) {
        self.segments.iter_mut().for_each(Segment::invalidate_views);
    }

    /// The offset of the first record at this log time or later, or the end offset if there is none. Log time never
    /// decreases, so a binary search works (protocol W5).
    pub fn offset_at(&mut self, time: LogTime) -> Result<Offset, StorageError> {
        let (mut older, mut rest) = (0, self.segments.len());
        while older < rest {
            let middle = usize::midpoint(older, rest);
            if self.segments[middle].first_time()?.is_some_and(|first| first < time) {
                older = middle + 1;
            } else {
                rest = middle;
            }
        }
        if let Some(last_older) = older.checked_sub(1) {
            if let Some(offset) = self.segments[last_older].offset_at(time)? {
                return Ok(offset);
            }
        }
        Ok(self.segments.get(older).map_or(self.next, |segment| segment.base))
    }

    /// The offset at which the newest `bytes` begin. Assumes that the records of one segment have equal sizes. Also
    /// returns how many of the bytes are before the first segment.
    pub fn offset_of_last(&self, mut bytes: u64) -> (Offset, u64) {
        let mut end = self.next;
        for segment in self.segments.iter().rev() {
            if segment.length > bytes {
                let records = end.get() - segment.base.get();
                return (Offset(end.get() - records.saturating_mul(bytes).div_ceil(segment.length)), 0);
            }
            bytes -= segment.length;
            end = segment.base;
        }
        (end, bytes)
    }

    /// The newest checkpoint and its files, for a snapshot. Files are append-only, so the listed prefixes never change.
    pub fn snapshot(&self) -> Option<(Checkpoint, Vec<SnapshotFile>)> {
        let checkpoint = self.checkpoint.clone()?;
        let files = SnapshotFile::list(&self.dir, &checkpoint.segments, &checkpoint.runs);
        Some((checkpoint, files))
    }
}

impl PartitionFiles {
    /// The segments that a snapshot need not send.
    pub fn reusable_segments(&self) -> ReusableSegments {
        self.checkpoint
            .as_ref()
            .map_or_else(ReusableSegments::default, |checkpoint| ReusableSegments::new(self.dir.clone(), checkpoint))
    }
}

fn list(dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let entries = std::fs::read_dir(dir).map_err(StorageError::io("cannot list", dir))?;
    entries.map(|e| e.map(|e| e.path()).map_err(StorageError::io("cannot list", dir))).collect()
}
