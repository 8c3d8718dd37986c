//! The Raft group that replicates the directory among the observers. Unlike a partition, it elects its own leader.
//!
//! [`DirectoryLog`] owns the replica, the applied directory and the snapshot positions. `pending` describes the
//! commands that pass through it.

mod pending;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::{LogIntegrity, Role};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, PersistId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Entry, EntryType};

pub use self::pending::{AppliedCommand, Pending, Subject};
use quorate_consensus::directory::{CommandError, Directory, DirectoryCommand, SnapshotDecodeError};
use quorate_consensus::effect::{Note, RecoveredLog, ReplicaEffect};
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_consensus::replica::{
    bootstrap, Mode, ObserverLoss, ProposeError, Replica, ReplicaConfig, SnapshotImage, BOOTSTRAP_INDEX,
};

use super::config::{observer_of, replica_of, ObserverConfig, StartError};
use super::effect::ObserverEffect;

/// Size of the entry cache. The log is compacted at every snapshot and the rest fits, so no entry is read from disk.
const CACHE_BYTES: usize = 64 * 1024 * 1024;

/// A change of this observer's own leadership.
#[derive(Clone, Copy, Debug)]
pub enum LeadershipChange {
    Gained,
    Lost,
}

/// This observer's replica of the directory.
#[derive(Debug)]
pub struct DirectoryLog {
    replica: Replica,
    incarnation: Incarnation,
    /// Effects of the replica that have not been executed yet.
    queue: VecDeque<ReplicaEffect>,
    directory: Directory,
    /// This observer's proposals that have not been applied yet.
    pending: BTreeMap<LogIndex, (Term, Pending)>,
    /// This observer is the Raft leader and has applied all entries of earlier terms.
    leading: bool,
    leader: Option<NodeId>,
    /// Applied entries between two snapshots.
    snapshot_interval: u64,
    /// Index of the newest durable snapshot.
    snapshot: LogIndex,
    /// Index of the local snapshot that is being written.
    saving: Option<LogIndex>,
    /// A snapshot from the leader that is being written.
    restoring: Option<(LogIndex, Box<Directory>)>,
    stopped: bool,
}

impl DirectoryLog {
    /// Recovers from the log (`None` on an empty disk) and the newest snapshot that lies within it.
    pub fn open(
        cfg: &ObserverConfig,
        restored: Option<RecoveredLog>,
        snapshot: Option<&[u8]>,
        now: BootTime,
    ) -> Result<Self, StartError> {
        let members: Vec<ReplicaId> = cfg.members.iter().map(|member| replica_of(*member)).collect();
        let mut restored = restored.unwrap_or_else(|| bootstrap(&members));
        let start = restored.compacted.0;
        let directory = match snapshot {
            Some(bytes) => Directory::decode(bytes).map_err(|error| match error {
                SnapshotDecodeError::Schema(_) | SnapshotDecodeError::Level(_) => {
                    StartError::NewerVersion(error.to_string())
                }
                SnapshotDecodeError::Malformed(_) | SnapshotDecodeError::Record(_) => {
                    StartError::BadSnapshot(error.to_string())
                }
            })?,
            None => Directory::starting_at(restored.compacted.0, restored.compacted.1),
        };
        let applied = directory.applied().0;
        let last = restored.entries.last().map_or(start, |entry| LogIndex(entry.index));
        if snapshot.is_none() && start > BOOTSTRAP_INDEX {
            return Err(StartError::LogGap(format!("the log begins after {start} and there is no snapshot")));
        }
        if applied < start || applied > last {
            return Err(StartError::LogGap(format!("the snapshot is at {applied}, the log holds {start} to {last}")));
        }
        restored.applied = applied;
        let replica = Replica::new(replica_config(cfg, now), restored, now)
            .map_err(|error| StartError::Quarantined(error.to_string()))?;
        let (mut voters, mut wanted) = (replica.voters(), members);
        voters.sort_unstable();
        wanted.sort_unstable();
        if voters != wanted {
            let ids = |all: &[ReplicaId]| all.iter().map(|id| id.get().to_string()).collect::<Vec<_>>().join(", ");
            let what = format!(
                "the observers of this cluster are {}, but the configuration names {}",
                ids(&voters),
                ids(&wanted)
            );
            return Err(StartError::MembershipMismatch(what));
        }
        Ok(Self {
            replica,
            incarnation: cfg.incarnation(),
            queue: VecDeque::new(),
            directory,
            pending: BTreeMap::new(),
            leading: false,
            leader: None,
            snapshot_interval: cfg.snapshot_entries,
            snapshot: applied,
            saving: None,
            restoring: None,
            stopped: false,
        })
    }

    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub fn is_leading(&self) -> bool {
        self.leading
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Emits `effect`, which ends the process, and marks the log as stopped.
    pub fn stop(&mut self, effect: ObserverEffect, out: &mut Vec<ObserverEffect>) {
        self.stopped = true;
        out.push(effect);
    }

    /// Calls the replica and queues its effects for [`Self::next_effect`].
    pub fn with_replica<R>(&mut self, call: impl FnOnce(&mut Replica, &mut Vec<ReplicaEffect>) -> R) -> R {
        let mut effects = Vec::new();
        let result = call(&mut self.replica, &mut effects);
        self.queue.extend(effects);
        result
    }

    pub fn next_effect(&mut self) -> Option<ReplicaEffect> {
        self.queue.pop_front()
    }

    pub fn has_queued_effects(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Handles a Raft message from another observer.
    pub fn receive(&mut self, now: BootTime, envelope: Envelope, out: &mut Vec<ObserverEffect>) {
        let node = observer_of(envelope.from);
        if envelope.stale {
            out.push(ObserverEffect::Note(Note::RejectedAsStale { by: node }));
            return;
        }
        if let Err(note) = self.replica.check_plausible(now, &envelope) {
            out.push(ObserverEffect::Note(note));
            return;
        }
        if let Some(why) = self.replica.stale_reason(&envelope) {
            out.push(ObserverEffect::Note(Note::Dropped(why)));
            let answer = Box::new(envelope.stale_response(self.incarnation));
            out.push(ObserverEffect::Send { node, class: TrafficClass::Control, envelope: answer });
            return;
        }
        self.replica.on_peer_frame(now, envelope.from);
        self.with_replica(|replica, fx| replica.receive(now, envelope, fx));
    }

    /// Sends a Raft message. The directory is small, so a snapshot is a single message among the appends.
    pub fn send(&mut self, now: BootTime, class: TrafficClass, envelope: Box<Envelope>, out: &mut Vec<ObserverEffect>) {
        let to = envelope.to;
        let class = if class == TrafficClass::Snapshot { TrafficClass::Bulk } else { class };
        let snapshot = envelope.message.has_snapshot() && !envelope.message.get_snapshot().get_data().is_empty();
        out.push(ObserverEffect::Send { node: observer_of(to), class, envelope });
        if snapshot {
            // If the message is lost, Raft's probing notices it and builds another snapshot.
            self.with_replica(|replica, fx| replica.on_snapshot_sent(now, to, true, fx));
        }
    }

    /// Compares the replica's role with the last one seen. Call it when no effect is queued.
    pub fn poll_leadership(&mut self, out: &mut Vec<ObserverEffect>) -> Option<LeadershipChange> {
        let leader = self.replica.leader().map(observer_of);
        if leader != self.leader {
            self.leader = leader;
            out.push(ObserverEffect::LeaderChanged { leader });
        }
        let leading = self.replica.role() == Role::Leader
            && self.replica.term_at(self.directory.applied().0) == Some(self.replica.term())
            && self.restoring.is_none();
        match (std::mem::replace(&mut self.leading, leading), leading) {
            (false, true) => Some(LeadershipChange::Gained),
            (true, false) => Some(LeadershipChange::Lost),
            _ => None,
        }
    }

    pub fn propose(&mut self, now: BootTime, command: &DirectoryCommand, pending: Pending) -> Result<(), ProposeError> {
        let (term, index) = self.with_replica(|replica, fx| replica.propose(now, command.encode(), fx))?;
        self.pending.insert(index, (term, pending));
        Ok(())
    }

    /// Forgets all pending proposals, and returns the administrative requests that waited for them.
    pub fn abandon_proposals(&mut self) -> Vec<Ticket> {
        let admin = |(_, pending)| if let Pending::Admin(ticket) = pending { Some(ticket) } else { None };
        std::mem::take(&mut self.pending).into_values().filter_map(admin).collect()
    }

    /// Decodes a committed entry for [`Self::apply`]. An entry without a command is applied here and yields `None`.
    pub fn decode_or_skip(&mut self, entry: Entry) -> Result<Option<DirectoryCommand>, CommandError> {
        if entry.data.is_empty() || entry.get_entry_type() != EntryType::EntryNormal {
            self.directory.skip_to(LogIndex(entry.index), Term(entry.term));
            self.pending.remove(&LogIndex(entry.index));
            return Ok(None);
        }
        DirectoryCommand::decode(entry.data).map(Some)
    }

    pub fn apply(&mut self, (index, term): (LogIndex, Term), command: DirectoryCommand) -> AppliedCommand {
        let subject = Subject::of(&command.kind, &self.directory);
        let result = self.directory.apply(index, term, command).result;
        // A proposal of another term was overwritten by this entry.
        let pending = self.pending.remove(&index).filter(|(proposed_in, _)| *proposed_in == term);
        AppliedCommand { result, subject, pending: pending.map(|(_, pending)| pending) }
    }

    /// Reports the entries up to `last` as applied, and requests a snapshot if one is due.
    pub fn finish_apply(&mut self, now: BootTime, last: LogIndex, out: &mut Vec<ObserverEffect>) {
        self.with_replica(|replica, fx| replica.on_applied(now, last, fx));
        let (index, term) = self.directory.applied();
        let since_snapshot = index.get().saturating_sub(self.snapshot.get());
        if since_snapshot >= self.snapshot_interval && self.saving.is_none() && self.restoring.is_none() {
            self.saving = Some(index);
            out.push(ObserverEffect::SaveSnapshot { index, term, data: self.directory.encode() });
        }
    }

    /// Handles a snapshot from the leader. Its file must be durable before the log that it replaces is discarded.
    pub fn restore(&mut self, index: LogIndex, term: Term, data: Bytes, out: &mut Vec<ObserverEffect>) {
        let reason = match Directory::decode(&data) {
            Ok(directory) if directory.applied().0 == index => {
                self.restoring = Some((index, Box::new(directory)));
                out.push(ObserverEffect::SaveSnapshot { index, term, data });
                return;
            }
            Ok(directory) => {
                format!("received a directory snapshot at {}, announced at {index}", directory.applied().0)
            }
            Err(error) => format!("received a directory snapshot that cannot be decoded: {error}"),
        };
        self.stop(ObserverEffect::Fatal(reason), out);
    }

    /// Handles a snapshot file that became durable. Returns `true` if the snapshot replaced the directory.
    pub fn on_snapshot_saved(&mut self, now: BootTime, index: LogIndex, out: &mut Vec<ObserverEffect>) -> bool {
        if let Some((_, directory)) = self.restoring.take_if(|(waiting, _)| *waiting == index) {
            self.directory = *directory;
            self.snapshot = index;
            self.saving = None;
            out.push(ObserverEffect::Restored { index });
            out.push(ObserverEffect::DirectoryChanged { version: self.directory.version() });
            self.with_replica(|replica, fx| replica.on_restored(now, index, Vec::new(), fx));
            return true;
        }
        if self.saving == Some(index) {
            self.saving = None;
            self.snapshot = index;
            if self.restoring.is_none() {
                self.with_replica(|replica, fx| replica.compact(now, index, Vec::new(), fx));
            }
        }
        false
    }

    /// Builds a snapshot for a follower.
    pub fn build_snapshot(&mut self, now: BootTime, to: ReplicaId) {
        let (index, term) = self.directory.applied();
        let data = self.directory.encode();
        let conf_state = self.replica.membership_at(index);
        let image = SnapshotImage { index, term, conf_state, data };
        self.with_replica(|replica, fx| replica.on_snapshot_built(now, to, Some(image), fx));
    }
}

fn replica_config(cfg: &ObserverConfig, now: BootTime) -> ReplicaConfig {
    let tick = cfg.timing.observer_tick.as_nanos().max(1);
    let ticks = |duration: Duration| usize::try_from(duration.as_nanos() / tick).unwrap_or(usize::MAX);
    let (min, max) = (ticks(cfg.timing.observer_election_min), ticks(cfg.timing.observer_election_max));
    let spread = u64::try_from(max.saturating_sub(min).max(1)).unwrap_or(1);
    let jitter = usize::try_from(mix(cfg.seed ^ cfg.node().get()) % spread).unwrap_or(0);
    ReplicaConfig {
        group: RaftGroupId::DIRECTORY,
        me: replica_of(cfg.node()),
        incarnation: cfg.incarnation(),
        timing: cfg.timing.clone(),
        mode: Mode::SelfElecting,
        election_ticks: min + jitter,
        started: now,
        suspect_log: cfg.log_integrity != LogIntegrity::Intact,
        observer_loss: ObserverLoss::default(),
        cache_bytes: CACHE_BYTES,
        first_write: PersistId(1),
    }
}

/// SplitMix64's finaliser: spreads a seed over all bits.
fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
