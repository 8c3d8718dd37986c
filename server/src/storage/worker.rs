//! The storage thread: executes commands in order, and reports what has become durable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::node::retention::SegmentSurvey;
use quorate_consensus::node::StateMachineImage;
use quorate_host::space::is_resource_exhausted;
use quorate_proto::ids::{GroupId, LogIndex, ReplicaId};

use super::checkpoint::Checkpoint;
use super::error::StorageError;
use super::file;
use super::handle::{Command, Read, StorageHandle};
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

/// A write that found no room is tried again after this long.
const DISK_FULL_RETRY: std::time::Duration = std::time::Duration::from_millis(50);

/// Where the storage lives and how it cuts.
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
        group: GroupId,
        /// What to put into the log.
        checkpoint: Checkpoint,
    },
    /// A snapshot can be taken from these files.
    SnapshotReady {
        /// The group.
        group: GroupId,
        /// For whom.
        to: ReplicaId,
        /// Its position and state.
        checkpoint: Checkpoint,
        /// Its files.
        files: Vec<SnapshotFile>,
    },
    /// A staged snapshot took the place of the group's files.
    Installed {
        /// The group.
        group: GroupId,
        /// Its checkpoint, of the new generation.
        checkpoint: Checkpoint,
        /// The state machine in it.
        image: StateMachineImage,
    },
    /// What lies on the disk of the group.
    Surveyed {
        /// The group.
        group: GroupId,
        /// Its segments.
        usage: SegmentSurvey,
    },
    /// The queue of the group shrank to this many bytes.
    Backlog {
        /// The group.
        group: GroupId,
        /// Bytes still waiting.
        bytes: u64,
    },
    /// The files of a group are gone.
    Removed {
        /// The group.
        group: GroupId,
    },
    /// A write failed for lack of space, and is being retried (protocol B5).
    DiskFull,
    /// The group's files are damaged and are no longer served (protocol B6).
    Damaged {
        /// The group.
        group: GroupId,
        /// What was found.
        reason: String,
    },
    /// A write or flush failed (B3), or a file that must be readable is damaged.
    Failed(StorageError),
}

/// The files of all partitions, before their thread runs.
pub struct Storage {
    settings: StorageSettings,
    groups: BTreeMap<GroupId, PartitionFiles>,
    /// Found damaged at start: their files are kept as they are.
    preserved: BTreeSet<GroupId>,
    staged: StagedSnapshots,
    /// Found damaged while running (B6): nothing of them is read or served any more.
    damaged: BTreeMap<GroupId, String>,
    trash: Trash,
    space_level: Arc<AtomicU32>,
    /// Holds old keys of the state machines; `None`: every state machine keeps all of its keys in memory.
    key_index: Option<KeyIndex>,
}

impl Storage {
    /// Makes the folder if it is not there.
    ///
    /// # Errors
    /// When the disk refuses.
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

    /// Machines are restored with the blocks of this index that their checkpoints name.
    pub fn set_key_index(&mut self, index: KeyIndex) {
        self.key_index = Some(index);
    }

    /// The files of a checkpoint, and the state machine in it.
    fn open_files(
        &self,
        group: GroupId,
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
    pub fn recover(&mut self, group: GroupId, checkpoint: Option<Bytes>) -> Result<Option<Recovered>, StorageError> {
        let recovered = self.try_recover(group, checkpoint);
        if recovered.is_err() {
            self.preserved.insert(group);
        }
        recovered
    }

    fn try_recover(&mut self, group: GroupId, checkpoint: Option<Bytes>) -> Result<Option<Recovered>, StorageError> {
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
    pub fn preserve(&mut self, group: GroupId) {
        self.preserved.insert(group);
    }

    /// Starts the thread. It calls `notify`, which must not block.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        self,
        notify: impl Fn(StorageNotice) + Send + 'static,
    ) -> std::io::Result<(StorageHandle, std::thread::JoinHandle<()>)> {
        let (commands, inbox) = std::sync::mpsc::channel();
        let waiting = Arc::new(AtomicU64::new(0));
        let stopping = Arc::<AtomicBool>::default();
        let hang_detector = Arc::new(HangDetector::new());
        let (counted, stop_flag, clock) = (Arc::clone(&waiting), Arc::clone(&stopping), Arc::clone(&hang_detector));
        let worker =
            Worker { storage: self, inbox, notify, queued_bytes: counted, stopping: stop_flag, hang_detector: clock };
        let thread = std::thread::Builder::new().name("storage".to_owned()).spawn(move || worker.run())?;
        Ok((StorageHandle::new(commands, waiting, stopping, hang_detector), thread))
    }
}

/// What [`Storage::recover`] found.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Position and files.
    pub checkpoint: Checkpoint,
    /// The state machine there.
    pub image: StateMachineImage,
}

struct Worker<F> {
    storage: Storage,
    inbox: Receiver<Command>,
    notify: F,
    queued_bytes: Arc<AtomicU64>,
    /// The node closes: what waits for room waits no longer.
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
                        // Nothing more is written: what is on disk is what the last checkpoint says (B3).
                        if !matches!(error, StorageError::Stopped) {
                            (self.notify)(StorageNotice::Failed(error));
                        }
                        return;
                    }
                }
            }
        }
    }

    /// In their turn: they look at an index, the records are read on other threads. Nobody may be waiting any more.
    fn serve_read(&mut self, group: GroupId, read: Read) {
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

    fn files(&mut self, group: GroupId) -> Result<&mut PartitionFiles, StorageError> {
        self.storage.groups.get_mut(&group).ok_or(StorageError::UnknownGroup(group.get()))
    }

    fn read<T>(
        &mut self,
        group: GroupId,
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

    /// B6: told once. The files stay as they are, for whoever repairs the replica.
    fn mark_damaged(&mut self, group: GroupId, reason: String) {
        let Some(files) = self.storage.groups.get_mut(&group) else { return };
        if self.storage.damaged.contains_key(&group) {
            return;
        }
        files.invalidate_views();
        scrub::mark_damaged(&self.storage.settings.partitions, group, &reason);
        self.storage.damaged.insert(group, reason.clone());
        (self.notify)(StorageNotice::Damaged { group, reason });
    }

    fn durable_files(&self) -> Vec<(GroupId, Vec<SnapshotFile>)> {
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

    /// An error means that the disk cannot be trusted.
    fn execute(&mut self, command: Command) -> Result<(), StorageError> {
        match command {
            Command::Open { group } => self.retry_while_disk_full(|worker| worker.open(group))?,
            Command::CommitSnapshot { group, snapshot, reply } => {
                // Whoever received it tries again.
                let placed = match self.hosts(group) {
                    true => staging::commit(&self.storage.settings.partitions, group, snapshot),
                    false => Err(StorageError::UnknownGroup(group.get())),
                };
                let _ = reply.send(placed);
            }
            Command::Append { group, entries, bytes, waiting } => {
                self.retry_while_disk_full(|worker| worker.files(group)?.append(&entries))?;
                drop(entries);
                self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
                let remaining = waiting.fetch_sub(bytes, Ordering::Relaxed) - bytes;
                if remaining + bytes > REPORTED_BACKLOG_BYTES {
                    (self.notify)(StorageNotice::Backlog { group, bytes: remaining });
                }
            }
            Command::Checkpoint { group, index, term, state } => {
                let checkpoint = self.files(group)?.checkpoint(index, term, state)?;
                (self.notify)(StorageNotice::Checkpointed { group, checkpoint });
            }
            // Damage is not passed on.
            Command::BuildSnapshot { group, .. } if self.storage.damaged.contains_key(&group) => {}
            Command::DurableFiles { reply } => {
                let _ = reply.send(self.durable_files());
            }
            Command::Flush { group, reply } => {
                // Damage is an answer; a flush that fails is the end (B3).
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
            Command::Survey { group, low } => {
                // A replica that was quarantined keeps its files as they are; damage is told by `read`.
                if let Ok(usage) = self.read(group, |files| files.survey(low)) {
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

    fn hosts(&self, group: GroupId) -> bool {
        self.storage.groups.contains_key(&group) || self.storage.preserved.contains(&group)
    }

    fn open(&mut self, group: GroupId) -> Result<(), StorageError> {
        let settings = &self.storage.settings;
        if !self.hosts(group) {
            let files = PartitionFiles::create(&settings.partitions, group, settings.segment_bytes)?;
            self.storage.groups.insert(group, files);
        }
        Ok(())
    }

    /// Received snapshots that nobody installs any more.
    fn discard(&mut self, group: GroupId, obsolete: impl IntoIterator<Item = Checkpoint>) {
        let dir = group_dir(&self.storage.settings.partitions, group);
        let dirs: Vec<PathBuf> = obsolete.into_iter().map(|c| generation_dir(&dir, c.generation)).collect();
        self.purge(&dirs);
    }

    /// What came of snapshots that nobody installs. Of no harm if it stays: the next start takes it down.
    fn purge(&mut self, dirs: &[PathBuf]) {
        if dirs.is_empty() {
            return;
        }
        if let Err(error) = self.storage.trash.purge(dirs) {
            tracing::warn!(%error, "a received snapshot that is not needed cannot be removed");
        }
    }

    fn install(&mut self, group: GroupId, index: LogIndex, state: Bytes) -> Result<(), StorageError> {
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
