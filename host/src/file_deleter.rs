//! Deletes large files without making anybody wait.
//!
//! A file system frees all blocks of a deleted file at once: its journal, and the device where it is told of every freed
//! block (mount option `discard`), are busy with them, and every flush on that disk waits meanwhile. So a file is renamed
//! here, which is quick, and a thread takes it down step by step.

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

/// Extension of a file that waits for its end.
const EXTENSION: &str = "removed";
/// Freed at once.
const STEP: u64 = 1 << 20;
/// From one step to the next: 50 MB a second.
const PAUSE: Duration = Duration::from_millis(20);
/// With more files than these waiting, room counts more than quiet: no pauses.
const PATIENCE: usize = 16;

/// A file that nobody needs any more.
struct Leftover {
    path: PathBuf,
    /// It has its last name.
    named: bool,
    /// Nobody reads it any more. Nobody opens it again: its name is gone.
    unused: Box<dyn Fn() -> bool + Send>,
}

enum Task {
    TakeDown(Leftover),
    /// To be answered once every file that was given before has its last name.
    AllNamed(Sender<()>),
}

/// The files that wait for their end, and the thread.
#[derive(Debug)]
pub struct Remover {
    tasks: Sender<Task>,
    waiting: Arc<AtomicUsize>,
}

impl Remover {
    /// Starts the thread. What an earlier process left half removed in `dir` is taken down first. It ends some time after
    /// the remover is dropped; what is left by then, the next one finds.
    ///
    /// # Errors
    /// `dir` cannot be listed, or there is no thread.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let place = dir.to_owned();
        Self::start_while(dir, move |waiting| waiting <= PATIENCE && has_room(&place))
    }

    /// The same; there are pauses while `patient` says so, which is told how many files wait.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_while(dir: &Path, patient: impl Fn(usize) -> bool + Send + 'static) -> io::Result<Self> {
        let (tasks, inbox) = channel();
        let waiting = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&waiting);
        thread::Builder::new().name("remover".into()).spawn(move || run(&inbox, &counted, &patient))?;
        let remover = Self { tasks, waiting };
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                remover.hand_over(path, true, || true);
            }
        }
        Ok(remover)
    }

    /// The file is gone under its name when this returns; its space comes back soon after `unused` says so of those who
    /// have it open: until then its content stays.
    ///
    /// # Errors
    /// It is not there, or can neither be renamed nor deleted.
    pub fn remove(&self, file: &Path, unused: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
        if let Some(renamed) = rename_last(file)? {
            self.hand_over(renamed, true, unused);
        }
        Ok(())
    }

    /// The same without touching the disk here. The file keeps its name for a moment; after a crash it may still be there, with
    /// all its content. Files go in the order in which they are given.
    pub fn remove_soon(&self, file: &Path, unused: impl Fn() -> bool + Send + 'static) {
        self.hand_over(file.to_owned(), false, unused);
    }

    fn hand_over(&self, path: PathBuf, named: bool, unused: impl Fn() -> bool + Send + 'static) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        // The thread ends only after this sender.
        let _ = self.tasks.send(Task::TakeDown(Leftover { path, named, unused: Box::new(unused) }));
    }
}

impl Drop for Remover {
    /// Whoever opens the folder next in this process must not find a file that is then taken down under him.
    fn drop(&mut self) {
        let (tell, told) = channel();
        if self.tasks.send(Task::AllNamed(tell)).is_ok() {
            let _ = told.recv();
        }
    }
}

/// The name under which a file is taken down.
#[must_use]
pub fn last_name(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".");
    name.push(EXTENSION);
    PathBuf::from(name)
}

/// Gives a file its last name. `None`: it is gone already.
fn rename_last(file: &Path) -> io::Result<Option<PathBuf>> {
    let renamed = last_name(file);
    match fs::rename(file, &renamed) {
        Ok(()) => Ok(Some(renamed)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(error),
        // A full disk may have no room for a name: then room counts more than quiet.
        Err(_) => fs::remove_file(file).map(|()| None),
    }
}

/// There is more free than waits to be freed: twice as much. On a small disk, or on one so slow that every step waits, what
/// waits would else fill it. What cannot be asked is no reason to hurry.
fn has_room(dir: &Path) -> bool {
    let Ok(entries) = fs::read_dir(dir) else { return true };
    let ours =
        entries.flatten().filter(|entry| Path::new(&entry.file_name()).extension().is_some_and(|e| e == EXTENSION));
    let waiting: u64 = ours.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum();
    statvfs(dir).map_or(true, |system| system.f_bavail.saturating_mul(system.f_frsize) >= waiting.saturating_mul(2))
}

fn run(inbox: &Receiver<Task>, waiting: &AtomicUsize, patient: &dyn Fn(usize) -> bool) {
    let done = |file: &Path, result: io::Result<()>| {
        // Nobody reads it any more: what is lost is its room, which the next start gets back.
        if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(file = %file.display(), %error, "a file that is not needed any more cannot be removed");
        }
        waiting.fetch_sub(1, Ordering::Relaxed);
    };
    let named = |task: Task| {
        let mut file = match task {
            Task::TakeDown(file) => file,
            Task::AllNamed(tell) => {
                let _ = tell.send(());
                return None;
            }
        };
        if !file.named {
            match rename_last(&file.path) {
                Ok(Some(path)) => (file.path, file.named) = (path, true),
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
            // It has another name, under which it is needed and read.
            done(&file.path, fs::remove_file(&file.path));
            continue;
        }
        if !(file.unused)() {
            // Some reader may take hours: the others' room comes back meanwhile.
            files.push_back(file);
            files.extend(inbox.try_iter().filter_map(named));
            thread::sleep(PAUSE);
            continue;
        }
        let pause = || {
            // Others do not wait for their last names until this one is gone.
            files.extend(inbox.try_iter().filter_map(named));
            if patient(waiting.load(Ordering::Relaxed)) {
                thread::sleep(PAUSE);
            }
        };
        let result = take_down(&file.path, pause);
        done(&file.path, result);
    }
}

/// `pause` is called from one step to the next.
fn take_down(path: &Path, mut pause: impl FnMut()) -> io::Result<()> {
    // Its old name must not come back, after a crash, with a part of its content.
    if let Some(dir) = path.parent() {
        File::open(dir)?.sync_all()?;
    }
    let file = OpenOptions::new().write(true).open(path)?;
    let mut length = file.metadata()?.len();
    while length > 0 {
        length = length.saturating_sub(STEP);
        file.set_len(length)?;
        pause();
    }
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// Waits until the folder holds nothing but these.
    fn until_only(dir: &Path, names: &[&str]) {
        let began = Instant::now();
        loop {
            let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
            let mut left: Vec<_> = entries.collect();
            left.sort();
            if left == names {
                return;
            }
            assert!(began.elapsed() < Duration::from_secs(60), "{left:?}");
            thread::sleep(PAUSE);
        }
    }

    #[test]
    fn a_file_is_gone_under_its_name_at_once_and_entirely_soon() {
        let dir = tempfile::tempdir().unwrap();
        let remover = Remover::start(dir.path()).unwrap();
        for name in ["a.log", "b.log", "kept.log"] {
            fs::write(dir.path().join(name), vec![7; 3 << 20]).unwrap();
        }
        for name in ["a.log", "b.log"] {
            remover.remove(&dir.path().join(name), || true).unwrap();
            assert!(!dir.path().join(name).exists());
        }
        assert_eq!(remover.remove(&dir.path().join("a.log"), || true).unwrap_err().kind(), io::ErrorKind::NotFound);
        until_only(dir.path(), &["kept.log"]);
        assert_eq!(fs::metadata(dir.path().join("kept.log")).unwrap().len(), 3 << 20);
    }

    #[test]
    fn files_get_their_last_names_in_order_while_the_first_is_still_read() {
        let dir = tempfile::tempdir().unwrap();
        let remover = Remover::start(dir.path()).unwrap();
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
            remover.remove_soon(&dir.path().join(name), unused);
        }
        assert_eq!(asks.recv().unwrap(), "a.log");
        assert!(!dir.path().join("a.log").exists(), "the first one has its last name");
        until_only(dir.path(), &["a.log.removed", "b.log.removed"]);
        drop(read);
        until_only(dir.path(), &[]);
    }

    #[test]
    fn what_an_earlier_process_left_half_removed_is_taken_down_at_the_start() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.log.removed"), b"half").unwrap();
        fs::write(dir.path().join("b.log"), b"whole").unwrap();
        let _remover = Remover::start(dir.path()).unwrap();
        until_only(dir.path(), &["b.log"]);
    }

    #[test]
    fn what_is_still_read_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let remover = Remover::start(dir.path()).unwrap();
        let path = dir.path().join("a.log");
        fs::write(&path, vec![7; 3 << 20]).unwrap();
        let reader = Arc::new(File::open(&path).unwrap());
        let held = Arc::downgrade(&reader);
        let (asked, asks) = channel();
        let unused = move || {
            let _ = asked.send(());
            held.strong_count() == 0
        };
        remover.remove(&path, unused).unwrap();
        // Asked twice: the first answer was heeded.
        (0..2).for_each(|_| asks.recv().unwrap());
        let mut content = Vec::new();
        io::Read::read_to_end(&mut &*reader, &mut content).unwrap();
        assert!(content.len() == 3 << 20 && content.iter().all(|&byte| byte == 7));
        drop(reader);
        until_only(dir.path(), &[]);
    }

    #[test]
    fn what_has_another_name_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let remover = Remover::start(dir.path()).unwrap();
        let (old, new) = (dir.path().join("a.log"), dir.path().join("b.log"));
        fs::write(&old, vec![7; 3 << 20]).unwrap();
        fs::hard_link(&old, &new).unwrap();
        remover.remove(&old, || true).unwrap();
        until_only(dir.path(), &["b.log"]);
        assert_eq!(fs::read(&new).unwrap(), vec![7; 3 << 20]);
    }

    #[test]
    fn what_is_still_read_holds_nobody_up() {
        let dir = tempfile::tempdir().unwrap();
        let remover = Remover::start(dir.path()).unwrap();
        for name in ["a.log", "b.log"] {
            fs::write(dir.path().join(name), b"old").unwrap();
        }
        remover.remove(&dir.path().join("a.log"), || false).unwrap();
        remover.remove(&dir.path().join("b.log"), || true).unwrap();
        until_only(dir.path(), &["a.log.removed"]);
    }

    #[test]
    fn there_is_no_patience_where_what_waits_is_half_of_what_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let waits = File::create(dir.path().join("a.log.removed")).unwrap();
        assert!(has_room(dir.path()), "nothing is in it");
        let system = statvfs(dir.path()).unwrap();
        let free = system.f_bavail * system.f_frsize;
        // Sparse: it takes no room, but says that it would give some back.
        waits.set_len(free / 4 * 3).unwrap();
        assert!(!has_room(dir.path()));
        fs::rename(dir.path().join("a.log.removed"), dir.path().join("a.log")).unwrap();
        assert!(has_room(dir.path()), "that is not to go");
    }

    #[test]
    fn many_at_once_are_all_removed() {
        let dir = tempfile::tempdir().unwrap();
        let remover = Remover::start(dir.path()).unwrap();
        for n in 0..3 * PATIENCE {
            let path = dir.path().join(format!("{n}"));
            fs::write(&path, vec![7; 2 << 20]).unwrap();
            remover.remove(&path, || true).unwrap();
        }
        until_only(dir.path(), &[]);
    }
}
