//! Reads the log of a stopped node as recovery would, without modifying it.
//!
//! Opening a log writes to it: a torn tail is truncated, and a new file is created. So raft-engine is given a temporary
//! directory of symbolic links to the files. Truncation is only simulated, and new files are deleted with the
//! directory.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};
use raft_engine::{Config, Engine, RecoveryMode};

use super::file_system::tail_cut;
use super::flush_counter::Mark;
use super::locate::before_seek;
use super::recover::{flushes, groups};
use super::recycle::was_recycled;
use super::verify::{self, torn};
use super::{Recovered, TailCut, WalError};

type Fd = <DefaultFileSystem as FileSystem>::Handle;
type Raw = <DefaultFileSystem as FileSystem>::Reader;

/// Returns the contents of the log in `dir`. `flush_counter` is the path of its flush counter file.
///
/// # Errors
/// As [`super::Wal::open`]: the directory is unusable, or the log is damaged before its tail.
pub fn look(dir: &Path, mark: &Path) -> Result<Recovered, WalError> {
    let io = |what| {
        let dir = dir.to_owned();
        move |source| WalError::Io { dir, what, source }
    };
    let shown = Shown::make(dir).map_err(io("link its files for inspection"))?;
    let (place, recycled) = (shown.path.clone(), was_recycled(dir).map_err(io("list its files"))?);
    // Use a new thread, because raft-engine's per-thread read cache is keyed by file position only.
    let thread = thread::Builder::new().name("wal-inspect".into()).spawn(move || read(&place, recycled));
    let read = thread.map_err(io("start a thread"))?.join();
    let failed = |reason| WalError::Engine { dir: dir.to_owned(), reason };
    let mut recovered = read.map_err(|_| failed("inspection panicked".to_owned()))?.map_err(failed)?;
    recovered.flushes_missing = Mark::read(mark).unwrap_or(0).saturating_sub(recovered.flushes_missing);
    Ok(recovered)
}

/// Returns the log's own flush count in `flushes_missing`. The caller computes the difference.
fn read(dir: &Path, recycled: bool) -> Result<Recovered, String> {
    let torn = match verify::log_files(dir).map_err(|error| error.to_string())?.pop() {
        Some(newest) => torn(&newest).map_err(|error| error.to_string())?.map(|position| (newest, position)),
        None => None,
    };
    let files = Arc::new(Seen { recycled, cut: Cut::default(), torn });
    let config = Config {
        dir: dir.to_string_lossy().into_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 2,
        enable_log_recycle: false,
        ..Config::default()
    };
    let engine = Engine::open_with_file_system(config, Arc::clone(&files)).map_err(|error| error.to_string())?;
    let tail_cut = files.cut.lock().unwrap_or_else(PoisonError::into_inner).take();
    Ok(Recovered { groups: groups(&engine)?, tail_cut, files_flushed: 0, flushes_missing: flushes(&engine) })
}

/// A temporary directory of symbolic links to the log's files, deleted on drop.
struct Shown {
    path: PathBuf,
}

impl Shown {
    fn make(log: &Path) -> io::Result<Self> {
        let log = log.canonicalize()?;
        let path = std::env::temp_dir().join(format!("quorate-inspect-{:032x}", rand::random::<u128>()));
        std::fs::create_dir(&path)?;
        let shown = Self { path };
        for entry in std::fs::read_dir(&log)? {
            let entry = entry?;
            let name = entry.file_name();
            let text = name.to_string_lossy();
            if text.ends_with(".raftlog") || text.ends_with(".rewrite") {
                symlink(entry.path(), shown.path.join(&name))?;
            }
        }
        Ok(shown)
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        // On failure, only links and two small files remain in the system's temporary directory.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

/// What recovery would truncate.
type Cut = Arc<Mutex<Option<TailCut>>>;

/// A file system that never writes to existing files.
struct Seen {
    recycled: bool,
    cut: Cut,
    /// The file and position at which recovery would truncate a torn record.
    torn: Option<(PathBuf, u64)>,
}

impl Seen {
    fn file(&self, fd: Fd, path: &Path, kept: bool) -> SeenFile {
        let (end, recycled, cut) = (AtomicUsize::new(usize::MAX), self.recycled, Arc::clone(&self.cut));
        SeenFile { fd: Arc::new(fd), path: path.to_owned(), kept, end, recycled, cut }
    }
}

impl FileSystem for Seen {
    type Handle = SeenFile;
    type Reader = SeenReader;
    type Writer = Unwritten;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<SeenFile> {
        Ok(self.file(DefaultFileSystem.create(&path)?, path.as_ref(), false))
    }

    fn open<P: AsRef<Path>>(&self, path: P, _: Permission) -> io::Result<SeenFile> {
        let file = self.file(DefaultFileSystem.open(&path, Permission::ReadOnly)?, path.as_ref(), true);
        match &self.torn {
            Some((torn, position)) if torn == path.as_ref() => {
                Handle::truncate(&file, usize::try_from(*position).unwrap_or(usize::MAX))?;
            }
            _ => {}
        }
        Ok(file)
    }

    // Deleting and renaming affect only links and new files.
    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        DefaultFileSystem.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        DefaultFileSystem.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<SeenFile>) -> io::Result<SeenReader> {
        Ok(SeenReader { raw: DefaultFileSystem.new_reader(Arc::clone(&handle.fd))?, file: handle })
    }

    fn new_writer(&self, handle: Arc<SeenFile>) -> io::Result<Unwritten> {
        let raw = if handle.kept { None } else { Some(DefaultFileSystem.new_writer(Arc::clone(&handle.fd))?) };
        Ok(Unwritten(raw))
    }
}

/// One open file.
struct SeenFile {
    fd: Arc<Fd>,
    path: PathBuf,
    /// Whether the file belongs to the inspected log.
    kept: bool,
    /// The file's length after simulated truncation.
    end: AtomicUsize,
    recycled: bool,
    cut: Cut,
}

impl Handle for SeenFile {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        if !self.kept {
            return Handle::truncate(&*self.fd, offset);
        }
        self.end.store(offset, Ordering::Relaxed);
        let mut cut = self.cut.lock().unwrap_or_else(PoisonError::into_inner);
        let found = tail_cut(&self.path, offset as u64, self.recycled)?;
        *cut = found.map(|cut| TailCut { file: self.path.canonicalize().unwrap_or(cut.file), ..cut }).or(cut.take());
        Ok(())
    }

    fn file_size(&self) -> io::Result<usize> {
        Ok(Handle::file_size(&*self.fd)?.min(self.end.load(Ordering::Relaxed)))
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads one file.
struct SeenReader {
    raw: Raw,
    file: Arc<SeenFile>,
}

impl Read for SeenReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.raw.read(into)
    }
}

impl Seek for SeenReader {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        before_seek(&self.file.path, position)?;
        self.raw.seek(position)
    }
}

/// Writes to a new file, and discards writes to an existing one.
struct Unwritten(Option<Raw>);

impl Write for Unwritten {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.as_mut().map_or(Ok(bytes.len()), |raw| raw.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Unwritten {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.as_mut().map_or(Ok(0), |raw| raw.seek(position))
    }
}

impl WriteExt for Unwritten {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |raw| raw.truncate(offset))
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |raw| raw.allocate(offset, size))
    }
}
