//! A simulated data node: the production core, its disk, its segments, and its supervisor.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::replica::ObserverLoss;
use quorate_consensus::timing::Timing;
use quorate_node_core::node::{stored, NodeConfig, NodeCore, NodeEffect, NodeLimits, TieringLimits};
use quorate_node_core::partition::RemoteLog;
use quorate_proto::control::{Hello, LockProof};
use quorate_proto::ids::{ClusterId, DiskId, Incarnation, LogIndex, NodeId, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::BootTime;

use crate::model::bad_checksum::BadChecksum;
use crate::model::disk::{Disk, GroupLog};
use crate::model::shards::{Cores, Mailboxes};
use crate::model::storage::{decode_checkpoint, generation, KeyIndex, Segments, SnapshotFiles, CHECKPOINT};
use crate::time::{HostClock, Instant};

/// Publish queue limit of a leader in an overloaded run. Lower than what two producers have in flight.
const OVERLOADED_QUEUE_LIMIT: usize = 5;

/// Default number of idempotency keys in memory per partition. Older keys are looked up in the key index.
pub const KEYS_IN_MEMORY: usize = 12;

/// Returns the secret with which a node's supervisor authenticates.
#[must_use]
pub fn secret(node: NodeId) -> String {
    format!("secret of {node}")
}

/// A running data node process.
#[derive(Debug)]
pub struct Process {
    /// The production core.
    pub core: Cores,
    /// Events received but not yet handled.
    pub mailbox: Mailboxes,
    /// An event-loop iteration is scheduled.
    pub iteration_due: bool,
    /// Time of the earliest scheduled tick.
    pub tick_due: Instant,
    /// The latest `serve_until` time per group (F1), as reader threads see it.
    pub serve_until: BTreeMap<RaftGroupId, BootTime>,
    /// The term in which that time was published.
    pub terms: BTreeMap<RaftGroupId, Term>,
    /// The remote log per group, as reader threads see it.
    pub remote_logs: BTreeMap<RaftGroupId, RemoteLog>,
    /// An iteration that was paused partway through.
    pub paused_iteration: Option<Iteration>,
    /// SIGTERM was received.
    pub shutting_down: bool,
}

/// An event-loop iteration in progress.
#[derive(Debug)]
pub struct Iteration {
    /// Clock reading at its start. Only a mutant uses it.
    pub began: BootTime,
    /// Number of events that it may still handle.
    pub events_left: u64,
    /// Effects so far, executed when the iteration ends.
    pub out: Vec<NodeEffect>,
}

/// The on-disk data of a replica that is being replaced on the same node.
#[derive(Debug)]
pub struct ReplacedReplica {
    /// The replaced replica.
    pub replica: ReplicaId,
    log: GroupLog,
    segments: Segments,
}

impl ReplacedReplica {
    /// Returns the corruption markers of its log and segments.
    pub fn bad_checksums(&self) -> [Option<BadChecksum>; 2] {
        [self.log.bad_checksum, self.segments.bad_checksum]
    }
}

/// A snapshot of a host's disk.
#[derive(Debug)]
pub struct DiskSnapshot {
    incarnation: Incarnation,
    logs: BTreeMap<RaftGroupId, GroupLog>,
    segments: BTreeMap<RaftGroupId, Segments>,
    directory: Bytes,
}

/// One data node's host.
#[derive(Debug)]
pub struct DataNode {
    /// Node ID.
    pub id: NodeId,
    /// Its clock.
    pub clock: HostClock,
    /// Its WAL.
    pub disk: Disk,
    /// Its segments. The page cache preserves them across a process crash.
    pub segments: BTreeMap<RaftGroupId, Segments>,
    /// Its key index, rebuilt at every start.
    pub keys: BTreeMap<RaftGroupId, KeyIndex>,
    /// Snapshots received, not yet installed.
    pub received_snapshots: BTreeMap<(RaftGroupId, LogIndex), Vec<SnapshotFiles>>,
    /// Number of process starts.
    pub incarnation: Incarnation,
    /// The process, unless it is down.
    pub process: Option<Process>,
    /// Paused (SIGSTOP) until this time.
    pub paused_until: Option<Instant>,
    /// When it was last paused or went down.
    pub stopped_since: Instant,
    /// Pause for this long in the middle of the next iteration.
    pub pause_in_iteration: Option<Duration>,
    /// Use small queue limits, to provoke overload.
    pub overloaded: bool,
    /// Idempotency keys that each partition keeps in memory.
    pub keys_in_memory: usize,
    /// Its behaviour when the observers are unreachable.
    pub observer_loss: ObserverLoss,
    /// The intervals and sizes of tiered storage.
    pub tiering: TieringLimits,
    /// Checkpoints made by this process. The log decides which of them survives a crash.
    pub new_checkpoints: BTreeMap<RaftGroupId, (LogIndex, Term, Bytes)>,
    /// Number of host reboots.
    pub boots: u64,
    /// Term by index of logs that were deliberately destroyed. Everything before the first index was compacted.
    pub destroyed_logs: BTreeMap<RaftGroupId, BTreeMap<u64, u64>>,
    /// Data of replaced replicas, kept on disk until the replacement is promoted (M1).
    pub replaced: BTreeMap<RaftGroupId, ReplacedReplica>,
    /// Number of times that the disk was replaced by an empty one.
    pub wipes: u64,
    /// The log is suspect (B2), for example after a flush error (B3).
    pub suspect: bool,
    /// The last process exited during a partial write.
    pub torn: bool,
    /// A scrub found the WAL corrupt (B6), so the next start treats it as suspect.
    pub log_corrupt: bool,
    /// Its cached copy of the directory (M5).
    pub directory: Bytes,
    /// The host is permanently lost.
    pub lost: bool,
    /// The disk snapshot that the host can be rolled back to.
    pub disk_snapshot: Option<DiskSnapshot>,
}

impl DataNode {
    /// Creates a host with an empty disk.
    #[must_use]
    pub fn new(id: NodeId, clock: HostClock) -> Self {
        Self {
            id,
            clock,
            disk: Disk::default(),
            segments: BTreeMap::new(),
            keys: BTreeMap::new(),
            received_snapshots: BTreeMap::new(),
            incarnation: Incarnation::ZERO,
            process: None,
            paused_until: None,
            stopped_since: Instant::default(),
            pause_in_iteration: None,
            overloaded: false,
            keys_in_memory: KEYS_IN_MEMORY,
            observer_loss: ObserverLoss::default(),
            tiering: TieringLimits::default(),
            new_checkpoints: BTreeMap::new(),
            boots: 0,
            wipes: 0,
            destroyed_logs: BTreeMap::new(),
            replaced: BTreeMap::new(),
            suspect: false,
            torn: false,
            log_corrupt: false,
            directory: Bytes::new(),
            lost: false,
            disk_snapshot: None,
        }
    }

    /// Takes a snapshot of the disk.
    pub fn snapshot_disk(&mut self) {
        let logs = self.disk.groups().map(|(group, log)| (*group, log.clone())).collect();
        let (segments, directory) = (self.segments.clone(), self.directory.clone());
        self.disk_snapshot = Some(DiskSnapshot { incarnation: self.incarnation, logs, segments, directory });
    }

    /// Returns true if the process is running and a disk snapshot exists.
    #[must_use]
    pub fn has_disk_snapshot(&self) -> bool {
        self.process.is_some() && self.disk_snapshot.is_some()
    }

    /// Rolls the host back to its disk snapshot, with a new boot ID.
    pub fn roll_back(&mut self) {
        let Some(snapshot) = self.disk_snapshot.take() else { return };
        let groups: Vec<RaftGroupId> = self.disk.groups().map(|(group, _)| *group).collect();
        groups.into_iter().for_each(|group| self.destroy_group(group));
        for (group, log) in snapshot.logs {
            self.disk.restore_group(group, log);
        }
        (self.segments, self.directory) = (snapshot.segments, snapshot.directory);
        self.incarnation = snapshot.incarnation;
        self.boots += 1;
    }

    /// Starts the process: recovers the log, replays from the checkpoints.
    pub fn start(&mut self, now: Instant, observers: &[NodeId], timing: &Timing, seed: u64) -> Vec<NodeEffect> {
        self.incarnation = self.incarnation.next();
        let clock = self.clock.read(now);
        let config = NodeConfig {
            hello: self.hello(),
            shard: quorate_proto::control::Shard::default(),
            observers: observers.to_vec(),
            timing: timing.clone(),
            // Small, so that checkpoints, compaction and snapshots happen within a run.
            limits: NodeLimits {
                checkpoint_bytes: 8 * 1024,
                retained_log_bytes: 4 * 1024,
                node_cache_bytes: 12 * 1024,
                retention_check_interval: Duration::from_millis(500),
                partition_keys_in_memory: self.keys_in_memory,
                partition_pending_requests: if self.overloaded { OVERLOADED_QUEUE_LIMIT } else { 65_536 },
                node_unflushed_bytes: if self.overloaded { 1 } else { NodeLimits::default().node_unflushed_bytes },
                tiering: self.tiering.clone(),
                ..NodeLimits::default()
            },
            seed,
            suspect_log: self.suspect,
            lost_groups: std::collections::BTreeSet::new(),
            cached_directory: self.directory.clone(),
            log_lost: false,
            observer_loss: self.observer_loss,
            lease_reads: false,
        };
        // The number of shards differs between the nodes, and changes with a restart.
        let shards = 1 + (seed % 3) as u32;
        let mut core = Cores::new(&config, shards, clock);
        for (group, kept) in &self.replaced {
            core.of_mut(*group).retain_data(*group, kept.replica);
        }
        let mut out = Vec::new();
        let groups: Vec<RaftGroupId> = self.disk.groups().map(|(group, _)| *group).collect();
        for group in groups {
            self.open(core.of_mut(group), group, clock, &mut out);
        }
        self.process = Some(Process {
            core,
            mailbox: Mailboxes::new(shards),
            iteration_due: false,
            tick_due: Instant(u64::MAX),
            serve_until: BTreeMap::new(),
            terms: BTreeMap::new(),
            remote_logs: BTreeMap::new(),
            paused_iteration: None,
            shutting_down: false,
        });
        out
    }

    fn open(&mut self, core: &mut NodeCore, group: RaftGroupId, clock: BootTime, out: &mut Vec<NodeEffect>) {
        let log = self.disk.group(group).expect("listed");
        let Some(restored) = log.restored() else { return };
        let restored = restored.expect("a simulated disk keeps what it acknowledged");
        let Some(assignment) = log.pairs.get(stored::ASSIGNMENT) else { return };
        let assignment = stored::decode_assignment(assignment.clone()).expect("the core wrote it");
        if let Some(damage) = self.known_corruption(group) {
            core.open_quarantined(assignment, damage, out);
            return;
        }
        let segments = self.segments.entry(group).or_default();
        let image = log.pairs.get(CHECKPOINT).map(|value| {
            let (index, _, state) = decode_checkpoint(value);
            *segments = std::mem::take(segments).select_generation(generation(value)).up_to(index);
            let (image, keys) = segments.image(index, state, core.config().seed);
            self.keys.insert(group, keys);
            image
        });
        if image.is_none() {
            self.keys.remove(&group);
            *segments = Segments::default();
        }
        core.open(assignment, restored, image, clock, out);
    }

    /// Returns the disk ID, which changes with every wipe.
    #[must_use]
    pub fn disk_id(&self) -> DiskId {
        DiskId(u128::from(self.id.0) + 1_000 + 1_000_000 * u128::from(self.wipes))
    }

    /// Moves a replica's data aside, because another replica replaces it on this node.
    pub fn move_aside(&mut self, group: RaftGroupId, replica: ReplicaId) {
        let (log, segments) = (self.disk.group(group).cloned(), self.segments.get(&group).cloned());
        self.destroy_group(group);
        if let (Some(log), Some(segments)) = (log, segments) {
            self.replaced.insert(group, ReplacedReplica { replica, log, segments });
        }
    }

    /// Deletes a retired replica's data. If it is the hosted replica and was replacing another, the next start finds
    /// the replaced replica's data again.
    pub fn retire(&mut self, group: RaftGroupId, replica: ReplicaId, hosted: bool) {
        if hosted {
            self.destroy_group(group);
            if let Some(kept) = self.replaced.remove(&group) {
                self.destroyed_logs.remove(&group);
                self.segments.insert(group, kept.segments);
                self.disk.restore_group(group, kept.log);
            }
        } else if self.replaced.get(&group).is_some_and(|kept| kept.replica == replica) {
            self.replaced.remove(&group);
        }
    }

    /// Destroys a group's data. Earlier acknowledgements based on it remain valid.
    pub fn destroy_group(&mut self, group: RaftGroupId) {
        self.note_flushed_entries(group);
        self.new_checkpoints.remove(&group);
        self.disk.delete_group(group);
        self.segments.remove(&group);
        self.keys.remove(&group);
    }

    /// Notes which entries of a group were flushed, for the majority checker, before they are destroyed.
    pub fn note_flushed_entries(&mut self, group: RaftGroupId) {
        if let Some(log) = self.disk.group(group) {
            let held = log.entries.values().map(|entry| (entry.index, entry.term)).collect();
            self.destroyed_logs.insert(group, held);
        }
    }

    /// Returns true if a destroyed log contained this entry.
    #[must_use]
    pub fn had_flushed(&self, group: RaftGroupId, index: u64, term: u64) -> bool {
        self.destroyed_logs.get(&group).is_some_and(|held| match held.get(&index) {
            Some(of) => *of == term,
            None => held.first_key_value().is_some_and(|(first, _)| *first > index),
        })
    }

    /// Returns the group's newest checkpoint in storage, which the log may not reference yet.
    #[must_use]
    pub fn checkpoint(&self, group: RaftGroupId) -> Option<(LogIndex, Term, Bytes)> {
        let durable = self.disk.group(group).and_then(|log| log.pairs.get(CHECKPOINT)).map(decode_checkpoint);
        durable.into_iter().chain(self.new_checkpoints.get(&group).cloned()).max_by_key(|(index, ..)| *index)
    }

    /// Returns its registration message.
    #[must_use]
    pub fn hello(&self) -> Hello {
        Hello {
            cluster: ClusterId(7),
            node: self.id,
            name: format!("node-{}", self.id.0),
            incarnation: self.incarnation,
            disk: self.disk_id(),
            address: format!("node-{}:9000", self.id.0),
            peer_address: format!("node-{}:9001", self.id.0),
            kafka_address: String::new(),
            fault_domain: format!("rack-{}", self.id.0),
            lock: LockProof { boot_id: format!("boot-{}-{}", self.id.0, self.boots), dev: 1, ino: self.id.0 },
            supervisor_hash: blake3::hash(secret(self.id).as_bytes()).to_hex().to_string(),
            version: "sim".into(),
            pid: 1,
            fresh: self.disk.groups().next().is_none(),
            cached_directory_version: quorate_proto::ids::DirectoryVersion::ZERO,
            cached_directory_created_at: quorate_proto::time::LogTime::ZERO,
            feature_level: quorate_proto::entry::FEATURE_LEVEL,
        }
    }

    /// Notes the time at which it stops running, unless it is already paused or down.
    pub fn mark_stopped(&mut self, now: Instant) {
        if self.is_running(now) {
            self.stopped_since = now;
        }
    }

    /// Returns how long it has been paused or down.
    #[must_use]
    pub fn stopped_for(&self, now: Instant) -> Duration {
        if self.is_running(now) {
            Duration::ZERO
        } else {
            now.since(self.stopped_since)
        }
    }

    /// Returns true if the process is running and not paused.
    #[must_use]
    pub fn is_running(&self, now: Instant) -> bool {
        self.process.is_some() && self.paused_until.is_none_or(|until| until <= now)
    }
}
