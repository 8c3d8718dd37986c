//! Reads the log of a stopped node as recovery would, without modifying it.
//!
//! Opening a log writes to it: a torn tail is truncated, and a new file is created. So raft-engine is given a temporary
//! directory of symbolic links to the files. Truncation is only simulated, and new files are deleted with the
//! directory.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};
use raft_engine::{Config, Engine, RecoveryMode};

use super::file_system::describe_truncation;
use super::flush_counter::FlushCounter;
use super::locate::before_seek;
use super::recover::{flushes, groups};
use super::recycle::was_recycled;
use super::verify::{self, find_torn_record};
use super::{Recovered, TailTruncation, WalError};

type Fd = <DefaultFileSystem as FileSystem>::Handle;
type Raw = <DefaultFileSystem as FileSystem>::Reader;

/// Returns the contents of the log in `dir`. `flush_counter` is the path of its flush counter file.
///
/// # Errors
/// As [`super::Wal::open`]: the directory is unusable, or the log is damaged before its tail.
pub fn inspect(dir: &Path, flush_counter: &Path) -> Result<Recovered, WalError> {
    let io = |what| {
        let dir = dir.to_owned();
        move |source| WalError::Io { dir, what, source }
    };
    let links = LinkDir::make(dir).map_err(io("link its files for inspection"))?;
    let (place, recycled) = (links.path.clone(), was_recycled(dir).map_err(io("list its files"))?);
    // Use a new thread, because raft-engine's per-thread read cache is keyed by file position only.
    let thread = thread::Builder::new().name("wal-inspect".into()).spawn(move || read(&place, recycled));
    let read = thread.map_err(io("start a thread"))?.join();
    let failed = |reason| WalError::Engine { dir: dir.to_owned(), reason };
    let mut recovered = read.map_err(|_| failed("inspection panicked".to_owned()))?.map_err(failed)?;
    recovered.flushes_missing =
        FlushCounter::read(flush_counter).unwrap_or(0).saturating_sub(recovered.flushes_missing);
    Ok(recovered)
}

/// Returns the log's own flush count in `flushes_missing`. The caller computes the difference.
fn read(dir: &Path, recycled: bool) -> Result<Recovered, String> {
    let torn = match verify::log_files(dir).map_err(|error| error.to_string())?.pop() {
        Some(newest) => {
            find_torn_record(&newest).map_err(|error| error.to_string())?.map(|position| (newest, position))
        }
        None => None,
    };
    let files = Arc::new(ReadOnlyFileSystem { recycled, cut: SharedTruncation::default(), torn });
    let config = Config {
        dir: dir.to_string_lossy().into_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 2,
        enable_log_recycle: false,
        ..Config::default()
    };
    let engine = Engine::open_with_file_system(config, Arc::clone(&files)).map_err(|error| error.to_string())?;
    let tail_cut = files.cut.lock().take();
    Ok(Recovered {
        groups: groups(&engine)?,
        tail_truncation: tail_cut,
        files_flushed: 0,
        flushes_missing: flushes(&engine),
    })
}

/// A temporary directory of symbolic links to the log's files, deleted on drop.
struct LinkDir {
    path: PathBuf,
}

impl LinkDir {
    fn make(log: &Path) -> io::Result<Self> {
        let log = log.canonicalize()?;
        let path = std::env::temp_dir().join(format!("quorate-inspect-{:032x}", rand::random::<u128>()));
        std::fs::create_dir(&path)?;
        let links = Self { path };
        for entry in std::fs::read_dir(&log)? {
            let entry = entry?;
            let name = entry.file_name();
            let text = name.to_string_lossy();
            if text.ends_with(".raftlog") || text.ends_with(".rewrite") {
                symlink(entry.path(), links.path.join(&name))?;
            }
        }
        Ok(links)
    }
}

impl Drop for LinkDir {
    fn drop(&mut self) {
        // On failure, only links and two small files remain in the system's temporary directory.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

/// What recovery would truncate.
type SharedTruncation = Arc<Mutex<Option<TailTruncation>>>;

/// A file system that never writes to existing files.
struct ReadOnlyFileSystem {
    recycled: bool,
    cut: SharedTruncation,
    /// The file and position at which recovery would truncate a torn record.
    torn: Option<(PathBuf, u64)>,
}

impl ReadOnlyFileSystem {
    fn file(&self, fd: Fd, path: &Path, existing: bool) -> ReadOnlyFile {
        let (end, recycled, cut) = (AtomicUsize::new(usize::MAX), self.recycled, Arc::clone(&self.cut));
        ReadOnlyFile { fd: Arc::new(fd), path: path.to_owned(), existing, end, recycled, cut }
    }
}

impl FileSystem for ReadOnlyFileSystem {
    type Handle = ReadOnlyFile;
    type Reader = ReadOnlyReader;
    type Writer = DiscardingWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<ReadOnlyFile> {
        Ok(self.file(DefaultFileSystem.create(&path)?, path.as_ref(), false))
    }

    fn open<P: AsRef<Path>>(&self, path: P, _: Permission) -> io::Result<ReadOnlyFile> {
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

    fn new_reader(&self, handle: Arc<ReadOnlyFile>) -> io::Result<ReadOnlyReader> {
        Ok(ReadOnlyReader { raw: DefaultFileSystem.new_reader(Arc::clone(&handle.fd))?, file: handle })
    }

    fn new_writer(&self, handle: Arc<ReadOnlyFile>) -> io::Result<DiscardingWriter> {
        let raw = if handle.existing { None } else { Some(DefaultFileSystem.new_writer(Arc::clone(&handle.fd))?) };
        Ok(DiscardingWriter(raw))
    }
}

/// One open file.
struct ReadOnlyFile {
    fd: Arc<Fd>,
    path: PathBuf,
    /// Whether the file belongs to the inspected log.
    existing: bool,
    /// The file's length after simulated truncation.
    end: AtomicUsize,
    recycled: bool,
    cut: SharedTruncation,
}

impl Handle for ReadOnlyFile {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        if !self.existing {
            return Handle::truncate(&*self.fd, offset);
        }
        self.end.store(offset, Ordering::Relaxed);
        let mut cut = self.cut.lock();
        let found = describe_truncation(&self.path, offset as u64, self.recycled)?;
        *cut = found
            .map(|cut| TailTruncation { file: self.path.canonicalize().unwrap_or(cut.file), ..cut })
            .or(cut.take());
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
struct ReadOnlyReader {
    raw: Raw,
    file: Arc<ReadOnlyFile>,
}

impl Read for ReadOnlyReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.raw.read(into)
    }
}

impl Seek for ReadOnlyReader {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        before_seek(&self.file.path, position)?;
        self.raw.seek(position)
    }
}

/// Writes to a new file, and discards writes to an existing one.
struct DiscardingWriter(Option<Raw>);

impl Write for DiscardingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.as_mut().map_or(Ok(bytes.len()), |raw| raw.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for DiscardingWriter {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.as_mut().map_or(Ok(0), |raw| raw.seek(position))
    }
}

impl WriteExt for DiscardingWriter {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |raw| raw.truncate(offset))
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |raw| raw.allocate(offset, size))
    }
}
