//! Finds the file position of an entry.
//!
//! raft-engine has no API for this. So a read is started and aborted at its first seek, which reveals the position to
//! the file system wrapper.

use std::cell::Cell;
use std::io::{self, SeekFrom};
use std::path::Path;

use super::format::number_of;

/// The position of a record. Positions sort in file order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// True for an append file, false for a rewrite file.
    appended: bool,
    file: u32,
    position: u64,
}

#[derive(Clone, Copy)]
enum Asking {
    No,
    Yes,
    Told(Place),
}

thread_local! {
    static ASKING: Cell<Asking> = const { Cell::new(Asking::No) };
}

/// Runs `read` only if it needs no I/O. raft-engine caches the last record that each thread has read.
///
/// # Errors
/// The position that `read` would have to load.
pub(super) fn at_hand<T>(read: impl FnOnce() -> T) -> Result<T, Place> {
    ASKING.set(Asking::Yes);
    let found = read();
    match ASKING.replace(Asking::No) {
        Asking::Told(place) => Err(place),
        Asking::No | Asking::Yes => Ok(found),
    }
}

/// Hook for readers, called before each seek.
///
/// # Errors
/// Always fails inside [`read_if_cached`].
pub(super) fn before_seek(file: &Path, position: SeekFrom) -> io::Result<()> {
    let (Asking::Yes, SeekFrom::Start(position)) = (ASKING.get(), position) else { return Ok(()) };
    let appended = file.extension().is_some_and(|ext| ext == "raftlog");
    ASKING.set(Asking::Told(Place { appended, file: number_of(file), position }));
    Err(io::ErrorKind::WouldBlock.into())
}
