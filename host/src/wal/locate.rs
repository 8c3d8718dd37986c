//! Where raft-engine would read an entry.
//!
//! It tells nobody, but it tells its file system: a read is begun, and refused at its first seek, which names the place.

use std::cell::Cell;
use std::io::{self, SeekFrom};
use std::path::Path;

use super::format::number_of;

/// A record of the log. They are ordered as they lie in the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// Not among the copies out of old files.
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

/// What `read` yields if it needs no file: raft-engine keeps the record that this thread read last.
///
/// # Errors
/// The place that it needs.
pub(super) fn at_hand<T>(read: impl FnOnce() -> T) -> Result<T, Place> {
    ASKING.set(Asking::Yes);
    let found = read();
    match ASKING.replace(Asking::No) {
        Asking::Told(place) => Err(place),
        Asking::No | Asking::Yes => Ok(found),
    }
}

/// A reader is about to go there.
///
/// # Errors
/// Within [`at_hand`].
pub(super) fn before_seek(file: &Path, position: SeekFrom) -> io::Result<()> {
    let (Asking::Yes, SeekFrom::Start(position)) = (ASKING.get(), position) else { return Ok(()) };
    let appended = file.extension().is_some_and(|ext| ext == "raftlog");
    ASKING.set(Asking::Told(Place { appended, file: number_of(file), position }));
    Err(io::ErrorKind::WouldBlock.into())
}
