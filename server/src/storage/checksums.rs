//! Reads one file back and verifies every checksum, optionally at a limited rate.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use quorate_host::space::is_out_of_descriptors;
use quorate_proto::file_header::FileKind;
use rustix::fs::{fadvise, Advice};

use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::keys::runs;
use crate::storage::segment::frame::{self, HEADER_LEN};

/// Sleep after this many bytes, so that the rate stays even.
const SLEEP_EVERY_BYTES: u64 = 1 << 20;

/// Limits a reading thread's rate by sleeping.
pub(crate) struct ReadPacer {
    bytes_per_second: u64,
    unslept_bytes: u64,
}

impl ReadPacer {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), unslept_bytes: 0 }
    }

    /// Like [`Self::on_read`], and also counts the bytes in the scrub's metric.
    pub(crate) fn on_scrubbed(&mut self, bytes: u64) {
        metrics::counter!("quorate_scrub_bytes_total").increment(bytes);
        self.on_read(bytes);
    }

    /// Accounts for `bytes`, and sleeps if necessary.
    pub(crate) fn on_read(&mut self, bytes: u64) {
        self.unslept_bytes += bytes;
        if self.unslept_bytes >= SLEEP_EVERY_BYTES.min(self.bytes_per_second) {
            let nanos = u128::from(self.unslept_bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
            std::thread::sleep(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)));
            self.unslept_bytes = 0;
        }
    }
}

/// Evicts the file from the page cache, so that the next read tests the disk. Best effort.
pub(crate) fn drop_page_cache(path: &Path) {
    if let Ok(opened) = file::open_shared(path) {
        let _ = fadvise(&opened, 0, None, Advice::DontNeed);
    }
}

/// Verifies the first `length` bytes of a segment or key run. A missing file is not an error: it has been replaced.
///
/// # Errors
/// [`StorageError::Corrupt`], with the position of the damage.
pub(crate) fn verify(path: &Path, length: u64, on_read: &mut dyn FnMut(u64)) -> Result<(), StorageError> {
    let opened = match file::open_shared(path) {
        Ok(opened) => opened,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        // The next pass will check the file.
        Err(error) if is_out_of_descriptors(&error) => return Ok(()),
        Err(error) => return Err(StorageError::unreadable(path, 0)(error)),
    };
    if path.extension().is_some_and(|ext| ext == "keys") {
        file::check_header(&opened, path, FileKind::KeyRun)?;
        return verify_run(&opened, path, length, on_read);
    }
    file::check_header(&opened, path, FileKind::Segment)?;
    verify_segment(&opened, path, length, on_read)
}

fn verify_segment(opened: &File, path: &Path, length: u64, on_read: &mut dyn FnMut(u64)) -> Result<(), StorageError> {
    let mut position = file::HEADER_LEN as u64;
    let (mut head, mut body) = ([0; HEADER_LEN], Vec::new());
    while position < length {
        let corrupt = |what| StorageError::corrupt(path, position, what);
        opened.read_exact_at(&mut head, position).map_err(StorageError::unreadable(path, position))?;
        let header = frame::decode_header(&head).map_err(corrupt)?;
        let next = position + HEADER_LEN as u64 + u64::from(header.body);
        if next > length {
            return Err(corrupt("an entry runs past the end"));
        }
        body.resize(header.body as usize, 0);
        opened
            .read_exact_at(&mut body, position + HEADER_LEN as u64)
            .map_err(StorageError::unreadable(path, position))?;
        frame::decode_table(&header, &body).map_err(corrupt)?;
        on_read(next - position);
        position = next;
    }
    Ok(())
}

fn verify_run(opened: &File, path: &Path, length: u64, on_read: &mut dyn FnMut(u64)) -> Result<(), StorageError> {
    let found = opened.metadata().map_err(StorageError::unreadable(path, 0))?.len();
    if found < length {
        let what = format!("{length} bytes were flushed, but the file has {found}");
        return Err(StorageError::corrupt(path, found, what));
    }
    // Key run files are closed at 8 MiB, so one fits in memory.
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX).saturating_sub(file::HEADER_LEN)];
    opened.read_exact_at(&mut bytes, file::HEADER_LEN as u64).map_err(StorageError::unreadable(path, 0))?;
    on_read(length);
    runs::frames(path, bytes.into(), &mut Vec::new())
}
