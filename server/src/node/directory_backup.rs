//! A local backup of the observers' newest directory, from which they can rebuild it if they lose theirs (protocol M5).
//!
//! ```text
//! <data_dir>/DIRECTORY   FileHeader 32 · length u64 LE · crc32c u32 LE of what follows · DirectoryState (protobuf)
//! ```
//! A dedicated thread replaces the file atomically, so the event loop never waits for the disk. An unreadable file
//! counts as no backup, and the observers send the directory again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use bytes::Bytes;
use quorate_proto::file_header::{FileHeader, FileKind, FILE_HEADER_LEN};

const FILE: &str = "DIRECTORY";
const PREAMBLE_LEN: usize = FILE_HEADER_LEN + 8 + 4;

/// Loads the backup. Empty if there is none.
pub fn load(dir: &Path) -> Bytes {
    match fs::read(dir.join(FILE)) {
        Ok(bytes) => parse(&bytes).unwrap_or_else(|| {
            tracing::warn!("cannot read the directory backup; the observers will send the directory again");
            Bytes::new()
        }),
        Err(_) => Bytes::new(),
    }
}

/// Writes the backup in the background.
#[derive(Debug)]
pub struct DirectoryBackup {
    jobs: mpsc::Sender<Bytes>,
}

impl DirectoryBackup {
    /// Starts the thread, which ends when this is dropped.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(dir: PathBuf) -> io::Result<Self> {
        let (jobs, work) = mpsc::channel::<Bytes>();
        let run = move || {
            while let Ok(first) = work.recv() {
                // Skip versions that are already superseded.
                let newest = work.try_iter().last().unwrap_or(first);
                if let Err(error) = save(&dir, &newest) {
                    tracing::warn!(%error, "cannot write the directory backup");
                }
            }
        };
        std::thread::Builder::new().name("directory".to_owned()).spawn(run)?;
        Ok(Self { jobs })
    }

    /// Replaces the backup.
    pub fn store(&self, directory: Bytes) {
        // The thread lives as long as this queue.
        let _ = self.jobs.send(directory);
    }
}

fn save(dir: &Path, directory: &[u8]) -> io::Result<()> {
    let (path, temporary) = (dir.join(FILE), dir.join("DIRECTORY.new"));
    // The directory holds password verifiers.
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(&FileHeader::current(FileKind::DirectorySnapshot).encode())?;
    file.write_all(&(directory.len() as u64).to_le_bytes())?;
    file.write_all(&crc32c::crc32c(directory).to_le_bytes())?;
    file.write_all(directory)?;
    file.sync_all()?;
    fs::rename(&temporary, &path)?;
    File::open(dir)?.sync_all()
}

fn parse(bytes: &[u8]) -> Option<Bytes> {
    FileHeader::parse(FileKind::DirectorySnapshot, bytes).ok()?;
    let length = u64::from_le_bytes(bytes.get(FILE_HEADER_LEN..FILE_HEADER_LEN + 8)?.try_into().ok()?);
    let stored = u32::from_le_bytes(bytes.get(PREAMBLE_LEN - 4..PREAMBLE_LEN)?.try_into().ok()?);
    let directory = bytes.get(PREAMBLE_LEN..)?;
    (directory.len() as u64 == length && crc32c::crc32c(directory) == stored).then(|| Bytes::copy_from_slice(directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_backup_loads_and_a_damaged_one_is_ignored() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(load(dir.path()).is_empty());
        save(dir.path(), b"older").expect("saves");
        save(dir.path(), b"the directory").expect("saves");
        assert_eq!(load(dir.path()).as_ref(), b"the directory");
        let path = dir.path().join(FILE);
        let intact = fs::read(&path).expect("the backup exists");
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 0x10;
            fs::write(&path, bytes).expect("writes");
            assert!(load(dir.path()).is_empty(), "byte {at}");
        }
        fs::write(&path, &intact[..intact.len() - 1]).expect("writes");
        assert!(load(dir.path()).is_empty());
    }
}
