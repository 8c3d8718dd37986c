//! The interface to the storage thread: a queue of commands. Groups are named by their storage IDs.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::node::effect::AppliedEntry;
use quorate_proto::ids::{GroupId, LogIndex, Offset, ReplicaId, Term};
use quorate_proto::key_run::KeyRun;
use quorate_proto::time::LogTime;
use tokio::sync::oneshot;

use super::checkpoint::{Checkpoint, FileLength};
use super::error::StorageError;
use super::hang_detector::HangDetector;
use super::integrity::verify::FlushedFiles;
use super::keys::runs;
use super::segment::block::SegmentView;
use super::snapshot::incremental::ReusableSegments;
use super::snapshot::parts::SnapshotFile;
use super::snapshot::staging::CompleteSnapshot;

/// Appends are buffered until the next tick, any other command, or this many bytes.
const MAX_BUFFERED_BYTES: u64 = 128 * 1024;

/// Appends that the thread was not woken for yet.
#[derive(Default)]
struct BufferedAppends {
    commands: Vec<Command>,
    bytes: u64,
}

pub(super) enum Command {
    Open { group: GroupId },
    CommitSnapshot { group: GroupId, snapshot: CompleteSnapshot, reply: Sender<Result<Checkpoint, StorageError>> },
    Append { group: GroupId, entries: Vec<AppliedEntry>, bytes: u64, waiting: Arc<AtomicU64> },
    Checkpoint { group: GroupId, index: LogIndex, term: Term, state: Bytes },
    BuildSnapshot { group: GroupId, to: ReplicaId },
    Staged { group: GroupId, checkpoint: Checkpoint },
    Install { group: GroupId, index: LogIndex, state: Bytes },
    Discard { group: GroupId, index: LogIndex },
    PurgeAbandoned { group: GroupId },
    DeleteOldGenerations { group: GroupId },
    CheckpointDurable { group: GroupId, index: LogIndex },
    Survey { group: GroupId, low: Offset },
    Roll { group: GroupId },
    Remove { group: GroupId },
    DurableFiles { reply: Sender<Vec<(GroupId, Vec<SnapshotFile>)>> },
    Flush { group: GroupId, reply: oneshot::Sender<Result<FlushedFiles, StorageError>> },
    Damaged { group: GroupId, reason: String },
    Read { group: GroupId, read: Read },
    Stop,
}

/// A read sees every append that was queued before it.
pub(super) enum Read {
    Segment { offset: Offset, reply: Sender<Result<Option<SegmentView>, StorageError>> },
    KeyRuns { reply: Sender<Result<(PathBuf, Vec<FileLength>), StorageError>> },
    ReusableSegments { reply: Sender<Result<ReusableSegments, StorageError>> },
    OffsetAt { time: LogTime, reply: oneshot::Sender<Result<Offset, StorageError>> },
    OffsetOfLast { bytes: u64, reply: oneshot::Sender<Result<Offset, StorageError>> },
}

/// Sends commands to the storage thread.
#[derive(Clone)]
pub struct StorageHandle {
    commands: Sender<Command>,
    queued_bytes: Arc<AtomicU64>,
    buffered: Arc<Mutex<BufferedAppends>>,
    stopping: Arc<AtomicBool>,
    hang_detector: Arc<HangDetector>,
}

impl StorageHandle {
    /// Whoever holds the other end of `commands` does them in order, and subtracts from `waiting` what it has done.
    pub(super) fn new(
        commands: Sender<Command>,
        queued_bytes: Arc<AtomicU64>,
        stopping: Arc<AtomicBool>,
        hang_detector: Arc<HangDetector>,
    ) -> Self {
        Self { commands, queued_bytes, buffered: Arc::default(), stopping, hang_detector }
    }

    /// How long the storage disk has hung, or zero (protocol B4).
    #[must_use]
    pub fn hung_for(&self) -> Duration {
        self.hang_detector.hung_for()
    }

    /// Everything that was held back, then `command`: the order of the calls is kept.
    fn send(&self, command: Command) {
        let mut buffered = self.buffered.lock().expect("no thread panics while it holds the queue");
        for command in buffered.commands.drain(..).chain([command]) {
            self.enqueue(command);
        }
        buffered.bytes = 0;
    }

    fn enqueue(&self, command: Command) {
        // The thread ends only after `stop` or after it reported `Failed`: nothing is lost that was promised.
        let _ = self.commands.send(command);
    }

    /// A group without files yet.
    pub fn open(&self, group: GroupId) {
        self.send(Command::Open { group });
    }

    /// Applied entries, in order. `waiting` counts the group's bytes in the queue.
    pub fn append(&self, group: GroupId, entries: Vec<AppliedEntry>, queued_bytes: &Arc<AtomicU64>) {
        let bytes = entries
            .iter()
            .map(|e| 64 + e.keys.len() + e.batches.iter().map(|b| b.prefix.len() + b.body.len()).sum::<usize>())
            .sum::<usize>() as u64;
        queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let command = Command::Append { group, entries, bytes, waiting: Arc::clone(queued_bytes) };
        let mut buffered = self.buffered.lock().expect("no thread panics while it holds the queue");
        buffered.bytes += bytes;
        buffered.commands.push(command);
        if buffered.bytes >= MAX_BUFFERED_BYTES {
            drop(buffered);
            self.flush_buffered();
        }
    }

    /// Sends the buffered appends. Call it on every tick. No client waits for these writes, because the WAL and the
    /// tail cache have the entries, so waking the thread for each one would be wasted.
    pub fn flush_buffered(&self) {
        let mut buffered = self.buffered.lock().expect("no thread panics while it holds the queue");
        for command in buffered.commands.drain(..) {
            self.enqueue(command);
        }
        buffered.bytes = 0;
    }

    /// Whether appends are buffered.
    #[must_use]
    pub fn has_buffered(&self) -> bool {
        !self.buffered.lock().expect("no thread panics while it holds the queue").commands.is_empty()
    }

    /// Bytes in the queue, all groups.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Flush everything of the group; then `Checkpointed`.
    pub fn checkpoint(&self, group: GroupId, index: LogIndex, term: Term, state: Bytes) {
        self.send(Command::Checkpoint { group, index, term, state });
    }

    /// Then `SnapshotReady`, if there is a checkpoint.
    pub fn build_snapshot(&self, group: GroupId, to: ReplicaId) {
        self.send(Command::BuildSnapshot { group, to });
    }

    /// Installs the staged snapshot at `index`, with `state` as its state machine. Then `Installed`.
    pub fn install(&self, group: GroupId, index: LogIndex, state: Bytes) {
        self.send(Command::Install { group, index, state });
    }

    /// Deletes the staged snapshot at `index`, which the core has refused.
    pub fn discard(&self, group: GroupId, index: LogIndex) {
        self.send(Command::Discard { group, index });
    }

    /// Deletes the group's abandoned snapshot transfers.
    pub(super) fn purge_abandoned(&self, group: GroupId) {
        self.send(Command::PurgeAbandoned { group });
    }

    /// Deletes older generations. Call it once the installed snapshot is durable in the WAL.
    pub fn delete_old_generations(&self, group: GroupId) {
        self.send(Command::DeleteOldGenerations { group });
    }

    /// Deletes the files that the checkpoint at `index` omits. Call it once that checkpoint is durable in the WAL.
    pub fn checkpoint_durable(&self, group: GroupId, index: LogIndex) {
        self.send(Command::CheckpointDurable { group, index });
    }

    /// Then `Surveyed`. `low`: the first offset that may still be read.
    pub fn survey(&self, group: GroupId, low: Offset) {
        self.send(Command::Survey { group, low });
    }

    /// Starts a new segment for later appends.
    pub fn roll(&self, group: GroupId) {
        self.send(Command::Roll { group });
    }

    /// Deletes everything of the group; then `Removed`.
    pub fn remove(&self, group: GroupId) {
        self.send(Command::Remove { group });
    }

    /// Files that checkpoints cover, with the lengths that never change; `None` once the storage has stopped.
    pub(super) fn durable_files(&self) -> Option<Vec<(GroupId, Vec<SnapshotFile>)>> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(Command::DurableFiles { reply });
        response.recv().ok()
    }

    /// Flushes all earlier appends of the group, and describes its files for verification.
    ///
    /// # Errors
    /// `Corrupt` if its files are known to be damaged, `UnknownGroup`, or `Stopped`.
    pub async fn flush(&self, group: GroupId) -> Result<FlushedFiles, StorageError> {
        let (reply, response) = oneshot::channel();
        self.send(Command::Flush { group, reply });
        response.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// The group's files were found damaged (B6).
    pub fn report_damage(&self, group: GroupId, reason: String) {
        self.send(Command::Damaged { group, reason });
    }

    /// Turns a complete, flushed snapshot into a new generation of the group's files. Blocks.
    ///
    /// # Errors
    /// `UnknownGroup` if the replica is gone, `Stopped`, or an I/O error.
    pub(super) fn commit_snapshot(
        &self,
        group: GroupId,
        snapshot: CompleteSnapshot,
    ) -> Result<Checkpoint, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(Command::CommitSnapshot { group, snapshot, reply });
        response.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// Registers a snapshot whose files and key index blocks are ready for installation.
    pub(super) fn staged(&self, group: GroupId, checkpoint: Checkpoint) {
        self.send(Command::Staged { group, checkpoint });
    }

    /// The segment that holds the record at `offset`, or `None` if there is no such record yet. Blocks, so do not call
    /// it on a runtime's thread.
    ///
    /// # Errors
    /// `Corrupt`, `BelowFirst`, `UnknownGroup`, or an I/O error.
    pub fn segment(&self, group: GroupId, offset: Offset) -> Result<Option<SegmentView>, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(Command::Read { group, read: Read::Segment { offset, reply } });
        response.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// Closed segments of a sound replica, as its newest durable checkpoint names them. Blocks.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub(super) fn reusable_segments(&self, group: GroupId) -> Result<ReusableSegments, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(Command::Read { group, read: Read::ReusableSegments { reply } });
        response.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// The key runs of the entries `from ..= through`. Blocks, and reads them here.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub fn key_runs(&self, group: GroupId, range: (LogIndex, LogIndex)) -> Result<Vec<KeyRun>, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(Command::Read { group, read: Read::KeyRuns { reply } });
        let (dir, files) = response.recv().unwrap_or(Err(StorageError::Stopped))?;
        runs::read_range(&dir, &files, range)
    }

    /// The offset before the first record that was appended at this log time or later; the end if there is none.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub async fn offset_at(&self, group: GroupId, time: LogTime) -> Result<Offset, StorageError> {
        let (reply, response) = oneshot::channel();
        self.send(Command::Read { group, read: Read::OffsetAt { time, reply } });
        response.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Approximately the offset at which the newest `bytes` of the group's segments begin.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub async fn offset_of_last(&self, group: GroupId, bytes: u64) -> Result<Offset, StorageError> {
        let (reply, response) = oneshot::channel();
        self.send(Command::Read { group, read: Read::OffsetOfLast { bytes, reply } });
        response.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Ends the thread once the queue is done.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.send(Command::Stop);
    }
}
