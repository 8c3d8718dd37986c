//! raft-engine's file system, wrapped: a failed flush never returns, a cut tail is noticed, faults can be injected.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::thread::{self, ThreadId};
use std::time::Duration;

use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};

use super::format::{from_before, lost_records, number_of, written};
use super::locate::before_seek;
use super::queue::Shared;
use super::recycle::{spare_name, step, Step, PAGE};
use super::verify::{self, file_header, has_header, torn};
use super::{FaultPolicy, TailCut, WriteAs};
use crate::file_deleter::Remover;
use crate::space::passes;

type Fd = <DefaultFileSystem as FileSystem>::Handle;
type RawWriter = <DefaultFileSystem as FileSystem>::Writer;
type RawReader = <DefaultFileSystem as FileSystem>::Reader;

/// A write that found no room is tried again after this long.
const ROOM_RETRY: Duration = Duration::from_millis(50);

/// State that all files of a log share.
pub(super) struct Disk {
    shared: Arc<Shared>,
    faults: Arc<dyn FaultPolicy>,
    /// Recovery: errors are returned (the open fails) instead of poisoning, and truncations are cut tails.
    opening: AtomicBool,
    tail_cut: Mutex<Option<TailCut>>,
    /// Files are used again: old records may stand behind the end.
    recycled: bool,
    remover: Remover,
    /// The open files by name: one that is deleted is only taken down when nobody reads it any more.
    open: Mutex<BTreeMap<PathBuf, Vec<Weak<Fd>>>>,
    /// The thread that copies out of old files.
    copier: OnceLock<ThreadId>,
    /// It is to stop.
    stop_copying: AtomicBool,
}

impl Disk {
    /// After an append or flush error nothing of this log may run any more (B3), unless it is just being opened.
    fn failed(&self, what: &str, file: &Path, error: io::Error) -> io::Error {
        if self.opening.load(Ordering::SeqCst) {
            return error;
        }
        self.shared.poison(&format!("{what} of {} failed: {error}", file.display()))
    }

    /// B5: a full disk is no failed one. Nothing was written, so nothing is lost by trying again: it is a stall (B4) that ends
    /// with room. Its owner is told, so that the ballast goes.
    fn when_there_is_room<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut told = false;
        loop {
            match write() {
                Err(error) if passes(&error) && !self.opening.load(Ordering::SeqCst) => {
                    if !std::mem::replace(&mut told, true) {
                        tracing::error!(%error, "write-ahead log: a write waits for room");
                    }
                    self.shared.full(ROOM_RETRY);
                }
                result => return result,
            }
        }
    }

    /// Recovery cuts `file` at `offset`.
    fn note_cut(&self, file: &Path, offset: usize) -> io::Result<()> {
        if let Some(cut) = tail_cut(file, offset as u64, self.recycled)? {
            let (file, kept, dropped, lost) = (file.display(), cut.kept, cut.dropped, cut.lost);
            tracing::warn!(%file, kept, dropped, lost, "write-ahead log: tail cut");
            *self.tail_cut.lock().unwrap_or_else(PoisonError::into_inner) = Some(cut);
        }
        Ok(())
    }
}

/// What goes when `file` is cut at `offset`. Preallocated zeros after the last record are no loss, nor is what a file held before it was
/// used again.
pub(super) fn tail_cut(file: &Path, offset: u64, recycled: bool) -> io::Result<Option<TailCut>> {
    let mut content = fs::File::open(file)?;
    content.seek(SeekFrom::Start(offset))?;
    // At most one file: 128 MiB, once, at a start after a crash.
    let mut rest = Vec::new();
    content.read_to_end(&mut rest)?;
    let cut = written(&rest);
    if cut.is_empty() {
        return Ok(None);
    }
    let lost = lost_records(&rest, number_of(file), recycled);
    if recycled && !lost && from_before(&rest, number_of(file)) {
        return Ok(None);
    }
    Ok(Some(TailCut { file: file.into(), kept: offset, dropped: cut.len() as u64, lost }))
}

/// The file system of one log.
pub(super) struct Files(Arc<Disk>);

impl Files {
    pub(super) fn new(shared: Arc<Shared>, faults: Arc<dyn FaultPolicy>, recycled: bool, remover: Remover) -> Self {
        let opening = AtomicBool::new(true);
        Self(Arc::new(Disk {
            shared,
            faults,
            opening,
            tail_cut: Mutex::default(),
            recycled,
            remover,
            open: Mutex::default(),
            copier: OnceLock::new(),
            stop_copying: AtomicBool::new(false),
        }))
    }

    /// Writes beside the log as to the log itself: a full disk is waited for.
    pub(super) fn when_there_is_room(&self, write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        self.0.when_there_is_room(write)
    }

    /// Recovery is over: from now on errors poison. Returns what recovery cut off.
    pub(super) fn opened(&self) -> Option<TailCut> {
        self.0.opening.store(false, Ordering::SeqCst);
        self.0.tail_cut.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// This thread, and no other, has raft-engine copy what it needs out of old files.
    pub(super) fn copied_here(&self) {
        let _ = self.0.copier.set(thread::current().id());
    }

    /// While this is so, a purge ends with an error where it would read the next record to copy from. What it copied stays copied. Copies of
    /// copies are not stopped: raft-engine makes those of a group in one step, of which a start must find all or nothing.
    pub(super) fn stop_copying(&self, stop: bool) {
        self.0.stop_copying.store(stop, Ordering::SeqCst);
    }

    /// A purge that failed was told to.
    pub(super) fn copying_stopped(&self) -> bool {
        self.0.stop_copying.load(Ordering::SeqCst)
    }

    /// Files before `first` are purged. Those that raft-engine keeps to use them again leave the log, the oldest first.
    ///
    /// # Errors
    /// One cannot be renamed: it stays, with those after it, until the next call.
    pub(super) fn purged_before(&self, first: &Path) -> io::Result<()> {
        let is_purged = |path: &Path| path.extension() == first.extension() && path.file_name() < first.file_name();
        let open = self.0.open.lock().unwrap_or_else(PoisonError::into_inner);
        let held = open.iter().filter(|(_, handles)| handles.iter().any(|handle| handle.strong_count() > 0));
        let kept: Vec<PathBuf> = held.map(|(path, _)| path).filter(|path| is_purged(path)).cloned().collect();
        drop(open);
        for path in kept {
            match self.rename(&path, &spare_name(&path)) {
                // Its turn has come meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                done => done?,
            }
        }
        Ok(())
    }

    fn wrap(&self, path: &Path, fd: Fd) -> LogFile {
        let fd = Arc::new(fd);
        let mut open = self.0.open.lock().unwrap_or_else(PoisonError::into_inner);
        let handles = open.entry(path.into()).or_default();
        handles.retain(|handle| handle.strong_count() > 0);
        handles.push(Arc::downgrade(&fd));
        LogFile { fd, path: path.into(), disk: Arc::clone(&self.0) }
    }

    /// The file goes away under its name: says from then on whether nobody has it open any more.
    pub(super) fn unused(&self, path: &Path) -> impl Fn() -> bool + Send + 'static {
        let handles = self.0.open.lock().unwrap_or_else(PoisonError::into_inner).remove(path).unwrap_or_default();
        move || handles.iter().all(|handle| handle.strong_count() == 0)
    }
}

impl FileSystem for Files {
    type Handle = LogFile;
    type Reader = LogReader;
    type Writer = LogWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let fd = self.0.when_there_is_room(|| {
            self.0.faults.before_room(path.as_ref())?;
            DefaultFileSystem.create(&path)
        })?;
        Ok(self.wrap(path.as_ref(), fd))
    }

    fn open<P: AsRef<Path>>(&self, path: P, perm: Permission) -> io::Result<LogFile> {
        // Also files that are used again are opened, when the table of open files may be full.
        let fd = self.0.when_there_is_room(|| DefaultFileSystem.open(&path, perm))?;
        Ok(self.wrap(path.as_ref(), fd))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        let path = path.as_ref();
        if self.0.opening.load(Ordering::SeqCst) {
            return self.0.remover.remove(path, self.unused(path));
        }
        if self.0.recycled && path.extension().is_some_and(|ext| ext == "raftlog") {
            // A start forgets the files before a gap, and they would stay for ever. What fails here is told when the purge ends.
            let _ = self.purged_before(path);
        }
        // Writes wait on this thread, and on a slow disk a name takes as long as a flush. A crash before the file is gone is one
        // before the purge: the oldest go first.
        self.0.remover.remove_soon(path, self.unused(path));
        Ok(())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        fs::rename(&from, to)?;
        drop(self.unused(from.as_ref()));
        Ok(())
    }

    fn reuse<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        let (from, to) = (from.as_ref(), to.as_ref());
        // In this order: a purge may be renaming it just now.
        match self.rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(spare_name(from), to),
            done => done,
        }
    }

    fn new_reader(&self, handle: Arc<LogFile>) -> io::Result<LogReader> {
        let copies = || self.0.copier.get() == Some(&thread::current().id());
        if self.copying_stopped() && handle.path.extension().is_some_and(|ext| ext == "raftlog") && copies() {
            return Err(io::Error::other("stopped: a write that replaces entries waits"));
        }
        let raw = DefaultFileSystem.new_reader(Arc::clone(&handle.fd))?;
        Ok(LogReader { raw, path: handle.path.clone(), disk: Arc::clone(&handle.disk) })
    }

    fn new_writer(&self, handle: Arc<LogFile>) -> io::Result<LogWriter> {
        let raw = DefaultFileSystem.new_writer(Arc::clone(&handle.fd))?;
        let old = handle.file_size()? as u64;
        Ok(LogWriter { raw, old, path: handle.path.clone(), disk: Arc::clone(&handle.disk) })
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
            self.disk.note_cut(&self.path, offset)?;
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
    /// So many of the file's bytes were there before this writer.
    old: u64,
    path: PathBuf,
    disk: Arc<Disk>,
}

impl LogWriter {
    fn put(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (disk, path, raw) = (&self.disk, &self.path, &mut self.raw);
        let written = disk.when_there_is_room(|| match disk.faults.before_write(path, bytes.len())? {
            WriteAs::Whole => raw.write(bytes),
            WriteAs::Short(taken) => raw.write(&bytes[..taken.max(1).min(bytes.len())]),
            WriteAs::Flipped { byte, bit } => raw.write(&flipped(bytes, byte, bit)),
        });
        written.map_err(|error| self.disk.failed("append", &self.path, error))
    }
}

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let at = self.raw.stream_position()?;
        match step(at, bytes.len(), self.old) {
            Step::Plain(length) => self.put(&bytes[..length]),
            Step::Page => {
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
        self.old = self.old.min(offset as u64);
        self.raw.truncate(offset)
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.disk.faults.before_room(&self.path)?;
        self.raw.allocate(offset, size)
    }
}

/// A copy with one bit changed.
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

/// Files of a log in its directory.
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

/// Cuts the newest file where the entries of a record are not whole ([`torn`]), and begins one anew that has no header: raft-engine would
/// give it that of version 1, whose records are not signed, and nobody here could tell them from damage.
///
/// # Errors
/// It cannot be read or cut.
pub(super) fn cut_torn(dir: &Path, recycled: bool) -> io::Result<Option<TailCut>> {
    let Some(newest) = verify::log_files(dir)?.pop() else { return Ok(None) };
    if !has_header(&newest)? {
        let cut = tail_cut(&newest, 0, recycled)?;
        let mut file = fs::File::create(&newest)?;
        file.write_all(&file_header())?;
        file.sync_all()?;
        tracing::warn!(?cut, "write-ahead log: the newest file has no header, and is begun anew");
        return Ok(cut);
    }
    let Some(position) = torn(&newest)? else { return Ok(None) };
    let cut = tail_cut(&newest, position, recycled)?;
    let file = fs::OpenOptions::new().write(true).open(&newest)?;
    file.set_len(position)?;
    file.sync_all()?;
    tracing::warn!(?cut, "write-ahead log: a record was not written whole, and is cut off with what follows it");
    Ok(cut)
}

/// Moves the files of a log that cannot be opened into the folder `name` beside them: damaged data are kept (B2). Returns where.
///
/// # Errors
/// They cannot be moved.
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

/// Flushes what the system still holds back, then makes it forget what it holds, so that recovery reads the disk. Pages whose
/// write-back failed count as clean and would be read as if they were there; and of the last process' last flush nobody may know
/// how it ended.
pub(super) fn distrust_cache(dir: &Path) -> io::Result<()> {
    for path in log_files(dir)? {
        let file = fs::File::open(&path)?;
        file.sync_data()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

/// Flushes every file of the log and the directory (B1): raft-engine does not flush an intact tail at open, so what
/// a killed process had appended but not flushed would be taken for durable. Returns how many files.
pub(super) fn flush_all(dir: &Path) -> io::Result<usize> {
    let files = log_files(dir)?;
    for path in &files {
        fs::File::open(path)?.sync_data()?;
    }
    fs::File::open(dir)?.sync_all()?;
    Ok(files.len())
}
