//! Sends written bytes on their way to the disk before anybody flushes them.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;

/// Starts writing this range of the file, and waits for nothing but room in the disk's queue (`SYNC_FILE_RANGE_WRITE`,
/// `sync_file_range(2)`). It makes nothing durable, and some file systems ignore it. What goes wrong is told by the file's next flush.
#[allow(unsafe_code, reason = "neither the standard library nor rustix has sync_file_range")]
pub fn start(file: &File, bytes: Range<u64>) {
    // A length of zero would mean "up to the end".
    let (Ok(from), Ok(length @ 1..)) = (bytes.start.try_into(), bytes.end.saturating_sub(bytes.start).try_into())
    else {
        return;
    };
    // SAFETY: the call takes integers only, and the descriptor is open for as long as `file` is borrowed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), from, length, libc::SYNC_FILE_RANGE_WRITE) };
}
