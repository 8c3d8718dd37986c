//! Drop-behind: pages that a reader has fetched from disk are evicted from the page cache once it has passed them.
//!
//! A backlog of any length then passes through a few MiB of the page cache and evicts nothing that others need. The
//! kernel also reuses warm memory, which in a virtual machine costs a third as much as untouched memory.
//!
//! ```text
//!   segment  │ already cached: stays  │ evicted    │ fetched ──── │ not read yet
//!                                     └ first miss              └ the reader's last block
//! ```

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::OnceLock;

use quorate_host::thread_io::disk_read_bytes;
use rustix::fs::{fadvise, Advice};

/// Pages are evicted in aligned ranges of this many bytes. The kernel caches files in folios of up to 2 MiB, and keeps
/// any folio that extends beyond the given range.
const DROP_STEP: u64 = 4 << 20;

/// A segment's file, as one reader reads it.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    path: PathBuf,
    cold: ColdRange,
    /// Kept open after the first eviction, which happens only for a segment's sole reader. With one descriptor, the
    /// kernel reads ahead in growing folios, which are cheaper to fill and to evict. All other readers open the file
    /// for each block, because their number is unbounded.
    open_file: OnceLock<File>,
}

impl SegmentFile {
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), cold: ColdRange::default(), open_file: OnceLock::new() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Calls `read` with the file, and records whether the read at `position` went to the disk. Fails if the file
    /// cannot be opened.
    pub fn read<T>(&self, position: u64, read: impl FnOnce(&File) -> T) -> io::Result<T> {
        if let Some(file) = self.open_file.get() {
            return Ok(read(file));
        }
        let file = File::open(&self.path)?;
        // `RWF_NOWAIT` cannot detect a miss: it starts read-ahead, and a fast disk finishes before the kernel checks.
        let before = disk_read_bytes();
        let result = read(&file);
        if disk_read_bytes() > before {
            self.cold.record_miss(position);
        }
        Ok(result)
    }

    /// Evicts the pages before `position` that this reader fetched from disk, unless `wanted` says that others need
    /// them. `last` means that `position` is the end of the segment.
    pub fn drop_behind(&self, position: u64, last: bool, wanted: impl FnOnce() -> bool) {
        let Some(pages) = self.cold.advance(position, last).filter(|_| !wanted()) else { return };
        let opened = || File::open(&self.path).ok().map(|file| self.open_file.get_or_init(|| file));
        if let Some(file) = self.open_file.get().or_else(opened) {
            // This is only advice, so a failure does not affect correctness.
            let _ = fadvise(file, pages.start, NonZeroU64::new(pages.end - pages.start), Advice::DontNeed);
        }
    }
}

/// The part of a segment that one reader has fetched from disk.
#[derive(Debug)]
struct ColdRange {
    /// The start of the range that is still to be evicted. `u64::MAX` until the first miss.
    from: AtomicU64,
}

impl Default for ColdRange {
    fn default() -> Self {
        Self { from: AtomicU64::new(u64::MAX) }
    }
}

impl ColdRange {
    /// Records a page cache miss. Everything after it counts as fetched too, because the kernel reads ahead.
    fn record_miss(&self, position: u64) {
        self.from.fetch_min(position - position % DROP_STEP, Ordering::Relaxed);
    }

    /// Returns the range that may be evicted after reading up to `position`. Each range is returned only once.
    fn advance(&self, position: u64, last: bool) -> Option<Range<u64>> {
        let to = if last { position.next_multiple_of(DROP_STEP) } else { position - position % DROP_STEP };
        let from = self.from.fetch_max(to, Ordering::Relaxed);
        (from < to).then_some(from..to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetched_pages_are_evicted_once_and_already_cached_pages_stay() {
        let fetched = ColdRange::default();
        assert_eq!(fetched.advance(2 * DROP_STEP + 5, false), None);
        fetched.record_miss(2 * DROP_STEP + 5);
        assert_eq!(fetched.advance(3 * DROP_STEP - 1, false), None);
        assert_eq!(fetched.advance(4 * DROP_STEP + 1, false), Some(2 * DROP_STEP..4 * DROP_STEP));
        assert_eq!(fetched.advance(4 * DROP_STEP + 2, false), None);
        assert_eq!(fetched.advance(4 * DROP_STEP + 3, true), Some(4 * DROP_STEP..5 * DROP_STEP));
    }
}
