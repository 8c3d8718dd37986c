//! Starts write-back of dirty pages early, so that a later flush has less to do.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;

/// Starts write-back of a byte range (`SYNC_FILE_RANGE_WRITE`, `sync_file_range(2)`). It blocks only if the disk's
/// queue is full. It makes nothing durable, and some file systems ignore it. The next flush reports any error.
#[allow(unsafe_code, reason = "neither the standard library nor rustix has sync_file_range")]
pub fn start(file: &File, bytes: Range<u64>) {
    // A length of zero would mean "to the end of the file".
    let (Ok(from), Ok(length @ 1..)) = (bytes.start.try_into(), bytes.end.saturating_sub(bytes.start).try_into())
    else {
        return;
    };
    // SAFETY: the call takes integers only, and the descriptor is open for as long as `file` is borrowed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), from, length, libc::SYNC_FILE_RANGE_WRITE) };
}
