//! A wrapper around raft-engine's file system. It poisons the log on I/O errors, retries on a full disk, records tail
//! truncation, deletes files in the background and injects faults.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::Mutex;
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};

use super::format::{file_number, is_stale_content, lost_records, trim_zeros};
use super::locate::before_seek;
use super::queue::Shared;
use super::recycle::{plan_write, spare_name, WriteStep, PAGE};
use super::verify::{self, file_header, find_torn_record, has_header};
use super::{FaultPolicy, TailTruncation, WriteAs};
use crate::file_deleter::FileDeleter;
use crate::space::is_resource_exhausted;

type Fd = <DefaultFileSystem as FileSystem>::Handle;
type RawWriter = <DefaultFileSystem as FileSystem>::Writer;
type RawReader = <DefaultFileSystem as FileSystem>::Reader;

/// Retry interval for a write that failed because the disk is full.
const DISK_FULL_RETRY: Duration = Duration::from_millis(50);

/// State that all files of a log share.
pub(super) struct Disk {
    shared: Arc<Shared>,
    faults: Arc<dyn FaultPolicy>,
    /// True during recovery. Errors then fail the open instead of poisoning the log, and truncations are recorded.
    opening: AtomicBool,
    truncation: Mutex<Option<TailTruncation>>,
    /// Whether files are recycled, so that stale records may follow the end of the log.
    recycled: bool,
    deleter: FileDeleter,
    /// Open handles by path. A deleted file is truncated only after all of them are closed.
    open: Mutex<BTreeMap<PathBuf, Vec<Weak<Fd>>>>,
    /// The purge thread, which rewrites live entries out of old files.
    purge_thread: OnceLock<ThreadId>,
    /// Set to interrupt that rewrite.
    interrupt_purge: AtomicBool,
}

impl Disk {
    /// Poisons the log after an append or flush error (B3). During recovery it returns the error instead.
    fn failed(&self, what: &str, file: &Path, error: io::Error) -> io::Error {
        if self.opening.load(Ordering::SeqCst) {
            return error;
        }
        self.shared.poison(&format!("{what} of {} failed: {error}", file.display()))
    }

    /// Retries `write` while the disk is full (B5). Nothing was written, so this is a stall (B4) and not a failure. The
    /// listener is notified, so that the ballast can be released.
    fn retry_while_full<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut logged = false;
        loop {
            match write() {
                Err(error) if is_resource_exhausted(&error) && !self.opening.load(Ordering::SeqCst) => {
                    if !std::mem::replace(&mut logged, true) {
                        tracing::error!(%error, "write-ahead log: the disk is full; retrying the write");
                    }
                    self.shared.wait_for_space(DISK_FULL_RETRY);
                }
                result => return result,
            }
        }
    }

    /// Records that recovery truncates `file` at `offset`.
    fn record_truncation(&self, file: &Path, offset: usize) -> io::Result<()> {
        if let Some(cut) = describe_truncation(file, offset as u64, self.recycled)? {
            let (file, kept, dropped, lost) = (file.display(), cut.valid_bytes, cut.dropped_bytes, cut.lost_flushed);
            tracing::warn!(%file, kept, dropped, lost, "write-ahead log: tail truncated");
            *self.truncation.lock() = Some(cut);
        }
        Ok(())
    }
}

/// Describes what truncating `file` at `offset` would drop. Returns `None` for preallocated zeros and for the stale
/// content of a recycled file.
pub(super) fn describe_truncation(file: &Path, offset: u64, recycled: bool) -> io::Result<Option<TailTruncation>> {
    let mut content = fs::File::open(file)?;
    content.seek(SeekFrom::Start(offset))?;
    // This reads at most one file (128 MiB), during recovery.
    let mut rest = Vec::new();
    content.read_to_end(&mut rest)?;
    let cut = trim_zeros(&rest);
    if cut.is_empty() {
        return Ok(None);
    }
    let lost = lost_records(&rest, file_number(file), recycled);
    if recycled && !lost && is_stale_content(&rest, file_number(file)) {
        return Ok(None);
    }
    Ok(Some(TailTruncation {
        file: file.into(),
        valid_bytes: offset,
        dropped_bytes: cut.len() as u64,
        lost_flushed: lost,
    }))
}

/// The file system of one log.
pub(super) struct WalFileSystem(Arc<Disk>);

impl WalFileSystem {
    pub(super) fn new(shared: Arc<Shared>, faults: Arc<dyn FaultPolicy>, recycled: bool, deleter: FileDeleter) -> Self {
        let opening = AtomicBool::new(true);
        Self(Arc::new(Disk {
            shared,
            faults,
            opening,
            truncation: Mutex::default(),
            recycled,
            deleter,
            open: Mutex::default(),
            purge_thread: OnceLock::new(),
            interrupt_purge: AtomicBool::new(false),
        }))
    }

    /// Retries a write outside the log while the disk is full, as for the log's own writes.
    pub(super) fn retry_while_full(&self, write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        self.0.retry_while_full(write)
    }

    /// Marks the end of recovery, after which I/O errors poison the log. Returns what recovery truncated.
    pub(super) fn finish_recovery(&self) -> Option<TailTruncation> {
        self.0.opening.store(false, Ordering::SeqCst);
        self.0.truncation.lock().take()
    }

    /// Registers the calling thread as the only one that purges.
    pub(super) fn set_purge_thread(&self) {
        let _ = self.0.purge_thread.set(thread::current().id());
    }

    /// While set, a purge fails at its next read from an append file, and keeps what it has already rewritten.
    /// Compaction of rewrite files is not interrupted, because raft-engine needs it to be atomic per group.
    pub(super) fn interrupt_purge(&self, stop: bool) {
        self.0.interrupt_purge.store(stop, Ordering::SeqCst);
    }

    /// Whether the purge has been asked to stop.
    pub(super) fn purge_interrupted(&self) -> bool {
        self.0.interrupt_purge.load(Ordering::SeqCst)
    }

    /// Renames the purged files before `first`, which raft-engine keeps for recycling, to spare files, oldest first.
    ///
    /// # Errors
    /// A rename failed. That file and the later ones keep their names until the next call.
    pub(super) fn rename_purged_before(&self, first: &Path) -> io::Result<()> {
        let is_purged = |path: &Path| path.extension() == first.extension() && path.file_name() < first.file_name();
        let open = self.0.open.lock();
        let held = open.iter().filter(|(_, handles)| handles.iter().any(|handle| handle.strong_count() > 0));
        let kept: Vec<PathBuf> = held.map(|(path, _)| path).filter(|path| is_purged(path)).cloned().collect();
        drop(open);
        for path in kept {
            match self.rename(&path, &spare_name(&path)) {
                // The file has been recycled in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                done => done?,
            }
        }
        Ok(())
    }

    fn wrap(&self, path: &Path, fd: Fd) -> LogFile {
        let fd = Arc::new(fd);
        let mut open = self.0.open.lock();
        let handles = open.entry(path.into()).or_default();
        handles.retain(|handle| handle.strong_count() > 0);
        handles.push(Arc::downgrade(&fd));
        LogFile { fd, path: path.into(), disk: Arc::clone(&self.0) }
    }

    /// Stops tracking `path`, and returns a predicate that is true once all its handles are closed.
    pub(super) fn unused(&self, path: &Path) -> impl Fn() -> bool + Send + 'static {
        let handles = self.0.open.lock().remove(path).unwrap_or_default();
        move || handles.iter().all(|handle| handle.strong_count() == 0)
    }
}

impl FileSystem for WalFileSystem {
    type Handle = LogFile;
    type Reader = LogReader;
    type Writer = LogWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let fd = self.0.retry_while_full(|| {
            self.0.faults.before_allocate(path.as_ref())?;
            DefaultFileSystem.create(&path)
        })?;
        Ok(self.wrap(path.as_ref(), fd))
    }

    fn open<P: AsRef<Path>>(&self, path: P, perm: Permission) -> io::Result<LogFile> {
        // Recycled files are opened at run time, when file descriptors may be exhausted.
        let fd = self.0.retry_while_full(|| DefaultFileSystem.open(&path, perm))?;
        Ok(self.wrap(path.as_ref(), fd))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        let path = path.as_ref();
        if self.0.opening.load(Ordering::SeqCst) {
            return self.0.deleter.remove(path, self.unused(path));
        }
        if self.0.recycled && path.extension().is_some_and(|ext| ext == "raftlog") {
            // Recovery ignores files before a gap, so they would leak. A failure here is logged at the end of the
            // purge.
            let _ = self.rename_purged_before(path);
        }
        // Rename in the background: writes wait for this thread, and a rename can be as slow as a flush. Files go
        // oldest first, so a crash in between looks like a crash before the purge.
        self.0.deleter.remove_in_background(path, self.unused(path));
        Ok(())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        fs::rename(&from, to)?;
        drop(self.unused(from.as_ref()));
        Ok(())
    }

    fn reuse<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        let (from, to) = (from.as_ref(), to.as_ref());
        // Try the original name first, because a purge may be renaming the file concurrently.
        match self.rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(spare_name(from), to),
            done => done,
        }
    }

    fn new_reader(&self, handle: Arc<LogFile>) -> io::Result<LogReader> {
        let copies = || self.0.purge_thread.get() == Some(&thread::current().id());
        if self.purge_interrupted() && handle.path.extension().is_some_and(|ext| ext == "raftlog") && copies() {
            return Err(io::Error::other("purge interrupted by a write that replaces entries"));
        }
        let raw = DefaultFileSystem.new_reader(Arc::clone(&handle.fd))?;
        Ok(LogReader { raw, path: handle.path.clone(), disk: Arc::clone(&handle.disk) })
    }

    fn new_writer(&self, handle: Arc<LogFile>) -> io::Result<LogWriter> {
        let raw = DefaultFileSystem.new_writer(Arc::clone(&handle.fd))?;
        let old = handle.file_size()? as u64;
        Ok(LogWriter { raw, old_len: old, path: handle.path.clone(), disk: Arc::clone(&handle.disk) })
    }
}

/// One open file.
pub(super) struct LogFile {
    fd: Arc<Fd>,
    path: PathBuf,
    disk: Arc<Disk>,
}

impl Handle for LogFile {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        if self.disk.opening.load(Ordering::SeqCst) {
            self.disk.record_truncation(&self.path, offset)?;
        }
        Handle::truncate(&*self.fd, offset)
    }

    fn file_size(&self) -> io::Result<usize> {
        Handle::file_size(&*self.fd)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk
            .faults
            .before_flush(&self.path)
            .and_then(|()| Handle::sync(&*self.fd))
            .map_err(|error| self.disk.failed("flush", &self.path, error))
    }
}

/// Writes to one file.
pub(super) struct LogWriter {
    raw: RawWriter,
    /// The file's length when this writer was created.
    old_len: u64,
    path: PathBuf,
    disk: Arc<Disk>,
}

impl LogWriter {
    fn put(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (disk, path, raw) = (&self.disk, &self.path, &mut self.raw);
        let written = disk.retry_while_full(|| match disk.faults.before_write(path, bytes.len())? {
            WriteAs::Normal => raw.write(bytes),
            WriteAs::Short(taken) => raw.write(&bytes[..taken.max(1).min(bytes.len())]),
            WriteAs::Flipped { byte, bit } => raw.write(&flipped(bytes, byte, bit)),
        });
        written.map_err(|error| self.disk.failed("append", &self.path, error))
    }
}

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let at = self.raw.stream_position()?;
        match plan_write(at, bytes.len(), self.old_len) {
            WriteStep::Plain(length) => self.put(&bytes[..length]),
            WriteStep::Page => {
                let mut page = [0; PAGE];
                page[..bytes.len()].copy_from_slice(bytes);
                let taken = self.put(&page)?.min(bytes.len());
                self.raw.seek(SeekFrom::Start(at + taken as u64))?;
                Ok(taken)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.raw.flush()
    }
}

impl Seek for LogWriter {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.raw.seek(position)
    }
}

impl WriteExt for LogWriter {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.old_len = self.old_len.min(offset as u64);
        self.raw.truncate(offset)
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.disk.faults.before_allocate(&self.path)?;
        self.raw.allocate(offset, size)
    }
}

/// A copy of `bytes` with one bit flipped.
fn flipped(bytes: &[u8], byte: usize, bit: u8) -> Vec<u8> {
    let mut changed = bytes.to_vec();
    if let Some(byte) = changed.get_mut(byte) {
        *byte ^= 1 << (bit % 8);
    }
    changed
}

/// Reads one file.
pub(super) struct LogReader {
    raw: RawReader,
    path: PathBuf,
    disk: Arc<Disk>,
}

impl Read for LogReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.raw.read(into)?;
        self.disk.faults.after_read(&self.path, &mut into[..count])?;
        Ok(count)
    }
}

impl Seek for LogReader {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        before_seek(&self.path, position)?;
        self.raw.seek(position)
    }
}

/// The append and rewrite files in `dir`, in no particular order.
fn log_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ext| ext == "raftlog" || ext == "rewrite") {
            files.push(path);
        }
    }
    Ok(files)
}

/// Repairs the newest file before raft-engine opens it: truncates it at a torn record (see [`find_torn_record`]), or
/// rewrites it if it has no header. raft-engine would write a version 1 header, whose records are not signed and would
/// look like damage.
///
/// # Errors
/// The file cannot be read or written.
pub(super) fn truncate_torn_record(dir: &Path, recycled: bool) -> io::Result<Option<TailTruncation>> {
    let Some(newest) = verify::log_files(dir)?.pop() else { return Ok(None) };
    if !has_header(&newest)? {
        let cut = describe_truncation(&newest, 0, recycled)?;
        let mut file = fs::File::create(&newest)?;
        file.write_all(&file_header())?;
        file.sync_all()?;
        tracing::warn!(?cut, "write-ahead log: the newest file has no header; rewriting it");
        return Ok(cut);
    }
    let Some(position) = find_torn_record(&newest)? else { return Ok(None) };
    let cut = describe_truncation(&newest, position, recycled)?;
    let file = fs::OpenOptions::new().write(true).open(&newest)?;
    file.set_len(position)?;
    file.sync_all()?;
    tracing::warn!(?cut, "write-ahead log: truncated at a torn record");
    Ok(cut)
}

/// Moves the files of a log that cannot be opened into the subdirectory `name`, and returns its path. Damaged data is
/// kept for analysis (B2).
///
/// # Errors
/// The files cannot be moved.
pub fn set_aside(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let aside = dir.join(name);
    fs::create_dir_all(&aside)?;
    for path in log_files(dir)? {
        if let Some(file) = path.file_name() {
            fs::rename(&path, aside.join(file))?;
        }
    }
    fs::File::open(&aside)?.sync_all()?;
    fs::File::open(dir)?.sync_all()?;
    Ok(aside)
}

/// Flushes the log's files and evicts them from the page cache, so that recovery reads the disk. Linux marks pages
/// clean after a failed write-back, and the outcome of the previous process's last flush may be unknown.
pub(super) fn flush_and_evict(dir: &Path) -> io::Result<()> {
    for path in log_files(dir)? {
        let file = fs::File::open(&path)?;
        file.sync_data()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

/// Flushes every file of the log and its directory, and returns the number of files (B1). raft-engine does not flush an
/// intact tail at open, so unflushed appends of a killed process would be treated as durable.
pub(super) fn flush_all(dir: &Path) -> io::Result<usize> {
    let files = log_files(dir)?;
    for path in &files {
        fs::File::open(path)?.sync_data()?;
    }
    fs::File::open(dir)?.sync_all()?;
    Ok(files.len())
}
