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
use super::hang_detector::Busy;
use super::integrity::verify::Stored;
use super::keys::runs;
use super::segment::block::SegmentView;
use super::snapshot::incremental::Own;
use super::snapshot::parts::SnapshotFile;
use super::snapshot::staging::Whole;

/// Appends are buffered until the next tick, any other command, or this many bytes.
const HELD_BYTES: u64 = 128 * 1024;

/// Appends that the thread was not woken for yet.
#[derive(Default)]
struct Held {
    commands: Vec<Command>,
    bytes: u64,
}

pub(super) enum Command {
    Open { group: GroupId },
    Place { group: GroupId, whole: Whole, reply: Sender<Result<Checkpoint, StorageError>> },
    Append { group: GroupId, entries: Vec<AppliedEntry>, bytes: u64, waiting: Arc<AtomicU64> },
    Checkpoint { group: GroupId, index: LogIndex, term: Term, state: Bytes },
    BuildSnapshot { group: GroupId, to: ReplicaId },
    Staged { group: GroupId, checkpoint: Checkpoint },
    Install { group: GroupId, index: LogIndex, state: Bytes },
    Discard { group: GroupId, index: LogIndex },
    Clean { group: GroupId },
    Retire { group: GroupId },
    Covered { group: GroupId, index: LogIndex },
    Survey { group: GroupId, low: Offset },
    Roll { group: GroupId },
    Remove { group: GroupId },
    DurableFiles { reply: Sender<Vec<(GroupId, Vec<SnapshotFile>)>> },
    Flushed { group: GroupId, reply: oneshot::Sender<Result<Stored, StorageError>> },
    Damaged { group: GroupId, reason: String },
    Read { group: GroupId, read: Read },
    Stop,
}

/// A read sees every append that was queued before it.
pub(super) enum Read {
    Segment { offset: Offset, reply: Sender<Result<Option<SegmentView>, StorageError>> },
    KeyRuns { reply: Sender<Result<(PathBuf, Vec<FileLength>), StorageError>> },
    Own { reply: Sender<Result<Own, StorageError>> },
    OffsetAt { time: LogTime, reply: oneshot::Sender<Result<Offset, StorageError>> },
    OffsetOfLast { bytes: u64, reply: oneshot::Sender<Result<Offset, StorageError>> },
}

/// Sends commands to the storage thread.
#[derive(Clone)]
pub struct StorageHandle {
    commands: Sender<Command>,
    waiting: Arc<AtomicU64>,
    held: Arc<Mutex<Held>>,
    stopping: Arc<AtomicBool>,
    busy: Arc<Busy>,
}

impl StorageHandle {
    /// Whoever holds the other end of `commands` does them in order, and subtracts from `waiting` what it has done.
    pub(super) fn new(
        commands: Sender<Command>,
        waiting: Arc<AtomicU64>,
        stopping: Arc<AtomicBool>,
        busy: Arc<Busy>,
    ) -> Self {
        Self { commands, waiting, held: Arc::default(), stopping, busy }
    }

    /// How long the storage disk has hung, or zero (protocol B4).
    #[must_use]
    pub fn hung(&self) -> Duration {
        self.busy.hung()
    }

    /// Everything that was held back, then `command`: the order of the calls is kept.
    fn send(&self, command: Command) {
        let mut held = self.held.lock().expect("no thread panics while it holds the queue");
        for command in held.commands.drain(..).chain([command]) {
            self.hand_over(command);
        }
        held.bytes = 0;
    }

    fn hand_over(&self, command: Command) {
        // The thread ends only after `stop` or after it reported `Failed`: nothing is lost that was promised.
        let _ = self.commands.send(command);
    }

    /// A group without files yet.
    pub fn open(&self, group: GroupId) {
        self.send(Command::Open { group });
    }

    /// Applied entries, in order. `waiting` counts the group's bytes in the queue.
    pub fn append(&self, group: GroupId, entries: Vec<AppliedEntry>, waiting: &Arc<AtomicU64>) {
        let bytes = entries
            .iter()
            .map(|e| 64 + e.keys.len() + e.batches.iter().map(|b| b.prefix.len() + b.body.len()).sum::<usize>())
            .sum::<usize>() as u64;
        waiting.fetch_add(bytes, Ordering::Relaxed);
        self.waiting.fetch_add(bytes, Ordering::Relaxed);
        let command = Command::Append { group, entries, bytes, waiting: Arc::clone(waiting) };
        let mut held = self.held.lock().expect("no thread panics while it holds the queue");
        held.bytes += bytes;
        held.commands.push(command);
        if held.bytes >= HELD_BYTES {
            drop(held);
            self.write_held();
        }
    }

    /// Sends the buffered appends. Call it on every tick. No client waits for these writes, because the WAL and the
    /// tail cache have the entries, so waking the thread for each one would be wasted.
    pub fn write_held(&self) {
        let mut held = self.held.lock().expect("no thread panics while it holds the queue");
        for command in held.commands.drain(..) {
            self.hand_over(command);
        }
        held.bytes = 0;
    }

    /// Whether appends are buffered.
    #[must_use]
    pub fn holds(&self) -> bool {
        !self.held.lock().expect("no thread panics while it holds the queue").commands.is_empty()
    }

    /// Bytes in the queue, all groups.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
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
    pub(super) fn clean(&self, group: GroupId) {
        self.send(Command::Clean { group });
    }

    /// Deletes older generations. Call it once the installed snapshot is durable in the WAL.
    pub fn retire(&self, group: GroupId) {
        self.send(Command::Retire { group });
    }

    /// Deletes the files that the checkpoint at `index` omits. Call it once that checkpoint is durable in the WAL.
    pub fn covered(&self, group: GroupId, index: LogIndex) {
        self.send(Command::Covered { group, index });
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
        let (reply, answer) = std::sync::mpsc::channel();
        self.send(Command::DurableFiles { reply });
        answer.recv().ok()
    }

    /// Flushes all earlier appends of the group, and describes its files for verification.
    ///
    /// # Errors
    /// `Corrupt` if its files are known to be damaged, `UnknownGroup`, or `Stopped`.
    pub async fn flushed(&self, group: GroupId) -> Result<Stored, StorageError> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::Flushed { group, reply });
        answer.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// The group's files were found damaged (B6).
    pub fn damaged(&self, group: GroupId, reason: String) {
        self.send(Command::Damaged { group, reason });
    }

    /// Turns a complete, flushed snapshot into a new generation of the group's files. Blocks.
    ///
    /// # Errors
    /// `UnknownGroup` if the replica is gone, `Stopped`, or an I/O error.
    pub(super) fn place(&self, group: GroupId, whole: Whole) -> Result<Checkpoint, StorageError> {
        let (reply, answer) = std::sync::mpsc::channel();
        self.send(Command::Place { group, whole, reply });
        answer.recv().unwrap_or(Err(StorageError::Stopped))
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
        let (reply, answer) = std::sync::mpsc::channel();
        self.send(Command::Read { group, read: Read::Segment { offset, reply } });
        answer.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// Closed segments of a sound replica, as its newest durable checkpoint names them. Blocks.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub(super) fn own(&self, group: GroupId) -> Result<Own, StorageError> {
        let (reply, answer) = std::sync::mpsc::channel();
        self.send(Command::Read { group, read: Read::Own { reply } });
        answer.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// The key runs of the entries `from ..= through`. Blocks, and reads them here.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub fn key_runs(&self, group: GroupId, range: (LogIndex, LogIndex)) -> Result<Vec<KeyRun>, StorageError> {
        let (reply, answer) = std::sync::mpsc::channel();
        self.send(Command::Read { group, read: Read::KeyRuns { reply } });
        let (dir, files) = answer.recv().unwrap_or(Err(StorageError::Stopped))?;
        runs::between(&dir, &files, range)
    }

    /// The offset before the first record that was appended at this log time or later; the end if there is none.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub async fn offset_at(&self, group: GroupId, time: LogTime) -> Result<Offset, StorageError> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::Read { group, read: Read::OffsetAt { time, reply } });
        answer.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Approximately the offset at which the newest `bytes` of the group's segments begin.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub async fn offset_of_last(&self, group: GroupId, bytes: u64) -> Result<Offset, StorageError> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::Read { group, read: Read::OffsetOfLast { bytes, reply } });
        answer.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Ends the thread once the queue is done.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.send(Command::Stop);
    }
}
