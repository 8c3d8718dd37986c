//! Reading the files of a log back from the disk while it runs (B6).
//!
//! ```text
//!  file header ─ record ─ record ─ … ─ record ─ end            closed file: records without a gap to its very end
//!                                     └ zeros, or a write under way: newest file
//! ```
//! Entries and footer of a record have a checksum each (`tail.rs` knows its form). Behind damage in the newest file a whole
//! record stands; what is merely being written has none behind it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{fadvise, Advice};

use super::format::{header, number_of, record_behind, sound, whole_record, written_into, HEADER};
use super::recover::FLUSHES;

/// What every file begins with, and the length of that beginning: magic, version, alignment.
const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
const FILE_HEADER: usize = MAGIC.len() + 16;
/// Larger pieces than a flush are rare: one batch.
const WINDOW: usize = 8 << 20;

/// Damage in a file of the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {position}", file.display())]
pub struct LogDamage {
    /// Which file.
    pub file: PathBuf,
    /// Where the sound part ends.
    pub position: u64,
}

/// The log's files in `dir`, oldest first. Only those to which entries are appended: the others are rewritten from them.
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

/// The beginning of a file whose records are signed with its number (version 2), and not aligned.
pub(super) fn file_header() -> Vec<u8> {
    [MAGIC, &2_u64.to_be_bytes(), &0_u64.to_be_bytes()].concat()
}

/// raft-engine will take what the file begins with for a header.
///
/// # Errors
/// It cannot be read.
pub(super) fn has_header(path: &Path) -> io::Result<bool> {
    let mut head = [0; FILE_HEADER];
    match File::open(path)?.read_exact_at(&mut head, 0) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    }
    let version = head.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk()).copied().map(u64::from_be_bytes);
    Ok(matches!(version, Some(1 | 2)))
}

/// Whose records a file holds, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signature {
    /// It was only prefilled.
    Blank,
    /// Its first record is signed with this number, if it is whole.
    Of(u32),
    /// It does not begin as a file of a log does.
    Unknown,
}

/// # Errors
/// The file cannot be read, or is shorter than a beginning.
pub(super) fn signature(path: &Path) -> io::Result<Signature> {
    let file = File::open(path)?;
    if is_blank(&file)? {
        return Ok(Signature::Blank);
    }
    let record = record_at(&file, FILE_HEADER as u64, file.metadata()?.len())?;
    Ok(written_into(&record).map_or(Signature::Unknown, Signature::Of))
}

/// Zeros stand where the file's header and that of its first record belong.
fn is_blank(file: &File) -> io::Result<bool> {
    let mut beginning = [0; FILE_HEADER + HEADER];
    file.read_exact_at(&mut beginning, 0)?;
    Ok(beginning.iter().all(|&byte| byte == 0))
}

/// Reads one file back from the disk. `closed`: a newer one exists. `spend` is called with the bytes of each piece, and may
/// take its time. `None`: well, or gone.
///
/// # Errors
/// It cannot be read for another reason than damage.
pub fn read_back(path: &Path, closed: bool, spend: &mut dyn FnMut(u64)) -> io::Result<Option<LogDamage>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    let length = file.metadata()?.len();
    let number = number_of(path);
    let damage = |position| Ok(Some(LogDamage { file: path.to_owned(), position }));
    let mut head = [0; FILE_HEADER];
    if length < FILE_HEADER as u64 {
        return if closed { damage(0) } else { Ok(None) };
    }
    file.read_exact_at(&mut head, 0)?;
    if !head.starts_with(MAGIC) {
        // A prefilled file has its name before its header.
        let coming = !closed && is_blank(&file).unwrap_or(false) && !has_record_behind(&file, 0, length, number)?;
        return if coming { Ok(None) } else { damage(0) };
    }
    let position = sound_part(&file, length, number, spend)?.0;
    if closed {
        return if position == length { Ok(None) } else { damage(position) };
    }
    if !has_record_behind(&file, position, length, number)? {
        return Ok(None);
    }
    // Records follow each other quickly: with a whole one behind it, the one that was being written is whole by now, too.
    let record = record_at(&file, position, file.metadata()?.len())?;
    if sound(&record, number) {
        return Ok(None);
    }
    damage(position)
}

/// A whole record of this file follows what stands at `position`. Where old payloads leave that in doubt, the look at the closed file will tell.
fn has_record_behind(file: &File, position: u64, length: u64, number: u32) -> io::Result<bool> {
    // Whatever it is, it ends within what one flush writes.
    let mut behind = vec![0; usize::try_from(length - position).unwrap_or(usize::MAX).min(WINDOW)];
    file.read_exact_at(&mut behind, position)?;
    Ok(record_behind(&behind, number) == Some(true))
}

/// Where the sound records end, and the record that stands there, if it is one by its length.
fn sound_part(file: &File, length: u64, number: u32, spend: &mut dyn FnMut(u64)) -> io::Result<(u64, Vec<u8>)> {
    let mut position = FILE_HEADER as u64;
    loop {
        let record = record_at(file, position, length)?;
        if record.is_empty() || !sound(&record, number) {
            return Ok((position, record));
        }
        spend(record.len() as u64);
        position += record.len() as u64;
    }
}

/// Where the last flush was not written whole, if a record of it has damaged entries and a sound footer. What one flush covers is
/// several records, of which a power cut may keep any part, and raft-engine looks at the entries of the last one only: it would take the
/// others for whole. (Damage in what was flushed before concerns its group alone, and is found when the entries are read.)
///
/// # Errors
/// The file cannot be read.
pub(super) fn torn(path: &Path) -> io::Result<Option<u64>> {
    let file = File::open(path)?;
    let (length, number) = (file.metadata()?.len(), number_of(path));
    let (position, mut record) = sound_part(&file, length, number, &mut |_| {})?;
    let (mut flushes, mut next) = (0, position);
    while !record.is_empty() && whole_record(&record, number) {
        // The last record of each flush has its number.
        flushes += usize::from(ends_flush(&record));
        next += record.len() as u64;
        record = record_at(&file, next, length)?;
    }
    Ok((next > position && flushes < 2).then_some(position))
}

/// It holds the pair `flushes` of group 0, in raft-engine's form: group, kind (3, a pair), 1 (put), length of the key, key, length of
/// the value.
fn ends_flush(record: &[u8]) -> bool {
    let footer = header(record).and_then(|(_, footer)| record.get(footer..)).unwrap_or_default();
    let pair = [&[0, 3, 1, 7], FLUSHES.as_bytes(), &[8]].concat();
    footer.windows(pair.len()).any(|window| window == pair)
}

/// The bytes of the record at `position`, sound or not; none if there is none by its length.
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
