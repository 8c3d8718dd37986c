//! The storage threads. Each owns the files of some groups, executes their commands in order, and reports what has
//! become durable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use quorate_host::space::is_resource_exhausted;
use quorate_node_core::node::retention::SegmentSurvey;
use quorate_node_core::node::StateMachineImage;
use quorate_proto::control::Shard;
use quorate_proto::ids::{LogIndex, RaftGroupId, ReplicaId};

use super::checkpoint::Checkpoint;
use super::error::StorageError;
use super::file;
use super::handle::{Append, Command, Queue, Read, StorageHandle};
use super::hang_detector::HangDetector;
use super::integrity::scrub;
use super::keys::runs::key_blocks;
use super::partition::PartitionFiles;
use super::paths::{generation_dir, group_dir};
use super::snapshot::parts::SnapshotFile;
use super::snapshot::staged::StagedSnapshots;
use super::snapshot::staging;
use super::trash::Trash;
use crate::storage::keys::index::KeyIndex;

/// A shorter queue is not reported.
const REPORTED_BACKLOG_BYTES: u64 = 4 << 20;

/// A write that failed on a full disk is retried after this delay.
const DISK_FULL_RETRY: std::time::Duration = std::time::Duration::from_millis(50);

/// The location of the storage and the size of its segments.
#[derive(Clone, Debug)]
pub struct StorageSettings {
    /// `data_dir/partitions`.
    pub partitions: PathBuf,
    /// A segment is closed at this length.
    pub segment_bytes: u64,
}

/// A notice for the shell. Groups are named by their storage IDs.
#[derive(Debug)]
pub enum StorageNotice {
    /// Everything up to the checkpoint's index is flushed.
    Checkpointed {
        /// The group.
        group: RaftGroupId,
        /// The checkpoint to write to the WAL.
        checkpoint: Checkpoint,
    },
    /// A snapshot is ready to be sent.
    SnapshotReady {
        /// The group.
        group: RaftGroupId,
        /// The replica that needs it.
        to: ReplicaId,
        /// Its position and state.
        checkpoint: Checkpoint,
        /// Its files.
        files: Vec<SnapshotFile>,
    },
    /// A staged snapshot has replaced the group's files.
    Installed {
        /// The group.
        group: RaftGroupId,
        /// Its checkpoint, of the new generation.
        checkpoint: Checkpoint,
        /// The state machine in it.
        image: StateMachineImage,
    },
    /// The sizes and ages of the group's segments, for retention.
    Surveyed {
        /// The group.
        group: RaftGroupId,
        /// Its segments.
        usage: SegmentSurvey,
    },
    /// The queue of the group shrank to this many bytes.
    Backlog {
        /// The group.
        group: RaftGroupId,
        /// Bytes still queued.
        bytes: u64,
    },
    /// The group's files have been deleted.
    Removed {
        /// The group.
        group: RaftGroupId,
    },
    /// A write failed for lack of space, and is being retried (protocol B5).
    DiskFull,
    /// The group's files are damaged and are no longer served (protocol B6).
    Damaged {
        /// The group.
        group: RaftGroupId,
        /// A description of the damage.
        reason: String,
    },
    /// A write or flush failed, or a required file is damaged. The thread has stopped (protocol B3).
    Failed(StorageError),
}

impl StorageNotice {
    /// The group that it concerns, if it concerns only one.
    #[must_use]
    pub fn group(&self) -> Option<RaftGroupId> {
        match self {
            Self::Checkpointed { group, .. }
            | Self::SnapshotReady { group, .. }
            | Self::Installed { group, .. }
            | Self::Surveyed { group, .. }
            | Self::Backlog { group, .. }
            | Self::Removed { group }
            | Self::Damaged { group, .. } => Some(*group),
            Self::DiskFull | Self::Failed(_) => None,
        }
    }
}

/// The files of all partitions, until the storage threads take them over.
pub struct Storage {
    settings: StorageSettings,
    groups: BTreeMap<RaftGroupId, PartitionFiles>,
    /// Groups whose files stay untouched, because they failed to recover or their replica is being replaced.
    preserved: BTreeSet<RaftGroupId>,
    staged: StagedSnapshots,
    /// Groups that were found damaged while running. Their files are no longer served (protocol B6).
    damaged: BTreeMap<RaftGroupId, String>,
    trash: Trash,
    space_level: Arc<AtomicU32>,
    /// Holds the older idempotency keys. With `None`, every state machine keeps all its keys in memory.
    key_index: Option<KeyIndex>,
}

impl Storage {
    /// Opens the storage, and creates its folder if necessary.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(settings: StorageSettings) -> Result<Self, StorageError> {
        file::create_dir(&settings.partitions)?;
        let space_level = Arc::<AtomicU32>::default();
        Ok(Self {
            trash: Trash::open(&settings.partitions, Arc::clone(&space_level))?,
            space_level,
            settings,
            groups: BTreeMap::new(),
            preserved: BTreeSet::new(),
            staged: StagedSnapshots::default(),
            damaged: BTreeMap::new(),
            key_index: None,
        })
    }

    /// Sets the key index from which recovered state machines get their key blocks.
    pub fn set_key_index(&mut self, index: KeyIndex) {
        self.key_index = Some(index);
    }

    /// Opens a checkpoint's files, and loads its state machine.
    fn open_files(
        &self,
        group: RaftGroupId,
        checkpoint: &Checkpoint,
    ) -> Result<(PartitionFiles, StateMachineImage), StorageError> {
        let StorageSettings { partitions, segment_bytes } = &self.settings;
        let key_blocks = match &self.key_index {
            Some(index) => key_blocks(index, partitions, group, checkpoint)?,
            None => Vec::new(),
        };
        let covered = key_blocks.last().map_or(LogIndex::ZERO, |block| block.name().through);
        let (files, key_runs) =
            PartitionFiles::open_after(partitions, group, checkpoint.clone(), *segment_bytes, covered)?;
        Ok((files, StateMachineImage { state: checkpoint.state.clone(), key_blocks, key_runs }))
    }

    /// The shared disk space level. While space is low, files are deleted without pauses.
    #[must_use]
    pub fn space_level(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.space_level)
    }

    /// Restores a group's files to its newest checkpoint, and returns the state machine in it. Without a checkpoint the
    /// group starts empty and is applied again from the WAL.
    ///
    /// # Errors
    /// Files are missing or damaged, or an I/O error. The files are then left untouched.
    pub fn recover(
        &mut self,
        group: RaftGroupId,
        checkpoint: Option<Bytes>,
    ) -> Result<Option<Recovered>, StorageError> {
        let recovered = self.try_recover(group, checkpoint);
        if recovered.is_err() {
            self.preserved.insert(group);
        }
        recovered
    }

    fn try_recover(
        &mut self,
        group: RaftGroupId,
        checkpoint: Option<Bytes>,
    ) -> Result<Option<Recovered>, StorageError> {
        let partitions = &self.settings.partitions;
        if let Some(what) = scrub::damage_marker(partitions, group) {
            return Err(StorageError::corrupt(&group_dir(partitions, group), 0, what));
        }
        let Some(stored) = checkpoint else {
            let files = PartitionFiles::create(partitions, group, self.settings.segment_bytes)?;
            self.groups.insert(group, files);
            return Ok(None);
        };
        let checkpoint = Checkpoint::from_bytes(stored, &group_dir(partitions, group))?;
        let (files, image) = self.open_files(group, &checkpoint)?;
        files.remove_other_generations(&mut self.trash)?;
        self.groups.insert(group, files);
        Ok(Some(Recovered { checkpoint, image }))
    }

    /// Leaves a group's files untouched: their replica is being replaced, and is kept until the promotion (protocol
    /// M1).
    pub fn preserve(&mut self, group: RaftGroupId) {
        self.preserved.insert(group);
    }

    /// Starts `count` threads, at least one. They call `notify`, which must not block.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(
        mut self,
        count: u32,
        notify: impl Fn(StorageNotice) + Clone + Send + 'static,
    ) -> std::io::Result<(StorageHandle, StorageThreads)> {
        let (queued_bytes, stopping) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (mut queues, mut threads) = (Vec::new(), Vec::new());
        for shard in Shard::all(count) {
            let ((commands, inbox), hang_detector) = (std::sync::mpsc::channel(), Arc::new(HangDetector::new()));
            queues.push(Queue::new(commands, Arc::clone(&hang_detector)));
            let worker = Worker {
                storage: self.split_off(shard),
                inbox,
                notify: notify.clone(),
                queued_bytes: Arc::clone(&queued_bytes),
                stopping: Arc::clone(&stopping),
                hang_detector,
            };
            threads.push(std::thread::Builder::new().name("storage".to_owned()).spawn(move || worker.run())?);
        }
        Ok((StorageHandle::new(queues, queued_bytes, stopping), StorageThreads(threads)))
    }

    /// Takes out the groups of one thread. Nothing is staged or damaged before the start.
    fn split_off(&mut self, shard: Shard) -> Self {
        let (groups, preserved);
        (groups, self.groups) = std::mem::take(&mut self.groups).into_iter().partition(|(group, _)| shard.owns(*group));
        (preserved, self.preserved) = self.preserved.iter().partition(|group| shard.owns(**group));
        Self {
            settings: self.settings.clone(),
            groups,
            preserved,
            staged: StagedSnapshots::default(),
            damaged: BTreeMap::new(),
            trash: self.trash.clone(),
            space_level: Arc::clone(&self.space_level),
            key_index: self.key_index.clone(),
        }
    }
}

/// The running storage threads.
#[derive(Debug)]
pub struct StorageThreads(Vec<JoinHandle<()>>);

impl StorageThreads {
    /// Waits until they have ended.
    ///
    /// # Errors
    /// One of them panicked.
    pub fn join(self) -> std::thread::Result<()> {
        self.0.into_iter().try_for_each(JoinHandle::join)
    }
}

/// What [`Storage::recover`] found.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The log position and the files.
    pub checkpoint: Checkpoint,
    /// The state machine at that position.
    pub image: StateMachineImage,
}

struct Worker<F> {
    storage: Storage,
    inbox: Receiver<Command>,
    notify: F,
    queued_bytes: Arc<AtomicU64>,
    /// Set at shutdown. A write that waits for disk space is then abandoned.
    stopping: Arc<AtomicBool>,
    hang_detector: Arc<HangDetector>,
}

impl<F: Fn(StorageNotice)> Worker<F> {
    fn run(mut self) {
        loop {
            self.hang_detector.end();
            let Ok(command) = self.inbox.recv() else { return };
            self.hang_detector.begin();
            match command {
                Command::Stop => return,
                Command::Read { group, read } => self.serve_read(group, read),
                command => {
                    if let Err(error) = self.execute(command) {
                        // Stop writing, so that the files still match the last checkpoint (protocol B3).
                        if !matches!(error, StorageError::Stopped) {
                            (self.notify)(StorageNotice::Failed(error));
                        }
                        return;
                    }
                }
            }
        }
    }

    /// Answers a read from the indexes. The records themselves are read on other threads. The caller may have gone
    /// away.
    fn serve_read(&mut self, group: RaftGroupId, read: Read) {
        match read {
            Read::Segment { offset, reply } => {
                let _ = reply.send(self.read(group, |files| files.segment(offset)));
            }
            Read::KeyRuns { reply } => {
                let _ = reply.send(self.read(group, |files| Ok(files.key_runs())));
            }
            Read::ReusableSegments { reply } => {
                let _ = reply.send(self.read(group, |files| Ok(files.reusable_segments())));
            }
            Read::OffsetAt { time, reply } => {
                let _ = reply.send(self.read(group, |files| files.offset_at(time)));
            }
            Read::OffsetOfLast { bytes, reply } => {
                let _ = reply.send(self.read(group, |files| Ok(files.offset_of_last(bytes))));
            }
        }
    }

    fn files(&mut self, group: RaftGroupId) -> Result<&mut PartitionFiles, StorageError> {
        self.storage.groups.get_mut(&group).ok_or(StorageError::UnknownGroup(group.get()))
    }

    fn read<T>(
        &mut self,
        group: RaftGroupId,
        read: impl FnOnce(&mut PartitionFiles) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(what) = self.storage.damaged.get(&group) {
            return Err(StorageError::corrupt(&group_dir(&self.storage.settings.partitions, group), 0, what.clone()));
        }
        let found = read(self.files(group)?);
        if let Err(damage @ StorageError::Corrupt { .. }) = &found {
            self.mark_damaged(group, damage.to_string());
        }
        found
    }

    /// Reports damage once per group (protocol B6). The files are kept for the repair.
    fn mark_damaged(&mut self, group: RaftGroupId, reason: String) {
        let Some(files) = self.storage.groups.get_mut(&group) else { return };
        if self.storage.damaged.contains_key(&group) {
            return;
        }
        files.invalidate_views();
        scrub::mark_damaged(&self.storage.settings.partitions, group, &reason);
        self.storage.damaged.insert(group, reason.clone());
        (self.notify)(StorageNotice::Damaged { group, reason });
    }

    fn durable_files(&self) -> Vec<(RaftGroupId, Vec<SnapshotFile>)> {
        let intact = self.storage.groups.iter().filter(|(group, _)| !self.storage.damaged.contains_key(group));
        intact.filter_map(|(group, files)| files.snapshot().map(|(_, files)| (*group, files))).collect()
    }

    /// A full disk is not a failed disk (protocol B5). The entries are safe in the WAL, so the write can wait.
    /// Publishes are refused once the queue is long.
    fn retry_while_disk_full(
        &mut self,
        mut write: impl FnMut(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        loop {
            match write(self) {
                Err(StorageError::Io { source, .. }) if is_resource_exhausted(&source) => {
                    if self.stopping.load(Ordering::Relaxed) {
                        return Err(StorageError::Stopped);
                    }
                    (self.notify)(StorageNotice::DiskFull);
                    self.hang_detector.end();
                    std::thread::sleep(DISK_FULL_RETRY);
                    self.hang_detector.begin();
                }
                result => return result,
            }
        }
    }

    /// Executes one command. An error means that the disk cannot be trusted.
    fn execute(&mut self, command: Command) -> Result<(), StorageError> {
        match command {
            Command::Open { group } => self.retry_while_disk_full(|worker| worker.open(group))?,
            Command::CommitSnapshot { group, snapshot, reply } => {
                // A failure is not fatal, because the transfer is retried.
                let placed = match self.hosts(group) {
                    true => staging::commit(&self.storage.settings.partitions, group, snapshot),
                    false => Err(StorageError::UnknownGroup(group.get())),
                };
                let _ = reply.send(placed);
            }
            Command::Append(group, Append { entries, charges }) => {
                self.retry_while_disk_full(|worker| worker.files(group)?.append(&entries))?;
                drop(entries);
                for (bytes, waiting) in charges {
                    self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
                    let remaining = waiting.fetch_sub(bytes, Ordering::Relaxed) - bytes;
                    if remaining + bytes > REPORTED_BACKLOG_BYTES {
                        (self.notify)(StorageNotice::Backlog { group, bytes: remaining });
                    }
                }
            }
            Command::Checkpoint { group, index, term, state } => {
                let checkpoint = self.files(group)?.checkpoint(index, term, state)?;
                (self.notify)(StorageNotice::Checkpointed { group, checkpoint });
            }
            // Never send damaged files to another replica.
            Command::BuildSnapshot { group, .. } if self.storage.damaged.contains_key(&group) => {}
            Command::DurableFiles { reply } => {
                let _ = reply.send(self.durable_files());
            }
            Command::Flush { group, reply } => {
                // Known damage goes to the caller. A failed flush stops the node (protocol B3).
                let known = self.read(group, |_| Ok(()));
                let stored = match known {
                    Ok(()) => Ok(self.files(group)?.flush()?),
                    Err(error) => Err(error),
                };
                let _ = reply.send(stored);
            }
            Command::Damaged { group, reason } => self.mark_damaged(group, reason),
            Command::BuildSnapshot { group, to } => {
                if let Some((checkpoint, files)) = self.files(group)?.snapshot() {
                    (self.notify)(StorageNotice::SnapshotReady { group, to, checkpoint, files });
                }
            }
            Command::Install { group, index, state } => {
                self.retry_while_disk_full(|worker| worker.install(group, index, state.clone()))?;
            }
            Command::Discard { group, index } => {
                let staged = self.storage.staged.refuse(group, index);
                self.discard(group, staged);
            }
            Command::DeleteOldGenerations { group } => {
                let Storage { groups, trash, .. } = &mut self.storage;
                if let Some(files) = groups.get(&group) {
                    files.remove_older_generations(trash)?;
                }
            }
            Command::CheckpointDurable { group, index } => {
                let Storage { groups, trash, key_index: keys, .. } = &mut self.storage;
                if let Some(files) = groups.get_mut(&group) {
                    let needed = files.on_checkpoint_durable(index, trash)?;
                    if let (Some(needed), Some(index)) = (needed, keys) {
                        index.remove_before(group, needed);
                    }
                }
            }
            Command::StartAt { group, offset, digest } => self.files(group)?.start_at(offset, digest),
            Command::Survey { group, low, upload_start } => {
                // A quarantined replica is not surveyed. `read` reports any new damage.
                if let Ok(usage) = self.read(group, |files| files.survey(low, upload_start)) {
                    (self.notify)(StorageNotice::Surveyed { group, usage });
                }
            }
            Command::Roll { group } => {
                if let Some(files) = self.storage.groups.get_mut(&group) {
                    files.roll()?;
                }
            }
            Command::Remove { group } => {
                self.storage.groups.remove(&group);
                self.storage.preserved.remove(&group);
                self.storage.damaged.remove(&group);
                self.storage.staged.forget(group);
                let dir = group_dir(&self.storage.settings.partitions, group);
                self.storage.trash.purge(&[dir])?;
                if let Some(index) = &self.storage.key_index {
                    index.remove_group(group);
                }
                (self.notify)(StorageNotice::Removed { group });
            }
            Command::Staged { group, checkpoint } => {
                let earlier = self.storage.staged.put(group, checkpoint);
                self.discard(group, earlier);
            }
            Command::PurgeAbandoned { group } => {
                let gone = staging::abandoned_dirs(&self.storage.settings.partitions, group);
                self.purge(&gone);
            }
            Command::Read { .. } | Command::Stop => unreachable!("handled by the loop"),
        }
        Ok(())
    }

    fn hosts(&self, group: RaftGroupId) -> bool {
        self.storage.groups.contains_key(&group) || self.storage.preserved.contains(&group)
    }

    fn open(&mut self, group: RaftGroupId) -> Result<(), StorageError> {
        let settings = &self.storage.settings;
        if !self.hosts(group) {
            let files = PartitionFiles::create(&settings.partitions, group, settings.segment_bytes)?;
            self.storage.groups.insert(group, files);
        }
        Ok(())
    }

    /// Deletes received snapshots that will never be installed.
    fn discard(&mut self, group: RaftGroupId, obsolete: impl IntoIterator<Item = Checkpoint>) {
        let dir = group_dir(&self.storage.settings.partitions, group);
        let dirs: Vec<PathBuf> = obsolete.into_iter().map(|c| generation_dir(&dir, c.generation)).collect();
        self.purge(&dirs);
    }

    /// Deletes the folders of unneeded snapshots. A failure is harmless, because the next start deletes them.
    fn purge(&mut self, dirs: &[PathBuf]) {
        if dirs.is_empty() {
            return;
        }
        if let Err(error) = self.storage.trash.purge(dirs) {
            tracing::warn!(%error, "cannot delete an obsolete snapshot");
        }
    }

    fn install(&mut self, group: RaftGroupId, index: LogIndex, state: Bytes) -> Result<(), StorageError> {
        let settings = &self.storage.settings;
        let mut checkpoint = self.storage.staged.get(group, index).cloned().ok_or_else(|| {
            StorageError::corrupt(&settings.partitions, 0, format!("no snapshot of {group} at {index}"))
        })?;
        checkpoint.state = state;
        let (files, image) = self.storage.open_files(group, &checkpoint)?;
        self.storage.groups.insert(group, files);
        (self.notify)(StorageNotice::Installed { group, checkpoint, image });
        let obsolete = self.storage.staged.installed(group, index);
        self.discard(group, obsolete);
        Ok(())
    }
}
