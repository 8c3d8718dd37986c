//! A counter of flushes, stored outside the log to detect that the log has lost flushed writes (protocol B2).
//!
//! ```text
//!  each group commit   stores its sequence number in the log, as a key of group 0
//!  after its flush     the number is written to the counter file, before the flush is reported
//!  at the next start   a lower number in the log than in the file means that flushed writes are missing
//! ```
//!
//! The file is not flushed. It survives a process kill, and after a power loss it can only be too low. So it never
//! raises a false alarm, and misses a loss only if its own update was lost too.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// `count u64 BE | crc32c u32 BE`.
const LENGTH: usize = 12;

/// The counter file. It does nothing if no path is configured.
#[derive(Debug)]
pub(super) struct FlushCounter {
    file: Option<File>,
}

impl FlushCounter {
    /// Opens or creates the file. Also returns its count, or `None` if it is new or invalid.
    pub(super) fn open(path: Option<&Path>) -> io::Result<(Self, Option<u64>)> {
        let Some(path) = path else { return Ok((Self { file: None }, None)) };
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut found = [0; LENGTH];
        let count = match file.read_exact_at(&mut found, 0) {
            Ok(()) => decode(&found),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => return Err(error),
        };
        Ok((Self { file: Some(file) }, count))
    }

    /// Reads the count without modifying the file. Returns `None` if it is missing or invalid.
    pub(super) fn read(path: &Path) -> Option<u64> {
        decode(std::fs::read(path).ok()?.first_chunk()?)
    }

    /// Records that flush number `count` has completed.
    pub(super) fn set(&self, count: u64) -> io::Result<()> {
        match &self.file {
            Some(file) => file.write_all_at(&encode(count), 0),
            None => Ok(()),
        }
    }
}

fn encode(count: u64) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[..8].copy_from_slice(&count.to_be_bytes());
    let sum = crc32c::crc32c(&bytes[..8]);
    bytes[8..].copy_from_slice(&sum.to_be_bytes());
    bytes
}

fn decode(bytes: &[u8; LENGTH]) -> Option<u64> {
    let (count, sum) = bytes.split_at(8);
    let sum = u32::from_be_bytes(sum.try_into().expect("the checksum has 4 bytes"));
    (crc32c::crc32c(count) == sum).then(|| u64::from_be_bytes(count.try_into().expect("the count has 8 bytes")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_survives_reopening_and_a_corrupt_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("FLUSHES");
        let (counter, found) = FlushCounter::open(Some(&path)).unwrap();
        assert_eq!(found, None);
        counter.set(7).unwrap();
        counter.set(300).unwrap();
        assert_eq!(FlushCounter::open(Some(&path)).unwrap().1, Some(300));
        std::fs::write(&path, b"garbage garbage").unwrap();
        assert_eq!(FlushCounter::open(Some(&path)).unwrap().1, None);
    }

    #[test]
    fn without_a_path_the_counter_is_disabled() {
        let (counter, found) = FlushCounter::open(None).unwrap();
        counter.set(3).unwrap();
        assert_eq!(found, None);
    }
}
