//! One incoming snapshot. Its parts become a new generation of files, next to the one in use.
//!
//! ```text
//! partitions/<group>/incoming/TRANSFER   whose snapshot it is: text, one line
//!                             CHUNKS     a record for each chunk that was written: what, where, checksum
//!                             <files>    as in a generation; renamed to one when whole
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
use quorate_proto::ids::GroupId;

use super::incremental::{self, ReusableSegments};
use crate::storage::checkpoint::{Checkpoint, StoredSegment};
use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::integrity::checksums::{self, ReadPacer};
use crate::storage::paths::{generation_dir, group_dir, INCOMING, TRANSFER};
use crate::storage::segment::writer::WRITE_BACK_EVERY;
use crate::storage::snapshot::parts::part_file;

/// The part that says what the other parts must be: the sender's [`Checkpoint`] without the state machine's state,
/// which
/// travels in the Raft message.
pub(crate) const MANIFEST_PART: &str = "manifest";
/// The manifest is gathered in memory: a few bytes per file.
const MANIFEST_MAX: usize = 16 << 20;
const CHUNKS: &str = "CHUNKS";

/// One snapshot being received.
#[derive(Debug)]
pub(crate) struct Staging {
    dir: PathBuf,
    manifest: Vec<u8>,
    files: BTreeMap<String, (File, u64)>,
    /// Part names of the files.
    parts: BTreeMap<String, String>,
    /// The file whose part is coming in.
    current: Option<String>,
    /// Files that are whole and sound.
    verified: BTreeSet<String>,
    chunks: File,
}

impl Staging {
    /// An earlier attempt at this transfer left something.
    pub fn is_resumable(group_dir: &Path, transfer: &str) -> bool {
        std::fs::read_to_string(group_dir.join(INCOMING).join(TRANSFER)).is_ok_and(|known| known == transfer)
    }

    /// Goes on with this transfer if an earlier attempt left some of it, beside whatever `group` has now; else begins
    /// it.
    pub fn begin(partitions: &Path, group: GroupId, transfer: &str) -> Result<Self, StorageError> {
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

    /// Takes what the records say, up to the first chunk that is not as it was received. What stands behind is cut off.
    fn resume(&mut self) -> Result<(), StorageError> {
        let path = self.dir.join(CHUNKS);
        let bytes = std::fs::read(&path).map_err(StorageError::io("cannot read", &path))?;
        let (mut records, mut end) = (Vec::new(), 0);
        while let Some((record, length)) = ChunkRecord::decode(&bytes[end..]) {
            end += length;
            records.push((record, end));
        }
        // A part was flushed with each of these chunks, and before the next part began.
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
        self.chunks.set_len(taken as u64).map_err(StorageError::io("cannot cut", &path))?;
        for (name, (file, length)) in &self.files {
            let path = self.dir.join(name);
            file.set_len(*length).map_err(StorageError::io("cannot cut", &path))?;
        }
        Ok(())
    }

    /// A chunk is in its place; one that was not flushed must read back.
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
                file.metadata().map_err(StorageError::io("cannot look at", &path))?.len() >= end
            } else {
                let mut data = vec![0; record.length as usize];
                file.read_exact_at(&mut data, record.offset).is_ok() && crc32c::crc32c(&data) == record.crc
            };
        if present {
            *length = end;
        }
        Ok(present)
    }

    /// Parts that are there, with the length of their checked beginning.
    pub fn received_parts(&self) -> Vec<(String, u64)> {
        let part = |(name, (_, length)): (&String, &(File, u64))| Some((self.parts.get(name)?.clone(), *length));
        self.files.iter().filter_map(part).collect()
    }

    /// Bytes that are there.
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|(_, length)| *length).sum()
    }

    /// Bytes that are still to come, once it is known what does. What the replica has alike does not.
    pub fn missing(&self, local: &ReusableSegments) -> Option<u64> {
        let checkpoint = Checkpoint::from_bytes(Bytes::from(self.manifest.clone()), &self.dir).ok()?;
        let proofs = incremental::fingerprints(&checkpoint);
        let comes = |file: &&StoredSegment| !local.has(file.id, proofs.get(&incremental::part(file.id)));
        let segments = checkpoint.segments.iter().filter(comes).map(|file| (incremental::part(file.id), file.length));
        let runs = checkpoint.runs.iter().map(|file| (keys_part(file.id), file.length));
        Some(segments.chain(runs).map(|(part, length)| length.saturating_sub(self.received(&part))).sum())
    }

    /// Bytes that are there of a part.
    fn received(&self, part: &str) -> u64 {
        part_file(part).and_then(|name| self.files.get(&name)).map_or(0, |(_, length)| *length)
    }

    /// Nothing of it is kept: the room is needed.
    pub fn discard(self) {
        if let Err(error) = remove(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "what came of a snapshot cannot be removed");
        }
    }

    /// Takes a piece of a part; pieces of a part come in order.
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
            return Err(StorageError::corrupt(&path, *length, format!("a piece of byte {offset} came")));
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

    /// The part that came in is whole: flushes and tests it. The sender may not know yet that its files are damaged
    /// (B6).
    fn complete(&mut self) -> Result<(), StorageError> {
        let Some(name) = self.current.take() else { return Ok(()) };
        let Some((file, length)) = self.files.get(&name) else { return Ok(()) };
        let path = self.dir.join(&name);
        flush(file, &self.dir, &path)?;
        if let Err(damage) = checksums::verify(&path, *length, &mut |_| {}) {
            // Best effort: what is there of it is tested again before it is used.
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

    /// Checks that everything is there, of this index, and flushes it: to be put in place by [`place`]. If it is not,
    /// nothing of it is
    /// kept. What came before the transfer was taken up is read back at this pace.
    pub fn finish(
        self,
        index: u64,
        local: &ReusableSegments,
        throttle: &mut ReadPacer,
    ) -> Result<CompleteSnapshot, StorageError> {
        let dir = self.dir.clone();
        let complete = self.check(index, local, throttle);
        if complete.is_err() {
            // Best effort: another snapshot takes its place.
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
            return Err(wrong(format!("the files are of index {}, the message of {index}", checkpoint.index)));
        }
        let proofs = incremental::fingerprints(&checkpoint);
        let segments = checkpoint.segments.iter().map(|f| (incremental::part(f.id), f.length, Some(f.id)));
        let runs = checkpoint.runs.iter().map(|f| (keys_part(f.id), f.length, None));
        let (mut shared, mut pieces) = (Vec::new(), Vec::new());
        for (part, length, base) in segments.chain(runs) {
            let received = self.received(&part);
            if received == length {
                continue;
            }
            let Some(base) = base.filter(|base| local.has(*base, proofs.get(&part))) else {
                return Err(wrong(format!("{part} has {received} bytes of {length}")));
            };
            shared.push(local.file(base, length)?);
            // They came before it was known to be here.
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

/// A snapshot of which nothing is missing.
#[derive(Clone, Debug)]
pub(crate) struct CompleteSnapshot {
    pub checkpoint: Checkpoint,
    /// Files of the replica that did not come, because they are the same: the new generation names them, too.
    shared: Vec<PathBuf>,
}

fn keys_part(id: u64) -> String {
    format!("keys/{id}")
}

/// Makes what [`Staging::finish`] found whole a new generation, which the checkpoint then names.
pub(crate) fn commit(
    partitions: &Path,
    group: GroupId,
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
    // Only now, when nobody can go on with this transfer any more: he would cut files that are in use.
    for file in shared {
        let path = dir.join(file.file_name().unwrap_or_default());
        // A power cut may have left it there without a record.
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

/// A part is flushed with the chunk that takes it over each of these marks.
fn crosses_flush_boundary(from: u64, to: u64) -> bool {
    from / WRITE_BACK_EVERY != to / WRITE_BACK_EVERY
}

/// If it fails, nobody knows what the system still holds (B3): a later flush would succeed, so nothing may be gone on
/// with.
fn flush(file: &File, dir: &Path, path: &Path) -> Result<(), StorageError> {
    file.sync_data().map_err(|error| {
        let _ = move_aside(dir);
        StorageError::io("cannot flush", path)(error)
    })
}

/// Gone under its name. Its files, hundreds of gigabytes perhaps, are for the thread that owns the group's folder to
/// take down: at once
/// they would hold up every flush of the log.
fn move_aside(dir: &Path) -> Result<(), StorageError> {
    match std::fs::rename(dir, unused_name(dir)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::io("cannot rename", dir)(error))
        }
        _ => Ok(()),
    }
}

/// `incoming.<n>` for `incoming`.
fn unused_name(incoming: &Path) -> PathBuf {
    let free = (0_u32..).map(|n| incoming.with_extension(n.to_string())).find(|path| !path.exists());
    free.expect("some number is free")
}

/// A snapshot that was put in its place, and that nobody was told of, is set away.
pub(crate) fn abandon(partitions: &Path, group: GroupId, generation: u64) {
    let dir = group_dir(partitions, group);
    // Best effort: the next start takes down what stays.
    let _ = std::fs::rename(generation_dir(&dir, generation), unused_name(&dir.join(INCOMING)));
}

/// Folders of a group that were set away, also of one whose replica is quarantined.
pub(crate) fn abandoned_dirs(partitions: &Path, group: GroupId) -> Vec<PathBuf> {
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

/// `length of the name u8 | name | offset u64 | length u32 | crc32c of the data u32 | crc32c of all before u32`, little
/// endian.
#[derive(Debug, PartialEq, Eq)]
struct ChunkRecord {
    part: String,
    offset: u64,
    length: u32,
    crc: u32,
}

/// Length and checksum of the record that a part is whole, flushed and tested.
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
    fn what_could_not_be_flushed_is_not_gone_on_with() {
        let folder = tempfile::tempdir().expect("a folder");
        let (group, part, transfer) = (GroupId(2), "segment/1", "1 1 2 10 1");
        let mut staging = Staging::begin(folder.path(), group, transfer).expect("begun");
        // It takes all that is written, and refuses to flush.
        let path = staging.dir.join(part_file(part).expect("a part"));
        std::os::unix::fs::symlink("/dev/null", &path).expect("a link");
        let piece = vec![7; usize::try_from(WRITE_BACK_EVERY).expect("fits") / 2];
        staging.write(part, 0, &piece).expect("not flushed yet");
        let error = staging.write(part, piece.len() as u64, &piece).expect_err("the flush fails");
        assert!(error.to_string().contains("cannot flush"), "{error}");
        assert!(!Staging::is_resumable(&group_dir(folder.path(), group), transfer), "the next attempt begins anew");
    }
}
