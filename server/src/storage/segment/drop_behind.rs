//! Drop-behind: pages that a reader has fetched from disk are evicted from the page cache once it has passed them.
//!
//! A backlog of any length then passes through a few MiB of the page cache and evicts nothing that others need. The
//! kernel also reuses warm memory, which in a virtual machine costs a third as much as untouched memory.
//!
//! ```text
//!   segment  │ found in memory: stays │ given back │ fetched ──── │ not read yet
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

/// Pages go back so many bytes at a time, from one multiple of it to another: the system keeps them in pieces of up to
/// 2 MiB, and
/// drops none that reaches beyond the range that it is told.
const DROP_STEP: u64 = 4 << 20;

/// A segment's file, as one reader reads it.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    path: PathBuf,
    cold: ColdRange,
    /// Open since pages went back, which holds for one reader of a segment. Through one descriptor the system reads
    /// ahead in ever
    /// larger pieces of memory, which are cheaper to fill and to drop. All others open the file for each block: readers
    /// are not bounded.
    open_file: OnceLock<File>,
}

impl SegmentFile {
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), cold: ColdRange::default(), open_file: OnceLock::new() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// What `read` makes of the file, which it reads at `position`. An error: it cannot be opened.
    pub fn read<T>(&self, position: u64, read: impl FnOnce(&File) -> T) -> io::Result<T> {
        if let Some(file) = self.open_file.get() {
            return Ok(read(file));
        }
        let file = File::open(&self.path)?;
        // `RWF_NOWAIT` does not tell: it begins to read ahead, and a fast disk is done before it looks.
        let before = disk_read_bytes();
        let result = read(&file);
        if disk_read_bytes() > before {
            self.cold.record_miss(position);
        }
        Ok(result)
    }

    /// All before `position` is read; `last`: nothing follows it. What was fetched of it goes back, unless others want
    /// it.
    pub fn drop_behind(&self, position: u64, last: bool, wanted: impl FnOnce() -> bool) {
        let Some(pages) = self.cold.advance(position, last).filter(|_| !wanted()) else { return };
        let opened = || File::open(&self.path).ok().map(|file| self.open_file.get_or_init(|| file));
        if let Some(file) = self.open_file.get().or_else(opened) {
            // Advice: whatever becomes of it, the same bytes are read.
            let _ = fadvise(file, pages.start, NonZeroU64::new(pages.end - pages.start), Advice::DontNeed);
        }
    }
}

/// What one reader had fetched of one segment.
#[derive(Debug)]
struct ColdRange {
    /// Where that begins which is not given back yet; beyond any segment while all was found in memory.
    from: AtomicU64,
}

impl Default for ColdRange {
    fn default() -> Self {
        Self { from: AtomicU64::new(u64::MAX) }
    }
}

impl ColdRange {
    /// What lies here was not in memory. What follows counts as fetched, too: the system reads ahead by itself.
    fn record_miss(&self, position: u64) {
        self.from.fetch_min(position - position % DROP_STEP, Ordering::Relaxed);
    }

    /// All before `position` is read; `last`: nothing follows it. What may go back now, which is said once.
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
    fn what_was_fetched_goes_back_once_and_what_was_there_before_stays() {
        let fetched = ColdRange::default();
        assert_eq!(fetched.advance(2 * DROP_STEP + 5, false), None);
        fetched.record_miss(2 * DROP_STEP + 5);
        assert_eq!(fetched.advance(3 * DROP_STEP - 1, false), None);
        assert_eq!(fetched.advance(4 * DROP_STEP + 1, false), Some(2 * DROP_STEP..4 * DROP_STEP));
        assert_eq!(fetched.advance(4 * DROP_STEP + 2, false), None);
        assert_eq!(fetched.advance(4 * DROP_STEP + 3, true), Some(4 * DROP_STEP..5 * DROP_STEP));
    }
}
