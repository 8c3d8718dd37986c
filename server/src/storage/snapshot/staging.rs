//! One incoming snapshot. Its parts become a new generation of files, next to the one in use.
//!
//! ```text
//! partitions/<group>/incoming/TRANSFER   identifies the transfer: one line of text
//!                             CHUNKS     one record per written chunk: part, position, checksum
//!                             <files>    as in a generation; the folder becomes one when it is complete
//! ```
//! An interrupted transfer survives a restart. The same snapshot resumes after the last chunk that was flushed or that
//! verifies. Any other snapshot starts over.
//!
//! Publishes wait for WAL flushes on the same disk (protocol M2). So incoming data are flushed in small steps, and each
//! file is verified while it is still in the page cache.
//!
//! The storage thread, which owns the group's folder, turns the files into a generation. Nothing refers to them until
//! the WAL names that generation, so a crash leaves either the old files or the new ones, complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_proto::ids::RaftGroupId;

use super::incremental::{self, ReusableSegments};
use crate::storage::checkpoint::{Checkpoint, StoredSegment};
use crate::storage::checksums;
use crate::storage::checksums::ReadPacer;
use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::paths::{generation_dir, group_dir, INCOMING, TRANSFER};
use crate::storage::segment::writer::WRITE_BACK_EVERY;
use crate::storage::snapshot::parts::part_file;

/// The part that lists all other parts. It is the sender's [`Checkpoint`] without the state machine's state, which
/// travels in the Raft message.
pub(crate) const MANIFEST_PART: &str = "manifest";
/// The manifest is buffered in memory. It has a few bytes per file.
const MANIFEST_MAX: usize = 16 << 20;
const CHUNKS: &str = "CHUNKS";

/// One snapshot being received.
#[derive(Debug)]
pub(crate) struct Staging {
    dir: PathBuf,
    manifest: Vec<u8>,
    files: BTreeMap<String, (File, u64)>,
    /// The part name of each file.
    parts: BTreeMap<String, String>,
    /// The file that is being received.
    current: Option<String>,
    /// Files that are complete and verified.
    verified: BTreeSet<String>,
    chunks: File,
}

impl Staging {
    /// Whether an earlier attempt at this transfer can be resumed.
    pub fn is_resumable(group_dir: &Path, transfer: &str) -> bool {
        std::fs::read_to_string(group_dir.join(INCOMING).join(TRANSFER)).is_ok_and(|known| known == transfer)
    }

    /// Resumes this transfer if possible, and otherwise starts it. The group's current files are not touched.
    pub fn begin(partitions: &Path, group: RaftGroupId, transfer: &str) -> Result<Self, StorageError> {
        let group_dir = group_dir(partitions, group);
        file::create_dir(&group_dir)?;
        let dir = group_dir.join(INCOMING);
        if !Self::is_resumable(&group_dir, transfer) {
            move_aside(&dir)?;
            std::fs::create_dir(&dir).map_err(StorageError::io("cannot create", &dir))?;
            let path = dir.join(TRANSFER);
            std::fs::write(&path, transfer).map_err(StorageError::io("cannot write", &path))?;
            file::sync_dir(&group_dir)?;
        }
        let path = dir.join(CHUNKS);
        let open = OpenOptions::new().read(true).append(true).create(true).open(&path);
        let chunks = open.map_err(StorageError::io("cannot open", &path))?;
        let mut staging = Self {
            dir,
            manifest: Vec::new(),
            files: BTreeMap::new(),
            parts: BTreeMap::new(),
            current: None,
            verified: BTreeSet::new(),
            chunks,
        };
        staging.resume()?;
        Ok(staging)
    }

    /// Replays the chunk records up to the first chunk that is missing or damaged, and truncates everything after it.
    fn resume(&mut self) -> Result<(), StorageError> {
        let path = self.dir.join(CHUNKS);
        let bytes = std::fs::read(&path).map_err(StorageError::io("cannot read", &path))?;
        let (mut records, mut end) = (Vec::new(), 0);
        while let Some((record, length)) = ChunkRecord::decode(&bytes[end..]) {
            end += length;
            records.push((record, end));
        }
        // The file was flushed at the end of its part, at each flush boundary, and before the next part began.
        let flushed = |at: usize| {
            let (record, next) = (&records[at].0, records.get(at + 1));
            record.is_end()
                || crosses_flush_boundary(record.offset, record.offset + u64::from(record.length))
                || next.is_some_and(|n| n.0.part != record.part)
        };
        let flushed = (0..records.len()).rev().find(|at| flushed(*at)).map_or(0, |at| at + 1);
        let mut taken = 0;
        for (at, (record, end)) in records.iter().enumerate() {
            if !self.is_present(record, at < flushed)? {
                break;
            }
            if record.is_end() {
                self.verified.extend(part_file(&record.part));
            }
            taken = *end;
        }
        self.chunks.set_len(taken as u64).map_err(StorageError::io("cannot truncate", &path))?;
        for (name, (file, length)) in &self.files {
            let path = self.dir.join(name);
            file.set_len(*length).map_err(StorageError::io("cannot truncate", &path))?;
        }
        Ok(())
    }

    /// Whether a chunk is on disk. A chunk that was not flushed must also match its checksum.
    fn is_present(&mut self, record: &ChunkRecord, flushed: bool) -> Result<bool, StorageError> {
        let Some(name) = part_file(&record.part) else { return Ok(false) };
        let path = self.dir.join(&name);
        if !self.files.contains_key(&name) {
            let Ok(file) = OpenOptions::new().read(true).write(true).open(&path) else { return Ok(false) };
            self.files.insert(name.clone(), (file, 0));
            self.parts.insert(name.clone(), record.part.clone());
        }
        let (file, length) = self.files.get_mut(&name).expect("inserted above");
        let end = record.offset + u64::from(record.length);
        let present = record.offset == *length
            && if flushed {
                file.metadata().map_err(StorageError::io("cannot examine", &path))?.len() >= end
            } else {
                let mut data = vec![0; record.length as usize];
                file.read_exact_at(&mut data, record.offset).is_ok() && crc32c::crc32c(&data) == record.crc
            };
        if present {
            *length = end;
        }
        Ok(present)
    }

    /// The parts on disk, each with the length that has been received.
    pub fn received_parts(&self) -> Vec<(String, u64)> {
        let part = |(name, (_, length)): (&String, &(File, u64))| Some((self.parts.get(name)?.clone(), *length));
        self.files.iter().filter_map(part).collect()
    }

    /// Bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|(_, length)| *length).sum()
    }

    /// Bytes still to be received, not counting reusable segments. `None` until the manifest has arrived.
    pub fn missing(&self, local: &ReusableSegments) -> Option<u64> {
        let checkpoint = Checkpoint::from_bytes(Bytes::from(self.manifest.clone()), &self.dir).ok()?;
        let fingerprints = incremental::fingerprints(&checkpoint);
        let comes = |file: &&StoredSegment| !local.has(file.id, fingerprints.get(&incremental::part(file.id)));
        let segments = checkpoint.segments.iter().filter(comes).map(|file| (incremental::part(file.id), file.length));
        let runs = checkpoint.runs.iter().map(|file| (keys_part(file.id), file.length));
        Some(segments.chain(runs).map(|(part, length)| length.saturating_sub(self.received(&part))).sum())
    }

    /// Bytes received of one part.
    fn received(&self, part: &str) -> u64 {
        part_file(part).and_then(|name| self.files.get(&name)).map_or(0, |(_, length)| *length)
    }

    /// Deletes everything at once, because the disk space is needed.
    pub fn discard(self) {
        if let Err(error) = remove(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove a partial snapshot");
        }
    }

    /// Writes a chunk of a part. The chunks of a part must arrive in order.
    pub fn write(&mut self, part: &str, offset: u64, data: &[u8]) -> Result<(), StorageError> {
        if part == MANIFEST_PART {
            if self.manifest.len() + data.len() > MANIFEST_MAX {
                return Err(StorageError::corrupt(&self.dir, 0, "the manifest is too long"));
            }
            self.manifest.extend_from_slice(data);
            return Ok(());
        }
        let name = part_file(part)
            .ok_or_else(|| StorageError::corrupt(&self.dir, 0, format!("a snapshot has no part '{part}'")))?;
        if self.current.as_ref() != Some(&name) {
            self.complete()?;
            self.current = Some(name.clone());
        }
        let path = self.dir.join(&name);
        if !self.files.contains_key(&name) {
            let open = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path);
            let file = open.map_err(StorageError::io("cannot create", &path))?;
            self.files.insert(name.clone(), (file, 0));
            self.parts.insert(name.clone(), part.to_owned());
        }
        let (file, length) = self.files.get_mut(&name).expect("inserted above");
        if offset != *length {
            return Err(StorageError::corrupt(
                &path,
                *length,
                format!("received an out-of-order chunk for byte {offset}"),
            ));
        }
        file.write_all_at(data, offset).map_err(StorageError::io("cannot write", &path))?;
        *length += data.len() as u64;
        if crosses_flush_boundary(offset, *length) {
            flush(file, &self.dir, &path)?;
        }
        let pieces = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let record = ChunkRecord { part: part.to_owned(), offset, length: pieces, crc: crc32c::crc32c(data) };
        let path = self.dir.join(CHUNKS);
        self.chunks.write_all(&record.encode()).map_err(StorageError::io("cannot write", &path))
    }

    /// Flushes and verifies the current part, which is complete. The sender may not know yet that its files are damaged
    /// (protocol B6).
    fn complete(&mut self) -> Result<(), StorageError> {
        let Some(name) = self.current.take() else { return Ok(()) };
        let Some((file, length)) = self.files.get(&name) else { return Ok(()) };
        let path = self.dir.join(&name);
        flush(file, &self.dir, &path)?;
        if let Err(damage) = checksums::verify(&path, *length, &mut |_| {}) {
            // Best effort. Anything that remains is verified again before it is used.
            let _ = move_aside(&self.dir);
            return Err(damage);
        }
        if let Some(part) = self.parts.get(&name) {
            let end_record = ChunkRecord { part: part.clone(), offset: *length, length: END_OF_PART, crc: END_OF_PART };
            let path = self.dir.join(CHUNKS);
            self.chunks.write_all(&end_record.encode()).map_err(StorageError::io("cannot write", &path))?;
        }
        self.verified.insert(name);
        Ok(())
    }

    /// Checks that the snapshot is complete and has this index, and flushes it for [`commit`]. On failure it is
    /// discarded. Files that are not verified yet are read back at the rate of `throttle`.
    pub fn finish(
        self,
        index: u64,
        local: &ReusableSegments,
        throttle: &mut ReadPacer,
    ) -> Result<CompleteSnapshot, StorageError> {
        let dir = self.dir.clone();
        let complete = self.check(index, local, throttle);
        if complete.is_err() {
            // Best effort. The next snapshot replaces it anyway.
            let _ = move_aside(&dir);
        }
        complete
    }

    fn check(
        mut self,
        index: u64,
        local: &ReusableSegments,
        throttle: &mut ReadPacer,
    ) -> Result<CompleteSnapshot, StorageError> {
        let wrong = |what: String| StorageError::corrupt(&self.dir, 0, what);
        let checkpoint = Checkpoint::from_bytes(Bytes::from(self.manifest.clone()), &self.dir)?;
        if checkpoint.index != index {
            return Err(wrong(format!("the manifest has index {}, but the message has {index}", checkpoint.index)));
        }
        let fingerprints = incremental::fingerprints(&checkpoint);
        let segments = checkpoint.segments.iter().map(|f| (incremental::part(f.id), f.length, Some(f.id)));
        let runs = checkpoint.runs.iter().map(|f| (keys_part(f.id), f.length, None));
        let (mut shared, mut pieces) = (Vec::new(), Vec::new());
        for (part, length, base) in segments.chain(runs) {
            let received = self.received(&part);
            if received == length {
                continue;
            }
            let Some(base) = base.filter(|base| local.has(*base, fingerprints.get(&part))) else {
                return Err(wrong(format!("{part} has {received} bytes of {length}")));
            };
            shared.push(local.file(base, length)?);
            // Part of this segment arrived before it was known to be reusable.
            pieces.extend(part_file(&part).filter(|_| received > 0));
        }
        for name in pieces {
            self.files.remove(&name);
            let path = self.dir.join(&name);
            std::fs::remove_file(&path).map_err(StorageError::io("cannot remove", &path))?;
        }
        self.complete()?;
        for (name, (file, length)) in &self.files {
            let path = self.dir.join(name);
            file.sync_all().map_err(StorageError::io("cannot flush", &path))?;
            if !self.verified.contains(name) {
                checksums::verify(&path, *length, &mut |bytes| throttle.on_read(bytes))?;
            }
        }
        file::sync_dir(&self.dir)?;
        Ok(CompleteSnapshot { checkpoint, shared })
    }
}

/// A snapshot that has been received completely.
#[derive(Clone, Debug)]
pub(crate) struct CompleteSnapshot {
    pub checkpoint: Checkpoint,
    /// The replica's own segments that were not sent because they are identical. The new generation links to them.
    shared: Vec<PathBuf>,
}

fn keys_part(id: u64) -> String {
    format!("keys/{id}")
}

/// Turns the result of [`Staging::finish`] into a new generation, and returns its checkpoint.
pub(crate) fn commit(
    partitions: &Path,
    group: RaftGroupId,
    complete: CompleteSnapshot,
) -> Result<Checkpoint, StorageError> {
    let CompleteSnapshot { mut checkpoint, shared } = complete;
    let group_dir = group_dir(partitions, group);
    let dir = group_dir.join(INCOMING);
    for local in [TRANSFER, CHUNKS] {
        let path = dir.join(local);
        std::fs::remove_file(&path).map_err(StorageError::io("cannot remove", &path))?;
    }
    file::sync_dir(&dir)?;
    // Link only now that the transfer cannot be resumed, because resuming would truncate files that are in use.
    for file in shared {
        let path = dir.join(file.file_name().unwrap_or_default());
        // A power loss may have left this file without a chunk record.
        let _ = std::fs::remove_file(&path);
        std::fs::hard_link(&file, &path).map_err(StorageError::io("cannot link", &path))?;
    }
    file::sync_dir(&dir)?;
    let entries = std::fs::read_dir(&group_dir).map_err(StorageError::io("cannot list", &group_dir))?;
    let newest = entries.filter_map(|e| e.ok()?.file_name().to_str()?.parse::<u64>().ok()).max();
    checkpoint.generation = newest.map_or(0, |n| n + 1);
    let generation = generation_dir(&group_dir, checkpoint.generation);
    std::fs::rename(&dir, &generation).map_err(StorageError::io("cannot rename", &dir))?;
    file::sync_dir(&group_dir)?;
    Ok(checkpoint)
}

/// Whether a chunk crosses a multiple of the flush interval. The file is flushed after such a chunk.
fn crosses_flush_boundary(from: u64, to: u64) -> bool {
    from / WRITE_BACK_EVERY != to / WRITE_BACK_EVERY
}

/// Flushes a file, and abandons the transfer if that fails. The state of the page cache is then unknown, and a later
/// flush would falsely succeed (protocol B3).
fn flush(file: &File, dir: &Path, path: &Path) -> Result<(), StorageError> {
    file.sync_data().map_err(|error| {
        let _ = move_aside(dir);
        StorageError::io("cannot flush", path)(error)
    })
}

/// Renames the folder, so that the storage thread can delete it gradually. It may hold hundreds of gigabytes, and
/// deleting them at once would delay every WAL flush.
fn move_aside(dir: &Path) -> Result<(), StorageError> {
    match std::fs::rename(dir, unused_name(dir)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::io("cannot rename", dir)(error))
        }
        _ => Ok(()),
    }
}

/// Returns an unused path `incoming.<n>`.
fn unused_name(incoming: &Path) -> PathBuf {
    let free = (0_u32..).map(|n| incoming.with_extension(n.to_string())).find(|path| !path.exists());
    free.expect("some number is free")
}

/// Moves aside a committed generation that was never staged.
pub(crate) fn abandon(partitions: &Path, group: RaftGroupId, generation: u64) {
    let dir = group_dir(partitions, group);
    // Best effort. The next start deletes anything that remains.
    let _ = std::fs::rename(generation_dir(&dir, generation), unused_name(&dir.join(INCOMING)));
}

/// The group's folders that were moved aside. This also works for a quarantined replica.
pub(crate) fn abandoned_dirs(partitions: &Path, group: RaftGroupId) -> Vec<PathBuf> {
    let prefix = format!("{INCOMING}.");
    let is_one = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
    // What cannot be listed now is deleted later.
    let all = std::fs::read_dir(group_dir(partitions, group)).into_iter().flatten().flatten();
    all.map(|entry| entry.path()).filter(is_one).collect()
}

fn remove(dir: &Path) -> Result<(), StorageError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::io("cannot remove", dir)(error))
        }
        _ => Ok(()),
    }
}

/// One record in the `CHUNKS` file, little endian:
/// `name length u8 | name | offset u64 | length u32 | CRC32C of the data u32 | CRC32C of the record u32`.
#[derive(Debug, PartialEq, Eq)]
struct ChunkRecord {
    part: String,
    offset: u64,
    length: u32,
    crc: u32,
}

/// A record with this length and checksum marks a part as complete, flushed and verified.
const END_OF_PART: u32 = 0;

impl ChunkRecord {
    fn is_end(&self) -> bool {
        (self.length, self.crc) == (END_OF_PART, END_OF_PART)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![u8::try_from(self.part.len()).unwrap_or(u8::MAX)];
        out.extend_from_slice(self.part.as_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.crc.to_le_bytes());
        let sum = crc32c::crc32c(&out);
        out.extend_from_slice(&sum.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let name = usize::from(*bytes.first()?);
        let end = 1 + name + 8 + 4 + 4;
        let (body, sum) = (bytes.get(..end)?, bytes.get(end..end + 4)?);
        if crc32c::crc32c(body) != u32::from_le_bytes(sum.try_into().ok()?) {
            return None;
        }
        let word = |at: usize| Some(u32::from_le_bytes(body.get(at..at + 4)?.try_into().ok()?));
        let part = std::str::from_utf8(body.get(1..=name)?).ok()?.to_owned();
        let offset = u64::from_le_bytes(body.get(1 + name..9 + name)?.try_into().ok()?);
        Some((Self { part, offset, length: word(9 + name)?, crc: word(13 + name)? }, end + 4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_not_resumed_after_a_failed_flush() {
        let folder = tempfile::tempdir().expect("a folder");
        let (group, part, transfer) = (RaftGroupId(2), "segment/1", "1 1 2 10 1");
        let mut staging = Staging::begin(folder.path(), group, transfer).expect("begun");
        // `/dev/null` accepts every write and fails every flush.
        let path = staging.dir.join(part_file(part).expect("a part"));
        std::os::unix::fs::symlink("/dev/null", &path).expect("a link");
        let piece = vec![7; usize::try_from(WRITE_BACK_EVERY).expect("fits") / 2];
        staging.write(part, 0, &piece).expect("not flushed yet");
        let error = staging.write(part, piece.len() as u64, &piece).expect_err("the flush fails");
        assert!(error.to_string().contains("cannot flush"), "{error}");
        assert!(!Staging::is_resumable(&group_dir(folder.path(), group), transfer), "the next attempt starts over");
    }
}
