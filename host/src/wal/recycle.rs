//! Files that are used again: their names, which of them may be, and how they are written over.
//!
//! ```text
//!  7.raftlog ── purged ──▶ 7.raftlog.spare ── its turn ──▶ 31.raftlog
//!                                 └── a start, a close ──▶ 3.raftlog.reserved ──┘
//! ```
//! raft-engine leaves a purged file its name until it is used again. A start after a crash would read it, and damage in it would cost the
//! whole log. So it is renamed here, when a log that does not recycle would delete it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use super::format::number_of;
use super::verify::{log_files, signature, Signature};

/// Extension of a purged file, behind its name in the log. raft-engine does not know it.
const SPARE: &str = "spare";
/// Extension by which raft-engine finds a file to use at its start. Their numbers must follow each other.
const RESERVED: &str = "reserved";
/// An empty file of this name says that old records may stand behind the end of the newest file.
const SIGN: &str = "RECYCLED";
/// Bytes of a page and of a file system's block.
pub(super) const PAGE: usize = 4096;

/// The name of a file of the log once it is purged.
pub(super) fn spare_name(file: &Path) -> PathBuf {
    file.with_extension(format!("raftlog.{SPARE}"))
}

fn with_extension(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|found| found == extension));
    files.sort();
    Ok(files)
}

/// Whoever wrote the log in `dir` last used files again. (Of a version that left no sign, only reserved files tell.)
pub(super) fn was_recycled(dir: &Path) -> io::Result<bool> {
    Ok(dir.join(SIGN).try_exists()? || !with_extension(dir, RESERVED)?.is_empty())
}

/// Says whether files are used again from now on. The tail must have been judged before, and the directory is to be flushed.
pub(super) fn declare(dir: &Path, recycles: bool) -> io::Result<()> {
    let sign = dir.join(SIGN);
    match (recycles, sign.try_exists()?) {
        (true, false) => File::create(sign).map(drop),
        (false, true) => fs::remove_file(sign),
        _ => Ok(()),
    }
}

/// Before raft-engine opens the log: gives it the files that may be used again, and deletes the others.
///
/// Records are told from what a file held before by the file's number alone. A file that is left of another log (set aside, deleted, or
/// newer than a copy that was put back) may get its old number again, and its records would be recovered as this log's.
pub(super) fn reserve(dir: &Path) -> io::Result<()> {
    let newest = log_files(dir)?.last().map_or(0, |file| number_of(file));
    let (mut next, mut changed) = (1, false);
    // Reserved ones first: their numbers only fall, so no name is taken.
    for file in [with_extension(dir, RESERVED)?, with_extension(dir, SPARE)?].concat() {
        let usable = match signature(&file) {
            Ok(Signature::Blank) => true,
            Ok(Signature::Of(number)) => number < newest,
            Ok(Signature::Unknown) | Err(_) => false,
        };
        let name = dir.join(format!("{next:016}.raftlog.{RESERVED}"));
        next += u64::from(usable);
        if usable && file == name {
            continue;
        }
        changed = true;
        match if usable { fs::rename(&file, name) } else { fs::remove_file(&file) } {
            // A full disk may have no room for a name.
            Err(error) if usable && error.kind() == ErrorKind::StorageFull => {
                fs::remove_file(&file)?;
                next -= 1;
            }
            done => done?,
        }
    }
    if changed {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Bytes that the files which wait for their turn may have at a start, of those that are `wanted`: as many stay free as are wanted, so that
/// a small disk is not filled with zeros.
pub(super) fn room_to_prefill(dir: &Path, wanted: u64) -> io::Result<u64> {
    let system = statvfs(dir)?;
    let mut room = system.f_bavail.saturating_mul(system.f_frsize);
    for file in with_extension(dir, RESERVED)? {
        room = room.saturating_add(fs::metadata(file)?.len());
    }
    Ok(room.saturating_sub(wanted).min(wanted))
}

/// How to go on with a write to a file that holds something already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// So many of its bytes, as they are.
    Plain(usize),
    /// All of them, and zeros up to the end of their page.
    Page,
}

/// The next step of writing `length` bytes at `at`, where the file had `old` bytes when its turn came.
///
/// A page that is written in part is read first, and the flush waits for that read behind those of every reader. What it holds is of no use.
pub(super) fn step(at: u64, length: usize, old: u64) -> Step {
    let end = at + length as u64;
    let last_page = end - end % PAGE as u64;
    // The header goes alone: until its flush a power cut may give the file its old name back, and its old records must be whole then.
    // Nor may the file grow by zeros: raft-engine cuts off only what it knows of.
    if at == 0 || last_page < at || last_page == end || last_page + PAGE as u64 > old {
        return Step::Plain(length);
    }
    match usize::try_from(last_page - at) {
        Ok(0) => Step::Page,
        before => Step::Plain(before.unwrap_or(length)),
    }
}
