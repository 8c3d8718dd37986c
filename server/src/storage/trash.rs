//! Deletes files gradually. Their names disappear at once and their content in small steps, because a file system that
//! frees much at once delays every flush.
//!
//! ```text
//!  partitions/removed/<number>             a segment or key run below the low watermark, or a whole partition
//!                     <number>.removed     a file that is being deleted
//! ```
//! The next process finishes what this one leaves. While disk space is low, there are no pauses.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_host::file_deleter::{tombstone_path, FileDeleter};
use quorate_proto::control::DiskSpace;
use rustix::fs::{flock, FlockOperation};

use super::error::StorageError;
use super::file;

const DIR: &str = "removed";
/// Deletion runs without pauses while more files than this are queued, so that retention keeps up with publishing.
const MAX_THROTTLED_BACKLOG: usize = 64;

/// Clones share one folder and one deleting thread.
#[derive(Clone, Debug)]
pub(super) struct Trash {
    dir: PathBuf,
    remover: Arc<FileDeleter>,
    next: Arc<AtomicU64>,
}

impl Trash {
    /// Opens the trash in `partitions`, and resumes deleting its content. `space_level` is the shared disk space level.
    pub fn open(partitions: &Path, space_level: Arc<AtomicU32>) -> Result<Self, StorageError> {
        let dir = partitions.join(DIR);
        file::create_dir(&dir)?;
        let leftovers: Vec<PathBuf> = list(&dir).map_err(StorageError::io("cannot list", &dir))?;
        let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse::<u64>().ok();
        let next = leftovers.iter().filter_map(number).max().map_or(0, |newest| newest + 1);
        let throttled = move |waiting| {
            waiting <= MAX_THROTTLED_BACKLOG
                && DiskSpace::from_number(space_level.load(Ordering::Relaxed)) == DiskSpace::Sufficient
        };
        let remover =
            FileDeleter::start_with_throttle(&dir, throttled).map_err(StorageError::io("cannot empty", &dir))?;
        let mut trash = Self { dir, remover: Arc::new(remover), next: Arc::new(next.into()) };
        leftovers.into_iter().filter(|path| path.extension().is_none()).for_each(|path| trash.delete(path));
        Ok(trash)
    }

    /// Deletes files and folders that share one parent. Their names are durably gone when this returns. Missing paths
    /// are ignored.
    pub fn purge(&mut self, paths: &[PathBuf]) -> Result<(), StorageError> {
        let moved: Vec<PathBuf> = paths.iter().filter_map(|path| self.move_in(path)).collect();
        if let Some(parent) = paths.first().and_then(|path| path.parent()) {
            // Flush the renames first, so that a crash cannot bring back a partly deleted file.
            file::sync_dir(parent)?;
        }
        moved.into_iter().for_each(|path| self.delete(path));
        Ok(())
    }

    fn move_in(&mut self, path: &Path) -> Option<PathBuf> {
        let target = self.dir.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        match fs::rename(path, &target) {
            Ok(()) => Some(target),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            // A rename can fail on a full disk. Freeing space then matters more than flush latency, so delete at once.
            Err(_) => {
                let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
                removed.unwrap_or_else(|error| log_failure(path, &error));
                None
            }
        }
    }

    fn delete(&mut self, path: PathBuf) {
        if !path.is_dir() {
            let unused = unused(&path);
            self.remover.remove(&path, unused).unwrap_or_else(|error| log_failure(&path, &error));
            return;
        }
        for inner in list(&path).unwrap_or_default() {
            if let Some(inner) = self.move_in(&inner) {
                self.delete(inner);
            }
        }
        fs::remove_dir(&path).unwrap_or_else(|error| log_failure(&path, &error));
    }
}

/// Returns a check for whether no reader holds the file. It opens the file only on first use, because thousands may be
/// queued.
fn unused(path: &Path) -> impl Fn() -> bool + Send + 'static {
    let (path, own) = (tombstone_path(path), OnceLock::new());
    move || {
        let own = own.get_or_init(|| File::open(&path).ok());
        own.as_ref().is_none_or(|file| flock(file, FlockOperation::NonBlockingLockExclusive).is_ok())
    }
}

fn list(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

/// A failure only wastes disk space until the next start.
fn log_failure(path: &Path, error: &std::io::Error) {
    tracing::warn!(path = %path.display(), %error, "cannot delete an obsolete file");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn until_empty(dir: &Path) {
        quorate_testing::until("an empty trash", || list(&dir.join(DIR)).unwrap().is_empty());
    }

    #[test]
    fn names_disappear_at_once_and_the_content_is_deleted_later() {
        let dir = tempfile::tempdir().unwrap();
        let mut trash = Trash::open(dir.path(), Arc::default()).unwrap();
        let group = dir.path().join("7");
        fs::create_dir_all(group.join("0")).unwrap();
        fs::write(group.join("0/a.segment"), vec![7; 2 << 20]).unwrap();
        fs::write(dir.path().join("b.segment"), b"b").unwrap();
        trash.purge(&[group.clone(), dir.path().join("b.segment"), dir.path().join("never there")]).unwrap();
        assert!(!group.exists() && !dir.path().join("b.segment").exists());
        until_empty(dir.path());
    }

    #[test]
    fn an_open_file_keeps_its_content_but_admits_no_new_readers() {
        let dir = tempfile::tempdir().unwrap();
        let mut trash = Trash::open(dir.path(), Arc::default()).unwrap();
        let path = dir.path().join("a.segment");
        fs::write(&path, vec![7; 1 << 20]).unwrap();
        let reader = file::open_shared(&path).unwrap();
        let late = File::open(&path).unwrap();
        trash.purge(std::slice::from_ref(&path)).unwrap();
        assert_eq!(file::open_shared(&path).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(reader.metadata().unwrap().len(), 1 << 20);
        drop(reader);
        until_empty(dir.path());
        assert!(flock(&late, FlockOperation::NonBlockingLockShared).is_ok(), "the lock is released after the deletion");
        assert_eq!(late.metadata().unwrap().len(), 0);
    }

    #[test]
    fn leftovers_of_an_earlier_process_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join(DIR).join("4/0")).unwrap();
        fs::write(dir.path().join(DIR).join("4/0/a.segment"), b"whole").unwrap();
        fs::write(dir.path().join(DIR).join("9.removed"), b"half").unwrap();
        let trash = Trash::open(dir.path(), Arc::default()).unwrap();
        assert!(trash.next.load(Ordering::Relaxed) > 9);
        until_empty(dir.path());
    }
}
