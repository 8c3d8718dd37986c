//! Finds the newest entry in a partition's segments, as evidence against a WAL that ends earlier (protocol B2).
//!
//! Only data after the checkpoint are scanned, so this costs no more than the replay at startup.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_proto::ids::{LogIndex, Offset, RaftGroupId};

use crate::storage::checkpoint::Checkpoint;
use crate::storage::error::StorageError;
use crate::storage::file::FIRST_ENTRY;
use crate::storage::paths::{generation_dir, group_dir};
use crate::storage::segment::frame;
use crate::storage::segment::writer::Segment;

/// Lists the groups that have a folder.
///
/// # Errors
/// An I/O error.
pub fn groups(partitions: &Path) -> Result<Vec<RaftGroupId>, StorageError> {
    Ok(list(partitions)?.iter().filter_map(|folder| number_of(folder)).map(RaftGroupId).collect())
}

/// The newest entry in a group's files after its checkpoint, or zero if there is none. `None` if part of that range is
/// unreadable. Other generations are ignored: a snapshot that is being installed may be ahead of the WAL.
///
/// # Errors
/// An I/O error.
pub fn newest_index(
    partitions: &Path,
    group: RaftGroupId,
    checkpoint: Option<&Checkpoint>,
) -> Result<Option<LogIndex>, StorageError> {
    let dir = generation_dir(&group_dir(partitions, group), checkpoint.map_or(0, |c| c.generation));
    let flushed_lengths = checkpoint.map_or(&[][..], |c| &c.segments);
    let flushed_lengths: BTreeMap<String, u64> =
        flushed_lengths.iter().map(|file| (Segment::name(Offset(file.id)), file.length)).collect();
    let mut newest = LogIndex::ZERO;
    for path in segments(&dir)? {
        let flushed = path.file_name().and_then(|name| flushed_lengths.get(name.to_str()?));
        let from = flushed.copied().unwrap_or(FIRST_ENTRY);
        let Some(last) = last_entry(&path, from).map_err(StorageError::io("cannot open", &path))? else {
            return Ok(None);
        };
        newest = newest.max(last);
    }
    Ok(Some(newest))
}

/// Whether any generation of the group's files holds an entry.
///
/// # Errors
/// An I/O error.
pub fn holds_entries(partitions: &Path, group: RaftGroupId) -> Result<bool, StorageError> {
    for generation in list(&group_dir(partitions, group))?.into_iter().filter(|dir| number_of(dir).is_some()) {
        for path in segments(&generation)? {
            if begins_with_an_entry(&path).map_err(StorageError::io("cannot open", &path))? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn segments(dir: &Path) -> Result<impl Iterator<Item = PathBuf>, StorageError> {
    Ok(list(dir)?.into_iter().filter(|path| path.extension().is_some_and(|ext| ext == "segment")))
}

fn begins_with_an_entry(segment: &Path) -> std::io::Result<bool> {
    let mut head = [0; frame::HEADER_LEN];
    match File::open(segment)?.read_exact_at(&mut head, FIRST_ENTRY) {
        Ok(()) => Ok(frame::decode_header(&head).is_ok()),
        // Count unreadable data as an entry, so that a replica that had entries cannot pass for a new one.
        Err(error) => Ok(error.kind() != std::io::ErrorKind::UnexpectedEof),
    }
}

fn last_entry(segment: &Path, from: u64) -> std::io::Result<Option<LogIndex>> {
    let file = File::open(segment)?;
    let (mut position, mut newest) = (from, LogIndex::ZERO);
    let mut head = [0; frame::HEADER_LEN];
    loop {
        match file.read_exact_at(&mut head, position) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(Some(newest)),
            Err(_) => return Ok(None),
        }
        let Ok(header) = frame::decode_header(&head) else { return Ok(Some(newest)) };
        newest = newest.max(LogIndex(header.index));
        position += frame::HEADER_LEN as u64 + u64::from(header.body);
    }
}

fn number_of(folder: &Path) -> Option<u64> {
    folder.file_name()?.to_str()?.parse().ok()
}

fn list(dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let io = || StorageError::io("cannot list", dir);
    std::fs::read_dir(dir).map_err(io())?.map(|entry| Ok(entry.map_err(io())?.path())).collect()
}
