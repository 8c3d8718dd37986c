//! The header of every storage file, and durable directory operations.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use quorate_host::space::is_out_of_descriptors;
use quorate_proto::file_header::{BadFileHeader, FileHeader, FileKind, FILE_HEADER_LEN};
use rustix::fs::{flock, FlockOperation};

use super::error::StorageError;

/// Length of the header.
pub(super) const HEADER_LEN: usize = FILE_HEADER_LEN;

/// Position of a segment's first entry: the file's own header comes first.
pub(super) const FIRST_ENTRY: u64 = HEADER_LEN as u64;

/// The header of a new file.
pub(super) fn header(kind: FileKind) -> [u8; HEADER_LEN] {
    FileHeader::current(kind).encode()
}

/// Refuses a file of another kind, a newer version, or with features that this software does not know.
pub(super) fn check_header(file: &File, path: &Path, kind: FileKind) -> Result<(), StorageError> {
    let mut bytes = [0; HEADER_LEN];
    file.read_exact_at(&mut bytes, 0).map_err(StorageError::unreadable(path, 0))?;
    match FileHeader::parse(kind, &bytes) {
        Ok(_) => Ok(()),
        Err(newer @ (BadFileHeader::Newer { .. } | BadFileHeader::Features { .. })) => {
            Err(StorageError::NewerFormat { path: path.to_owned(), what: newer.to_string() })
        }
        Err(wrong) => Err(StorageError::corrupt(path, 0, wrong.to_string())),
    }
}

/// Opens a file with a shared lock. While it is open, its content survives deletion ([`super::trash`]).
pub(super) fn open_shared(path: &Path) -> std::io::Result<File> {
    let file = File::open(path)?;
    // The file was deleted just after it was opened.
    flock(&file, FlockOperation::NonBlockingLockShared).map_err(|_| std::io::ErrorKind::NotFound)?;
    Ok(file)
}

/// The delay and the number of retries while the process is out of file descriptors.
const FILES_RETRY: (Duration, u32) = (Duration::from_millis(50), 600);

/// Flushes a directory. Running out of file descriptors is not a disk failure, so it is retried.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StorageError> {
    let mut tries = 0;
    let opened = loop {
        match File::open(dir) {
            Err(error) if is_out_of_descriptors(&error) && tries < FILES_RETRY.1 => {
                tries += 1;
                std::thread::sleep(FILES_RETRY.0);
            }
            opened => break opened,
        }
    };
    opened.and_then(|d| d.sync_all()).map_err(StorageError::io("cannot flush directory", dir))
}

/// Makes a directory and its name in the parent durable.
pub(super) fn create_dir(dir: &Path) -> Result<(), StorageError> {
    std::fs::create_dir_all(dir).map_err(StorageError::io("cannot create", dir))?;
    if let Some(parent) = dir.parent() {
        sync_dir(parent)?;
    }
    Ok(())
}
