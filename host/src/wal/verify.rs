//! Verifies the checksums of log files by reading them from disk, also while the log is in use (protocol B6).
//!
//! ```text
//!  closed file   file header ─ record ─ record ─ … ─ record ─ end of file
//!  newest file   file header ─ record ─ record ─ … ─ zeros, or a write in progress
//! ```
//!
//! The entries and the footer of a record each have a checksum; see `format.rs`. In the newest file, invalid bytes are
//! damage only if a complete record follows them. Otherwise they may be a write in progress.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{fadvise, Advice};

use super::format::{
    file_number, find_later_record, has_valid_footer, header, is_valid_record, signed_file_number, HEADER,
};
use super::recover::FLUSHES;

/// The magic of a file header. It is followed by the version and the alignment, 8 bytes each.
const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
const FILE_HEADER: usize = MAGIC.len() + 16;
/// How far to search for a record after invalid bytes: twice the size of a group commit.
const SEARCH_BYTES: usize = 8 << 20;

/// Damage in a file of the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {position}", file.display())]
pub struct LogDamage {
    /// The damaged file.
    pub file: PathBuf,
    /// Length of the intact prefix, in bytes.
    pub position: u64,
}

/// The append files in `dir`, oldest first. Rewrite files are not included.
///
/// # Errors
/// The directory cannot be listed.
pub fn log_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ext| ext == "raftlog") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// A file header for format version 2 (signed records), without alignment.
pub(super) fn file_header() -> Vec<u8> {
    [MAGIC, &2_u64.to_be_bytes(), &0_u64.to_be_bytes()].concat()
}

/// Whether the file starts with a header that raft-engine accepts.
///
/// # Errors
/// The file cannot be read.
pub(super) fn has_header(path: &Path) -> io::Result<bool> {
    let mut head = [0; FILE_HEADER];
    match File::open(path)?.read_exact_at(&mut head, 0) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    }
    let version = head.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk()).copied().map(u64::from_be_bytes);
    Ok(matches!(version, Some(1 | 2)))
}

/// The file number that a file's records were written under, regardless of its current name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signature {
    /// The file is prefilled and has no records.
    Blank,
    /// The signature of the first record. It is arbitrary if that record is incomplete.
    Of(u32),
    /// The file does not start like a log file.
    Unknown,
}

/// Reads the signature of a file's first record.
///
/// # Errors
/// The file cannot be read, or is too short for a file header and a record header.
pub(super) fn signature(path: &Path) -> io::Result<Signature> {
    let file = File::open(path)?;
    if is_blank(&file)? {
        return Ok(Signature::Blank);
    }
    let record = record_at(&file, FILE_HEADER as u64, file.metadata()?.len())?;
    Ok(signed_file_number(&record).map_or(Signature::Unknown, Signature::Of))
}

/// Whether the file header and the first record header are all zeros.
fn is_blank(file: &File) -> io::Result<bool> {
    let mut beginning = [0; FILE_HEADER + HEADER];
    file.read_exact_at(&mut beginning, 0)?;
    Ok(beginning.iter().all(|&byte| byte == 0))
}

/// Reads one log file from disk and verifies every record. `closed` means that a newer file exists. `throttle` is
/// called with the size of each record and may block. Returns `None` if the file is intact or has been purged.
///
/// # Errors
/// An I/O error occurs.
pub fn verify_file(path: &Path, closed: bool, throttle: &mut dyn FnMut(u64)) -> io::Result<Option<LogDamage>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    let length = file.metadata()?.len();
    let number = file_number(path);
    let damage = |position| Ok(Some(LogDamage { file: path.to_owned(), position }));
    let mut head = [0; FILE_HEADER];
    if length < FILE_HEADER as u64 {
        return if closed { damage(0) } else { Ok(None) };
    }
    file.read_exact_at(&mut head, 0)?;
    if !head.starts_with(MAGIC) {
        // A prefilled file is renamed before its header is written.
        let not_started = !closed && is_blank(&file).unwrap_or(false) && !has_record_after(&file, 0, length, number)?;
        return if not_started { Ok(None) } else { damage(0) };
    }
    let position = valid_prefix(&file, length, number, throttle)?.0;
    if closed {
        return if position == length { Ok(None) } else { damage(position) };
    }
    if !has_record_after(&file, position, length, number)? {
        return Ok(None);
    }
    // Read it again: if it was being written, it is complete now, because a later record exists.
    let record = record_at(&file, position, file.metadata()?.len())?;
    if is_valid_record(&record, number) {
        return Ok(None);
    }
    damage(position)
}

/// Whether a complete record of this file follows `position`. An inconclusive search returns false; the file is
/// verified again once it is closed.
fn has_record_after(file: &File, position: u64, length: u64, number: u32) -> io::Result<bool> {
    // The bytes at `position` belong to one group commit, which fits in the window.
    let mut behind = vec![0; usize::try_from(length - position).unwrap_or(usize::MAX).min(SEARCH_BYTES)];
    file.read_exact_at(&mut behind, position)?;
    Ok(find_later_record(&behind, number) == Some(true))
}

/// Returns the end of the intact records, and the bytes of the record there if its length is plausible.
fn valid_prefix(file: &File, length: u64, number: u32, throttle: &mut dyn FnMut(u64)) -> io::Result<(u64, Vec<u8>)> {
    let mut position = FILE_HEADER as u64;
    loop {
        let record = record_at(file, position, length)?;
        if record.is_empty() || !is_valid_record(&record, number) {
            return Ok((position, record));
        }
        throttle(record.len() as u64);
        position += record.len() as u64;
    }
}

/// Finds a record of the last flush whose footer is valid but whose entries are corrupt.
///
/// A flush covers several records, and a power loss may keep any part of them. raft-engine checks the entries of only
/// the last one. Damage in earlier flushes affects only its group, and is found when the entries are read.
///
/// # Errors
/// The file cannot be read.
pub(super) fn find_torn_record(path: &Path) -> io::Result<Option<u64>> {
    let file = File::open(path)?;
    let (length, number) = (file.metadata()?.len(), file_number(path));
    let (position, mut record) = valid_prefix(&file, length, number, &mut |_| {})?;
    let (mut flushes, mut next) = (0, position);
    while !record.is_empty() && has_valid_footer(&record, number) {
        // The last record of each flush contains the flush number.
        flushes += usize::from(ends_flush(&record));
        next += record.len() as u64;
        record = record_at(&file, next, length)?;
    }
    Ok((next > position && flushes < 2).then_some(position))
}

/// Whether the record puts the key `flushes` of group 0. raft-engine encodes that as: group, item type (3, key-value),
/// operation (1, put), key length, key, value length.
fn ends_flush(record: &[u8]) -> bool {
    let footer = header(record).and_then(|(_, footer)| record.get(footer..)).unwrap_or_default();
    let pair = [&[0, 3, 1, 7], FLUSHES.as_bytes(), &[8]].concat();
    footer.windows(pair.len()).any(|window| window == pair)
}

/// Reads the record at `position` without verifying it. Returns no bytes if its length is implausible.
fn record_at(file: &File, position: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut start = [0; HEADER];
    if position + HEADER as u64 >= length {
        return Ok(Vec::new());
    }
    file.read_exact_at(&mut start, position)?;
    let size = header(&start).map_or(0, |(size, _)| size);
    if position + size as u64 > length {
        return Ok(Vec::new());
    }
    let mut record = vec![0; size];
    file.read_exact_at(&mut record, position)?;
    Ok(record)
}
