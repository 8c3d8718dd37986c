//! Deletes large files without stalling flushes.
//!
//! Unlinking a file frees all its blocks at once. That occupies the file system's journal and, with the `discard` mount
//! option, the device, and every flush on the disk waits meanwhile. This module instead renames the file, which is
//! fast, and a background thread truncates it in small steps.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::fs::statvfs;

/// Extension of a file that awaits deletion.
const EXTENSION: &str = "removed";
/// Bytes freed per step.
const STEP_BYTES: u64 = 1 << 20;
/// Pause between steps, which gives about 50 MB/s.
const PAUSE: Duration = Duration::from_millis(20);
/// Above this many pending files, stop pausing: freeing space matters more than flush latency.
const MAX_THROTTLED_FILES: usize = 16;

/// A file that awaits deletion.
struct PendingFile {
    path: PathBuf,
    /// Whether it has been renamed to its tombstone path.
    renamed: bool,
    /// Whether all readers have closed it. It cannot be reopened after the rename.
    unused: Box<dyn Fn() -> bool + Send>,
}

enum Task {
    Delete(PendingFile),
    /// Replies once every file submitted earlier has been renamed.
    RenameBarrier(Sender<()>),
}

/// Handle of the thread that deletes files.
#[derive(Debug)]
pub struct FileDeleter {
    tasks: Sender<Task>,
    pending: Arc<AtomicUsize>,
}

impl FileDeleter {
    /// Starts the thread, which first deletes the tombstones that an earlier process left in `dir`. After the handle is
    /// dropped, the thread finishes the pending files; a later start handles any that remain.
    ///
    /// # Errors
    /// `dir` cannot be listed, or the thread cannot be spawned.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let place = dir.to_owned();
        Self::start_with_throttle(dir, move |pending| pending <= MAX_THROTTLED_FILES && has_spare_space(&place))
    }

    /// Like [`Self::start`], but pauses between steps only while `throttled(pending_files)` returns true.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with_throttle(dir: &Path, throttled: impl Fn(usize) -> bool + Send + 'static) -> io::Result<Self> {
        let (tasks, inbox) = channel();
        let pending = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&pending);
        thread::Builder::new().name("file-deleter".into()).spawn(move || run(&inbox, &counted, &throttled))?;
        let deleter = Self { tasks, pending };
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                deleter.enqueue(path, true, || true);
            }
        }
        Ok(deleter)
    }

    /// Renames `file` now and deletes it in the background. Its content stays intact until `unused` reports that all
    /// readers have closed it.
    ///
    /// # Errors
    /// The file does not exist, or can be neither renamed nor unlinked.
    pub fn remove(&self, file: &Path, unused: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
        if let Some(renamed) = rename_to_tombstone(file)? {
            self.enqueue(renamed, true, unused);
        }
        Ok(())
    }

    /// Like [`Self::remove`], but also renames in the background, so the caller does no I/O. After a crash the file may
    /// still exist, complete and under its old name. Files are renamed in submission order.
    pub fn remove_in_background(&self, file: &Path, unused: impl Fn() -> bool + Send + 'static) {
        self.enqueue(file.to_owned(), false, unused);
    }

    fn enqueue(&self, path: PathBuf, named: bool, unused: impl Fn() -> bool + Send + 'static) {
        self.pending.fetch_add(1, Ordering::Relaxed);
        // The thread outlives this sender.
        let _ = self.tasks.send(Task::Delete(PendingFile { path, renamed: named, unused: Box::new(unused) }));
    }
}

impl Drop for FileDeleter {
    /// Waits for pending renames, so that whatever opens the directory next cannot pick up a file that is about to be
    /// truncated.
    fn drop(&mut self) {
        let (reply, replied) = channel();
        if self.tasks.send(Task::RenameBarrier(reply)).is_ok() {
            let _ = replied.recv();
        }
    }
}

/// The path that `file` has while it awaits deletion.
#[must_use]
pub fn tombstone_path(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".");
    name.push(EXTENSION);
    PathBuf::from(name)
}

/// Renames a file to its tombstone path. Returns `None` if it had to be unlinked instead.
fn rename_to_tombstone(file: &Path) -> io::Result<Option<PathBuf>> {
    let renamed = tombstone_path(file);
    match fs::rename(file, &renamed) {
        Ok(()) => Ok(Some(renamed)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(error),
        // A rename can fail on a full disk. Freeing the space then matters more than flush latency.
        Err(_) => fs::remove_file(file).map(|()| None),
    }
}

/// Whether free space is at least twice the size of the pending files. Without this check, they could fill a small or
/// very slow disk. Returns true if either cannot be measured.
fn has_spare_space(dir: &Path) -> bool {
    let Ok(entries) = fs::read_dir(dir) else { return true };
    let ours =
        entries.flatten().filter(|entry| Path::new(&entry.file_name()).extension().is_some_and(|e| e == EXTENSION));
    let pending: u64 = ours.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum();
    statvfs(dir).map_or(true, |system| system.f_bavail.saturating_mul(system.f_frsize) >= pending.saturating_mul(2))
}

fn run(inbox: &Receiver<Task>, pending: &AtomicUsize, throttled: &dyn Fn(usize) -> bool) {
    let done = |file: &Path, result: io::Result<()>| {
        // A failure only leaks disk space, and the next start retries.
        if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(file = %file.display(), %error, "cannot delete an obsolete file");
        }
        pending.fetch_sub(1, Ordering::Relaxed);
    };
    let named = |task: Task| {
        let mut file = match task {
            Task::Delete(file) => file,
            Task::RenameBarrier(reply) => {
                let _ = reply.send(());
                return None;
            }
        };
        if !file.renamed {
            match rename_to_tombstone(&file.path) {
                Ok(Some(path)) => (file.path, file.renamed) = (path, true),
                other => {
                    done(&file.path, other.map(drop));
                    return None;
                }
            }
        }
        Some(file)
    };
    let mut files = VecDeque::new();
    while let Some(first) = files.pop_front().map_or_else(|| inbox.recv().ok().map(named), |file| Some(Some(file))) {
        let Some(file) = first else { continue };
        if fs::metadata(&file.path).is_ok_and(|found| found.nlink() > 1) {
            // Another hard link still needs the content, so do not truncate it.
            done(&file.path, fs::remove_file(&file.path));
            continue;
        }
        if !(file.unused)() {
            // A reader may take hours. Delete the other files meanwhile.
            files.push_back(file);
            files.extend(inbox.try_iter().filter_map(named));
            thread::sleep(PAUSE);
            continue;
        }
        let pause = || {
            // Rename newly submitted files without waiting for this one to finish.
            files.extend(inbox.try_iter().filter_map(named));
            if throttled(pending.load(Ordering::Relaxed)) {
                thread::sleep(PAUSE);
            }
        };
        let result = truncate_and_unlink(&file.path, pause);
        done(&file.path, result);
    }
}

/// Truncates the file step by step, calling `pause` after each step, and then unlinks it.
fn truncate_and_unlink(path: &Path, mut pause: impl FnMut()) -> io::Result<()> {
    // Make the rename durable first. Otherwise a crash could restore the old name with truncated content.
    if let Some(dir) = path.parent() {
        File::open(dir)?.sync_all()?;
    }
    let file = OpenOptions::new().write(true).open(path)?;
    let mut length = file.metadata()?.len();
    while length > 0 {
        length = length.saturating_sub(STEP_BYTES);
        file.set_len(length)?;
        pause();
    }
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits until the directory contains exactly these files.
    fn until_only(dir: &Path, names: &[&str]) {
        quorate_testing::until("the deletions", || {
            let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
            let mut left: Vec<_> = entries.collect();
            left.sort();
            (left == names).then_some(()).ok_or(left.join(" "))
        });
    }

    #[test]
    fn a_file_is_renamed_immediately_and_deleted_in_the_background() {
        let dir = tempfile::tempdir().unwrap();
        let deleter = FileDeleter::start(dir.path()).unwrap();
        for name in ["a.log", "b.log", "kept.log"] {
            fs::write(dir.path().join(name), vec![7; 3 << 20]).unwrap();
        }
        for name in ["a.log", "b.log"] {
            deleter.remove(&dir.path().join(name), || true).unwrap();
            assert!(!dir.path().join(name).exists());
        }
        assert_eq!(deleter.remove(&dir.path().join("a.log"), || true).unwrap_err().kind(), io::ErrorKind::NotFound);
        until_only(dir.path(), &["kept.log"]);
        assert_eq!(fs::metadata(dir.path().join("kept.log")).unwrap().len(), 3 << 20);
    }

    #[test]
    fn files_are_renamed_in_order_while_the_first_is_still_open() {
        let dir = tempfile::tempdir().unwrap();
        let deleter = FileDeleter::start(dir.path()).unwrap();
        let (asked, asks) = channel();
        let read = Arc::new(());
        let held = Arc::downgrade(&read);
        for name in ["a.log", "b.log"] {
            fs::write(dir.path().join(name), b"old").unwrap();
            let (asked, held) = (asked.clone(), held.clone());
            let unused = move || {
                let _ = asked.send(name);
                held.strong_count() == 0
            };
            deleter.remove_in_background(&dir.path().join(name), unused);
        }
        assert_eq!(asks.recv().unwrap(), "a.log");
        assert!(!dir.path().join("a.log").exists(), "the first file is renamed");
        until_only(dir.path(), &["a.log.removed", "b.log.removed"]);
        drop(read);
        until_only(dir.path(), &[]);
    }

    #[test]
    fn leftover_tombstones_are_deleted_at_start() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.log.removed"), b"half").unwrap();
        fs::write(dir.path().join("b.log"), b"whole").unwrap();
        let _remover = FileDeleter::start(dir.path()).unwrap();
        until_only(dir.path(), &["b.log"]);
    }

    #[test]
    fn an_open_file_is_not_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let deleter = FileDeleter::start(dir.path()).unwrap();
        let path = dir.path().join("a.log");
        fs::write(&path, vec![7; 3 << 20]).unwrap();
        let reader = Arc::new(File::open(&path).unwrap());
        let held = Arc::downgrade(&reader);
        let (asked, asks) = channel();
        let unused = move || {
            let _ = asked.send(());
            held.strong_count() == 0
        };
        deleter.remove(&path, unused).unwrap();
        // A second call shows that the first answer was respected.
        (0..2).for_each(|_| asks.recv().unwrap());
        let mut content = Vec::new();
        io::Read::read_to_end(&mut &*reader, &mut content).unwrap();
        assert!(content.len() == 3 << 20 && content.iter().all(|&byte| byte == 7));
        drop(reader);
        until_only(dir.path(), &[]);
    }

    #[test]
    fn a_hard_linked_file_is_not_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let deleter = FileDeleter::start(dir.path()).unwrap();
        let (old, new) = (dir.path().join("a.log"), dir.path().join("b.log"));
        fs::write(&old, vec![7; 3 << 20]).unwrap();
        fs::hard_link(&old, &new).unwrap();
        deleter.remove(&old, || true).unwrap();
        until_only(dir.path(), &["b.log"]);
        assert_eq!(fs::read(&new).unwrap(), vec![7; 3 << 20]);
    }

    #[test]
    fn an_open_file_does_not_block_other_deletions() {
        let dir = tempfile::tempdir().unwrap();
        let deleter = FileDeleter::start(dir.path()).unwrap();
        for name in ["a.log", "b.log"] {
            fs::write(dir.path().join(name), b"old").unwrap();
        }
        deleter.remove(&dir.path().join("a.log"), || false).unwrap();
        deleter.remove(&dir.path().join("b.log"), || true).unwrap();
        until_only(dir.path(), &["a.log.removed"]);
    }

    #[test]
    fn throttling_stops_when_pending_files_exceed_half_the_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let waits = File::create(dir.path().join("a.log.removed")).unwrap();
        assert!(has_spare_space(dir.path()), "the pending file is empty");
        let system = statvfs(dir.path()).unwrap();
        let free = system.f_bavail * system.f_frsize;
        // A sparse file: it uses no space, but its length counts as pending.
        waits.set_len(free / 4 * 3).unwrap();
        assert!(!has_spare_space(dir.path()));
        fs::rename(dir.path().join("a.log.removed"), dir.path().join("a.log")).unwrap();
        assert!(has_spare_space(dir.path()), "only pending files count");
    }

    #[test]
    fn a_backlog_of_files_is_deleted_completely() {
        let dir = tempfile::tempdir().unwrap();
        let deleter = FileDeleter::start(dir.path()).unwrap();
        for n in 0..3 * MAX_THROTTLED_FILES {
            let path = dir.path().join(format!("{n}"));
            fs::write(&path, vec![7; 2 << 20]).unwrap();
            deleter.remove(&path, || true).unwrap();
        }
        until_only(dir.path(), &[]);
    }
}
