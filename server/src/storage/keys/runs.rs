//! Key runs: the keys that entries added to the key window, in apply order, so that the window survives a restart
//! without being part of every checkpoint.
//!
//! A run is a file header and frames `u32 length · u32 CRC32C · bytes`. Runs are append-only and closed at 8 MiB.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_node_core::partition::{self, BlockName, KeyBlock};
use quorate_proto::file_header::FileKind;
use quorate_proto::ids::{LogIndex, RaftGroupId};
use quorate_proto::key_run::{BadKeyRun, KeyRun};

use crate::storage::checkpoint::{Checkpoint, FileLength};
use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::keys::index::KeyIndex;
use crate::storage::paths::{generation_dir, group_dir};

const MAX_FILE_BYTES: u64 = 8 << 20;
const FRAME_HEADER_LEN: usize = 8;

/// The runs of one partition.
#[derive(Debug)]
pub(crate) struct KeyRuns {
    dir: PathBuf,
    files: Vec<FileLength>,
    /// The Raft index of each file's first run. `None` if the file is empty or that run cannot be parsed.
    first_indexes: Vec<Option<LogIndex>>,
    open: Option<File>,
    dirty: bool,
}

impl KeyRuns {
    pub fn name(number: u64) -> String {
        format!("{number:010}.keys")
    }

    pub fn empty(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), files: Vec::new(), first_indexes: Vec::new(), open: None, dirty: false }
    }

    /// Opens a checkpoint's files, and truncates them to their flushed lengths. Also returns the runs after `covered`,
    /// possibly with some earlier ones.
    pub fn open(dir: &Path, files: &[FileLength], covered: LogIndex) -> Result<(Self, Vec<Bytes>), StorageError> {
        let mut runs = Self { files: files.to_vec(), ..Self::empty(dir) };
        for run in files {
            let path = dir.join(Self::name(run.id));
            let opened = OpenOptions::new().read(true).write(true).open(&path);
            let file = opened.map_err(StorageError::io("cannot open", &path))?;
            let length = file.metadata().map_err(StorageError::io("cannot examine", &path))?.len();
            if length < run.length {
                let what = format!("{} bytes were flushed, but the file has {length}", run.length);
                return Err(StorageError::corrupt(&path, length, what));
            }
            file::check_header(&file, &path, FileKind::KeyRun)?;
            if length > run.length {
                file.set_len(run.length).map_err(StorageError::io("cannot truncate", &path))?;
            }
            runs.first_indexes.push(first(&file, &path, run.length)?);
            runs.open = Some(file);
        }
        // A file's runs end where the next file's runs begin.
        let old = |next: &&Option<LogIndex>| next.is_some_and(|next| next <= covered.next());
        let covered = runs.first_indexes.iter().skip(1).take_while(old).count();
        let mut all = Vec::new();
        for run in &files[covered..] {
            read(&dir.join(Self::name(run.id)), run.length, &mut all)?;
        }
        Ok((runs, all))
    }

    /// Appends the keys of entries, one frame each.
    pub fn append<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) -> Result<(), StorageError> {
        let mut bytes = Vec::new();
        let mut first = None;
        for key in keys.filter(|k| !k.is_empty()) {
            first = first.or(Some(key));
            let length = u32::try_from(key.len()).expect("keys of one entry are far below 4 GiB");
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(&crc32c::crc32c(key).to_le_bytes());
            bytes.extend_from_slice(key);
        }
        if bytes.is_empty() {
            return Ok(());
        }
        if self.open.is_none() || self.files.last().is_none_or(|f| f.length >= MAX_FILE_BYTES) {
            self.roll()?;
        }
        let run = self.files.last_mut().expect("roll created a file");
        let file = self.open.as_ref().expect("roll opened it");
        file.write_all_at(&bytes, run.length)
            .map_err(|error| StorageError::io("cannot append to", &self.dir.join(Self::name(run.id)))(error))?;
        run.length += bytes.len() as u64;
        self.dirty = true;
        if let Some(unknown) = self.first_indexes.last_mut().filter(|first| first.is_none()) {
            *unknown = first.and_then(index_of);
        }
        Ok(())
    }

    /// Forgets the files that hold only runs of entries before `needed`, and returns their paths. The newest file
    /// always stays, because new files are numbered after it.
    pub fn drop_before(&mut self, needed: LogIndex) -> Vec<PathBuf> {
        // A file's runs end where the next file's runs begin.
        let old = |next: &&Option<LogIndex>| next.is_some_and(|next| next <= needed);
        let gone = self.first_indexes.iter().skip(1).take_while(old).count();
        self.first_indexes.drain(..gone);
        self.files.drain(..gone).map(|file| self.dir.join(Self::name(file.id))).collect()
    }

    /// The end of the runs: the number of files, and the length of the newest.
    pub fn end_position(&self) -> (usize, u64) {
        (self.files.len(), self.files.last().map_or(0, |file| file.length))
    }

    /// Discards what was appended after `mark`. A file that was created since then stays, but is empty.
    pub fn truncate_to(&mut self, mark: (usize, u64)) {
        let length = if self.files.len() == mark.0 { mark.1 } else { file::HEADER_LEN as u64 };
        if let Some(newest) = self.files.last_mut() {
            newest.length = length;
        }
    }

    fn roll(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        let number = self.files.last().map_or(0, |f| f.id + 1);
        let path = self.dir.join(Self::name(number));
        let mut file = File::create(&path).map_err(StorageError::io("cannot create", &path))?;
        file.write_all(&file::header(FileKind::KeyRun)).map_err(StorageError::io("cannot write", &path))?;
        self.files.push(FileLength { id: number, length: file::HEADER_LEN as u64 });
        self.first_indexes.push(None);
        self.open = Some(file);
        self.dirty = true;
        Ok(())
    }

    /// Flushes what was written.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        if let (true, Some(file), Some(run)) = (self.dirty, &self.open, self.files.last()) {
            file.sync_data().map_err(StorageError::flush(&self.dir.join(Self::name(run.id))))?;
        }
        self.dirty = false;
        Ok(())
    }

    /// The files' numbers and written lengths.
    pub fn files(&self) -> &[FileLength] {
        &self.files
    }
}

/// Raft index of the first run in a file.
fn first(file: &File, path: &Path, length: u64) -> Result<Option<LogIndex>, StorageError> {
    let start = file::HEADER_LEN as u64;
    if length <= start {
        return Ok(None);
    }
    let mut head = [0; FRAME_HEADER_LEN];
    let cut = |_| StorageError::corrupt(path, start, "a frame is truncated");
    file.read_exact_at(&mut head, start).map_err(cut)?;
    let frame = u64::from(u32::from_le_bytes([head[0], head[1], head[2], head[3]])) + FRAME_HEADER_LEN as u64;
    if frame > length - start {
        return Err(StorageError::corrupt(path, start, "a frame is truncated"));
    }
    let mut bytes = vec![0; usize::try_from(frame).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, start).map_err(cut)?;
    let mut found = Vec::new();
    frames(path, bytes.into(), &mut found)?;
    Ok(found.first().and_then(index_of))
}

fn read(path: &Path, length: u64, out: &mut Vec<Bytes>) -> Result<(), StorageError> {
    let file = file::open_shared(path).map_err(StorageError::io("cannot open", path))?;
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, 0).map_err(StorageError::unreadable(path, 0))?;
    frames(path, Bytes::from(bytes).slice(file::HEADER_LEN..), out)
}

/// Reads the runs of the entries `from..=through` from the files of one generation.
pub(crate) fn read_range(
    dir: &Path,
    files: &[FileLength],
    (from, through): (LogIndex, LogIndex),
) -> Result<Vec<KeyRun>, StorageError> {
    let mut found = Vec::new();
    for (at, file) in files.iter().enumerate() {
        let first_of = |file: &FileLength| {
            let path = dir.join(KeyRuns::name(file.id));
            let opened = file::open_shared(&path).map_err(StorageError::io("cannot open", &path))?;
            first(&opened, &path, file.length)
        };
        let first = match first_of(file) {
            // Retention may delete the oldest files meanwhile. The range is then in later files, or gone too.
            Err(error) if error.is_missing() => continue,
            first => first?,
        };
        if first.is_some_and(|first| first > through) {
            break;
        }
        if let Some(next) = files.get(at + 1) {
            if first_of(next)?.is_some_and(|next| next <= from) {
                continue;
            }
        }
        let path = dir.join(KeyRuns::name(file.id));
        let mut frames = Vec::new();
        match read(&path, file.length, &mut frames) {
            Err(error) if error.is_missing() => continue,
            done => done?,
        }
        for frame in frames {
            let damaged = |error: BadKeyRun| StorageError::corrupt(&path, 0, error.to_string());
            let (run, _) = KeyRun::parse(&frame).map_err(damaged)?;
            if from <= run.index && run.index <= through {
                found.push(run);
            }
        }
    }
    Ok(found)
}

/// Loads the key index blocks that the state machine in `checkpoint` uses. Missing ones are rebuilt from its key runs.
pub(crate) fn key_blocks(
    index: &KeyIndex,
    partitions: &Path,
    group: RaftGroupId,
    checkpoint: &Checkpoint,
) -> Result<Vec<Arc<KeyBlock>>, StorageError> {
    let dir = generation_dir(&group_dir(partitions, group), checkpoint.generation);
    let runs = |name: &BlockName| read_range(&dir, &checkpoint.runs, (name.from, name.through));
    partition::key_blocks(&checkpoint.state)
        .iter()
        .map(|name| index.load_or_rebuild(group, name, || runs(name)))
        .collect()
}

fn index_of(run: &Bytes) -> Option<LogIndex> {
    KeyRun::parse(run).ok().map(|(run, _)| run.index)
}

/// Verifies the frames in the bytes after a file's header, and appends them to `out`.
pub(crate) fn frames(path: &Path, mut bytes: Bytes, out: &mut Vec<Bytes>) -> Result<(), StorageError> {
    let mut position = file::HEADER_LEN as u64;
    while !bytes.is_empty() {
        let cut = || StorageError::corrupt(path, position, "a frame is truncated");
        let head = bytes.get(..FRAME_HEADER_LEN).ok_or_else(cut)?;
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let crc = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
        if bytes.len() < FRAME_HEADER_LEN + length {
            return Err(cut());
        }
        let frame = bytes.slice(FRAME_HEADER_LEN..FRAME_HEADER_LEN + length);
        if crc32c::crc32c(&frame) != crc {
            return Err(StorageError::corrupt(path, position, "a frame fails its checksum"));
        }
        out.push(frame);
        position += (FRAME_HEADER_LEN + length) as u64;
        bytes = bytes.slice(FRAME_HEADER_LEN + length..);
    }
    Ok(())
}
