//! The interface to the storage threads: one queue of commands each. A group always uses the same queue. Groups are
//! named by their storage IDs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_node_core::node::effect::AppliedEntry;
use quorate_node_core::partition::Digest;
use quorate_proto::control::Shard;
use quorate_proto::ids::{LogIndex, Offset, RaftGroupId, ReplicaId, Term};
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

/// Appends that have not been sent to the storage thread yet. Those of one group are merged, and written at once.
#[derive(Default)]
struct BufferedAppends {
    groups: BTreeMap<RaftGroupId, Append>,
    bytes: u64,
}

/// Consecutive applied entries of one group.
#[derive(Default)]
pub(super) struct Append {
    pub entries: Vec<AppliedEntry>,
    /// The bytes that each call has added to its counter.
    pub charges: Vec<(u64, Arc<AtomicU64>)>,
}

pub(super) enum Command {
    Open { group: RaftGroupId },
    CommitSnapshot { group: RaftGroupId, snapshot: CompleteSnapshot, reply: Sender<Result<Checkpoint, StorageError>> },
    Append(RaftGroupId, Append),
    Checkpoint { group: RaftGroupId, index: LogIndex, term: Term, state: Bytes },
    BuildSnapshot { group: RaftGroupId, to: ReplicaId },
    Staged { group: RaftGroupId, checkpoint: Checkpoint },
    Install { group: RaftGroupId, index: LogIndex, state: Bytes },
    Discard { group: RaftGroupId, index: LogIndex },
    PurgeAbandoned { group: RaftGroupId },
    DeleteOldGenerations { group: RaftGroupId },
    CheckpointDurable { group: RaftGroupId, index: LogIndex },
    Survey { group: RaftGroupId, low: Offset, upload_start: Offset },
    StartAt { group: RaftGroupId, offset: Offset, digest: Digest },
    Roll { group: RaftGroupId },
    Remove { group: RaftGroupId },
    DurableFiles { reply: Sender<Vec<(RaftGroupId, Vec<SnapshotFile>)>> },
    Flush { group: RaftGroupId, reply: oneshot::Sender<Result<FlushedFiles, StorageError>> },
    Damaged { group: RaftGroupId, reason: String },
    Read { group: RaftGroupId, read: Read },
    Stop,
}

/// A read sees every append that was queued before it.
pub(super) enum Read {
    Segment { offset: Offset, reply: Sender<Result<Option<SegmentView>, StorageError>> },
    KeyRuns { reply: Sender<Result<(PathBuf, Vec<FileLength>), StorageError>> },
    ReusableSegments { reply: Sender<Result<ReusableSegments, StorageError>> },
    OffsetAt { time: LogTime, reply: oneshot::Sender<Result<Offset, StorageError>> },
    OffsetOfLast { bytes: u64, reply: oneshot::Sender<Result<(Offset, u64), StorageError>> },
}

/// The sending end of one storage thread's queue.
pub(super) struct Queue {
    commands: Sender<Command>,
    buffered: Mutex<BufferedAppends>,
    hang_detector: Arc<HangDetector>,
}

impl Queue {
    /// The receiver of `commands` executes them in order.
    pub fn new(commands: Sender<Command>, hang_detector: Arc<HangDetector>) -> Self {
        Self { commands, buffered: Mutex::default(), hang_detector }
    }

    fn buffered(&self) -> MutexGuard<'_, BufferedAppends> {
        self.buffered.lock()
    }

    /// Sends the buffered appends and then `command`, which preserves the order of each group's calls.
    fn send(&self, command: Option<Command>) {
        let mut buffered = self.buffered();
        let appends = std::mem::take(&mut buffered.groups).into_iter();
        for command in appends.map(|(group, append)| Command::Append(group, append)).chain(command) {
            // The thread ends only after `stop` or after reporting `Failed`, so a failed send loses nothing that was
            // promised.
            let _ = self.commands.send(command);
        }
        buffered.bytes = 0;
    }
}

/// Sends commands to the storage threads.
#[derive(Clone)]
pub struct StorageHandle {
    queues: Arc<[Queue]>,
    queued_bytes: Arc<AtomicU64>,
    stopping: Arc<AtomicBool>,
}

impl StorageHandle {
    /// Each thread subtracts its finished appends from `queued_bytes`.
    pub(super) fn new(queues: Vec<Queue>, queued_bytes: Arc<AtomicU64>, stopping: Arc<AtomicBool>) -> Self {
        Self { queues: queues.into(), queued_bytes, stopping }
    }

    /// How long the storage disk has hung, or zero (protocol B4).
    #[must_use]
    pub fn hung_for(&self) -> Duration {
        self.queues.iter().map(|queue| queue.hang_detector.hung_for()).max().unwrap_or_default()
    }

    fn queue(&self, group: RaftGroupId) -> &Queue {
        &self.queues[Shard::of(group, self.queues.len() as u32).index()]
    }

    fn send(&self, group: RaftGroupId, command: Command) {
        self.queue(group).send(Some(command));
    }

    /// Creates the group's files, unless it has some already.
    pub fn open(&self, group: RaftGroupId) {
        self.send(group, Command::Open { group });
    }

    /// Appends applied entries, in order. `queued_bytes` counts the group's bytes in the queue.
    pub fn append(&self, group: RaftGroupId, entries: Vec<AppliedEntry>, queued_bytes: &Arc<AtomicU64>) {
        let bytes = entries
            .iter()
            .map(|e| 64 + e.keys.len() + e.batches.iter().map(|b| b.prefix.len() + b.body.len()).sum::<usize>())
            .sum::<usize>() as u64;
        queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let queue = self.queue(group);
        let mut buffered = queue.buffered();
        buffered.bytes += bytes;
        let append = buffered.groups.entry(group).or_default();
        append.entries.extend(entries);
        append.charges.push((bytes, Arc::clone(queued_bytes)));
        if buffered.bytes >= MAX_BUFFERED_BYTES {
            drop(buffered);
            queue.send(None);
        }
    }

    /// Sends the buffered appends. Call it on every tick. No client waits for these writes, because the WAL and the
    /// tail cache have the entries, so waking the thread for each one would be wasted.
    pub fn flush_buffered(&self) {
        self.queues.iter().for_each(|queue| queue.send(None));
    }

    /// Whether appends are buffered.
    #[must_use]
    pub fn has_buffered(&self) -> bool {
        self.queues.iter().any(|queue| !queue.buffered().groups.is_empty())
    }

    /// The queued bytes of all groups.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Flushes the group's files. The thread answers with `Checkpointed`.
    pub fn checkpoint(&self, group: RaftGroupId, index: LogIndex, term: Term, state: Bytes) {
        self.send(group, Command::Checkpoint { group, index, term, state });
    }

    /// Lists the files of the newest checkpoint, if there is one. The thread answers with `SnapshotReady`.
    pub fn build_snapshot(&self, group: RaftGroupId, to: ReplicaId) {
        self.send(group, Command::BuildSnapshot { group, to });
    }

    /// Installs the staged snapshot at `index`, with `state` as its state machine. The thread answers with `Installed`.
    pub fn install(&self, group: RaftGroupId, index: LogIndex, state: Bytes) {
        self.send(group, Command::Install { group, index, state });
    }

    /// Deletes the staged snapshot at `index`, which the core has refused.
    pub fn discard(&self, group: RaftGroupId, index: LogIndex) {
        self.send(group, Command::Discard { group, index });
    }

    /// Deletes the group's abandoned snapshot transfers.
    pub(super) fn purge_abandoned(&self, group: RaftGroupId) {
        self.send(group, Command::PurgeAbandoned { group });
    }

    /// Deletes older generations. Call it once the installed snapshot is durable in the WAL.
    pub fn delete_old_generations(&self, group: RaftGroupId) {
        self.send(group, Command::DeleteOldGenerations { group });
    }

    /// Deletes the files that the checkpoint at `index` omits. Call it once that checkpoint is durable in the WAL.
    pub fn checkpoint_durable(&self, group: RaftGroupId, index: LogIndex) {
        self.send(group, Command::CheckpointDurable { group, index });
    }

    /// Measures the segments for retention, given the low watermark `low`. The thread answers with `Surveyed`.
    pub fn survey(&self, group: RaftGroupId, low: Offset, upload_start: Offset) {
        self.send(group, Command::Survey { group, low, upload_start });
    }

    /// Makes the first segment of an empty group start at `offset`, with this digest (protocol T5).
    pub fn start_at(&self, group: RaftGroupId, offset: Offset, digest: Digest) {
        self.send(group, Command::StartAt { group, offset, digest });
    }

    /// Starts a new segment for later appends.
    pub fn roll(&self, group: RaftGroupId) {
        self.send(group, Command::Roll { group });
    }

    /// Deletes all files of the group. The thread answers with `Removed`.
    pub fn remove(&self, group: RaftGroupId) {
        self.send(group, Command::Remove { group });
    }

    /// The checkpointed files of all undamaged groups, with their flushed lengths. `None` if the storage has stopped.
    pub(super) fn durable_files(&self) -> Option<Vec<(RaftGroupId, Vec<SnapshotFile>)>> {
        let mut all = Vec::new();
        for queue in self.queues.iter() {
            let (reply, response) = std::sync::mpsc::channel();
            queue.send(Some(Command::DurableFiles { reply }));
            all.extend(response.recv().ok()?);
        }
        Some(all)
    }

    /// Flushes all earlier appends of the group, and describes its files for verification.
    ///
    /// # Errors
    /// `Corrupt` if its files are known to be damaged, `UnknownGroup`, or `Stopped`.
    pub async fn flush(&self, group: RaftGroupId) -> Result<FlushedFiles, StorageError> {
        let (reply, response) = oneshot::channel();
        self.send(group, Command::Flush { group, reply });
        response.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Marks the group's files as damaged, so that they are no longer served (protocol B6).
    pub fn report_damage(&self, group: RaftGroupId, reason: String) {
        self.send(group, Command::Damaged { group, reason });
    }

    /// Turns a complete, flushed snapshot into a new generation of the group's files. Blocks.
    ///
    /// # Errors
    /// `UnknownGroup` if the replica is gone, `Stopped`, or an I/O error.
    pub(super) fn commit_snapshot(
        &self,
        group: RaftGroupId,
        snapshot: CompleteSnapshot,
    ) -> Result<Checkpoint, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(group, Command::CommitSnapshot { group, snapshot, reply });
        response.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// Registers a snapshot whose files and key index blocks are ready for installation.
    pub(super) fn staged(&self, group: RaftGroupId, checkpoint: Checkpoint) {
        self.send(group, Command::Staged { group, checkpoint });
    }

    /// The segment that holds the record at `offset`, or `None` if there is no such record yet. Blocks, so do not call
    /// it on a runtime's thread.
    ///
    /// # Errors
    /// `Corrupt`, `BelowFirst`, `UnknownGroup`, or an I/O error.
    pub fn segment(&self, group: RaftGroupId, offset: Offset) -> Result<Option<SegmentView>, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(group, Command::Read { group, read: Read::Segment { offset, reply } });
        response.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// The closed segments in the newest checkpoint of an undamaged replica. Blocks.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub(super) fn reusable_segments(&self, group: RaftGroupId) -> Result<ReusableSegments, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(group, Command::Read { group, read: Read::ReusableSegments { reply } });
        response.recv().unwrap_or(Err(StorageError::Stopped))
    }

    /// Reads the key runs of the entries in `range`, inclusive, on the calling thread. Blocks.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub fn key_runs(&self, group: RaftGroupId, range: (LogIndex, LogIndex)) -> Result<Vec<KeyRun>, StorageError> {
        let (reply, response) = std::sync::mpsc::channel();
        self.send(group, Command::Read { group, read: Read::KeyRuns { reply } });
        let (dir, files) = response.recv().unwrap_or(Err(StorageError::Stopped))?;
        runs::read_range(&dir, &files, range)
    }

    /// The offset of the first record appended at this log time or later, or the end offset if there is none.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub async fn offset_at(&self, group: RaftGroupId, time: LogTime) -> Result<Offset, StorageError> {
        let (reply, response) = oneshot::channel();
        self.send(group, Command::Read { group, read: Read::OffsetAt { time, reply } });
        response.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Approximately the offset at which the newest `bytes` of the group's segments begin, and how many of them are
    /// before the first segment.
    ///
    /// # Errors
    /// As [`Self::segment`].
    pub async fn offset_of_last(&self, group: RaftGroupId, bytes: u64) -> Result<(Offset, u64), StorageError> {
        let (reply, response) = oneshot::channel();
        self.send(group, Command::Read { group, read: Read::OffsetOfLast { bytes, reply } });
        response.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Stops the threads after the queued commands.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.queues.iter().for_each(|queue| queue.send(Some(Command::Stop)));
    }
}
