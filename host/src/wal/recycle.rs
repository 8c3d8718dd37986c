//! Recycling of log files: their names, which ones are safe to reuse, and how they are overwritten.
//!
//! ```text
//!  7.raftlog ── purge ──▶ 7.raftlog.spare ── reuse ──▶ 31.raftlog
//!                                └── open or close ──▶ 3.raftlog.reserved ──┘
//! ```
//!
//! raft-engine keeps a purged file under its name until it is reused. Recovery after a crash would read it, and damage
//! in it would make the whole log unusable. So it is renamed at the point where a log without recycling would delete
//! it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use super::format::file_number;
use super::verify::{log_files, signature, Signature};

/// Extension appended to a purged file. raft-engine ignores such files.
const SPARE: &str = "spare";
/// Extension of the files that raft-engine picks up for reuse at open. Their numbers must be consecutive.
const RESERVED: &str = "reserved";
/// Name of an empty marker file. It means that stale records may follow the end of the newest file.
const MARKER: &str = "RECYCLED";
/// Size of a page and of a file system block, in bytes.
pub(super) const PAGE: usize = 4096;

/// The name of a log file after it has been purged.
pub(super) fn spare_name(file: &Path) -> PathBuf {
    file.with_extension(format!("raftlog.{SPARE}"))
}

fn with_extension(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|found| found == extension));
    files.sort();
    Ok(files)
}

/// Whether the last process that wrote the log recycled files. Reserved files count too, because they are created
/// before the marker.
pub(super) fn was_recycled(dir: &Path) -> io::Result<bool> {
    Ok(dir.join(MARKER).try_exists()? || !with_extension(dir, RESERVED)?.is_empty())
}

/// Creates or removes the marker. Check the tail before calling this, and flush the directory afterwards.
pub(super) fn set_marker(dir: &Path, recycles: bool) -> io::Result<()> {
    let marker = dir.join(MARKER);
    match (recycles, marker.try_exists()?) {
        (true, false) => File::create(marker).map(drop),
        (false, true) => fs::remove_file(marker),
        _ => Ok(()),
    }
}

/// Renames reusable files so that raft-engine picks them up, and deletes the others. Call it before opening the engine.
///
/// Only the file number distinguishes current records from stale ones. A file left over from another log (set aside,
/// deleted or rolled back) could get its old number again, and its records would be recovered as part of this log.
pub(super) fn reserve(dir: &Path) -> io::Result<()> {
    let newest = log_files(dir)?.last().map_or(0, |file| file_number(file));
    let (mut next, mut changed) = (1, false);
    // Handle reserved files first. Their numbers only decrease, so no rename overwrites a file.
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
            // A rename can fail on a full disk.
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

/// How many of the `wanted` bytes to prefill. At least `wanted` bytes stay free, so that a small disk is not filled
/// with zeros.
pub(super) fn prefill_bytes(dir: &Path, wanted: u64) -> io::Result<u64> {
    let system = statvfs(dir)?;
    let mut available = system.f_bavail.saturating_mul(system.f_frsize);
    for file in with_extension(dir, RESERVED)? {
        available = available.saturating_add(fs::metadata(file)?.len());
    }
    Ok(available.saturating_sub(wanted).min(wanted))
}

/// The next step of a write over existing content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteStep {
    /// Write this many bytes unchanged.
    Plain(usize),
    /// Write all bytes, padded with zeros to the end of the page.
    Page,
}

/// Plans the next step of writing `length` bytes at `at`, in a file that had `old_len` bytes when it was reused.
///
/// To write part of a page, the kernel first reads it, and that read queues behind all other disk reads. Padding to a
/// full page avoids the read.
pub(super) fn plan_write(at: u64, length: usize, old_len: u64) -> WriteStep {
    let end = at + length as u64;
    let last_page = end - end % PAGE as u64;
    // Never pad the file header: until it is flushed, a power loss may restore the old name, and the old records must
    // then be intact. Never grow the file by padding either, because raft-engine truncates only what it has written.
    if at == 0 || last_page < at || last_page == end || last_page + PAGE as u64 > old_len {
        return WriteStep::Plain(length);
    }
    match usize::try_from(last_page - at) {
        Ok(0) => WriteStep::Page,
        before => WriteStep::Plain(before.unwrap_or(length)),
    }
}
