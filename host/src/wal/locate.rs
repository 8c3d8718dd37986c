//! Finds the file position of an entry.
//!
//! raft-engine has no API for this. So a read is started and aborted at its first seek, which reveals the position to
//! the file system wrapper.

use std::cell::Cell;
use std::io::{self, SeekFrom};
use std::path::Path;

use super::format::file_number;

/// The position of a record. Positions sort in file order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordPosition {
    /// True for an append file, false for a rewrite file.
    appended: bool,
    file: u32,
    position: u64,
}

#[derive(Clone, Copy)]
enum Probe {
    Off,
    Armed,
    Hit(RecordPosition),
}

thread_local! {
    static PROBE: Cell<Probe> = const { Cell::new(Probe::Off) };
}

/// Runs `read` only if it needs no I/O. raft-engine caches the last record that each thread has read.
///
/// # Errors
/// The position that `read` would have to load.
pub(super) fn read_if_cached<T>(read: impl FnOnce() -> T) -> Result<T, RecordPosition> {
    PROBE.set(Probe::Armed);
    let found = read();
    match PROBE.replace(Probe::Off) {
        Probe::Hit(place) => Err(place),
        Probe::Off | Probe::Armed => Ok(found),
    }
}

/// Hook for readers, called before each seek.
///
/// # Errors
/// Always fails inside [`read_if_cached`].
pub(super) fn before_seek(file: &Path, position: SeekFrom) -> io::Result<()> {
    let (Probe::Armed, SeekFrom::Start(position)) = (PROBE.get(), position) else { return Ok(()) };
    let appended = file.extension().is_some_and(|ext| ext == "raftlog");
    PROBE.set(Probe::Hit(RecordPosition { appended, file: file_number(file), position }));
    Err(io::ErrorKind::WouldBlock.into())
}
