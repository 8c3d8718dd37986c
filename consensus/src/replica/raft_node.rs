//! The raft-rs node with its configuration and membership: the context that every part of a replica works on.

use quorate_proto::control::{DiskSpace, Role};
use quorate_proto::ids::{LogIndex, ReplicaId, Term};
use raft::eraftpb::{ConfState, HardState, Message, MessageType};
use raft::{Config, RaftLog, RawNode, ReadOnlyOption, StateRole};

use super::config::{Mode, Quarantine, ReplicaConfig};
use super::log::meta::BOOTSTRAP_INDEX;
use super::log::store::LogStore;
use super::membership::Membership;
use super::ticks::{election_bounds, heartbeat_ticks};
use crate::effect::{Note, RecoveredLog, ReplicaEffect};
use crate::envelope::{Envelope, TrafficClass};

/// Maximum size of one `MsgAppend`, in bytes.
const MAX_MESSAGE_BYTES: u64 = 1024 * 1024;
/// Maximum number of appends in flight to one follower.
const MAX_INFLIGHT: usize = 256;
/// Maximum bytes appended but not committed. Further proposals fail with `ProposeError::Full`.
const MAX_UNCOMMITTED_BYTES: u64 = 64 * 1024 * 1024;

/// Effects in the order in which the owner must execute them.
pub type Effects = Vec<ReplicaEffect>;

pub fn note(out: &mut Effects, note: Note) {
    out.push(ReplicaEffect::Note(note));
}

pub fn send_control(out: &mut Effects, envelope: Envelope) {
    out.push(ReplicaEffect::Send { class: TrafficClass::Control, envelope: Box::new(envelope) });
}

pub fn role_of(state: StateRole) -> Role {
    match state {
        StateRole::Leader => Role::Leader,
        StateRole::Follower => Role::Follower,
        StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
    }
}

pub struct RaftNode {
    pub cfg: ReplicaConfig,
    pub raw: RawNode<LogStore>,
    pub members: Membership,
    /// Free space on this node's disks. Every envelope carries it (B5).
    pub disk_space: DiskSpace,
    quarantined: bool,
    wal_failed: bool,
}

impl RaftNode {
    pub fn new(cfg: ReplicaConfig, restored: RecoveredLog) -> Result<Self, Quarantine> {
        let hard_state = checked_hard_state(&cfg, &restored)?;
        let (start, applied) = ((restored.compacted.0 .0, restored.compacted.1 .0), restored.applied.0);
        let mut store = LogStore::new(hard_state, restored.conf_state.clone(), start, cfg.cache_bytes);
        store.append(&restored.entries);
        store.evict(applied);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config(&cfg, applied), store, &logger)
            .map_err(|e| Quarantine::new(format!("Raft rejected the recovered state: {e}")))?;
        let members = Membership::new(applied, restored.conf_state);
        Ok(Self { cfg, raw, members, disk_space: DiskSpace::Sufficient, quarantined: false, wal_failed: false })
    }

    pub fn me(&self) -> ReplicaId {
        self.cfg.me
    }

    /// True if elections need a permit from the observers.
    pub fn is_governed(&self) -> bool {
        self.cfg.mode == Mode::Governed
    }

    /// True once the replica is quarantined or its WAL has failed. It ignores all events from then on.
    pub fn is_stopped(&self) -> bool {
        self.quarantined || self.wal_failed
    }

    pub fn mark_quarantined(&mut self) {
        self.quarantined = true;
    }

    pub fn mark_wal_failed(&mut self) {
        self.wal_failed = true;
    }

    pub fn state(&self) -> StateRole {
        self.raw.raft.state
    }

    pub fn role(&self) -> Role {
        if self.quarantined {
            return Role::Quarantined;
        }
        role_of(self.state())
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    pub fn leader(&self) -> Option<ReplicaId> {
        ReplicaId(self.raw.raft.leader_id).non_zero()
    }

    pub fn log(&self) -> &RaftLog<LogStore> {
        &self.raw.raft.raft_log
    }

    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log().term(index.0).ok().and_then(|term| Term(term).non_zero())
    }

    /// Term and index of the last entry that is flushed locally.
    pub fn last_flushed(&self) -> (Term, LogIndex) {
        let index = LogIndex(self.log().persisted);
        (self.term_at(index).unwrap_or_default(), index)
    }

    /// Steps a message that has passed all checks.
    pub fn step(&mut self, message: Message, out: &mut Effects) {
        if self.raw.step(message).is_err() {
            // A response from a replica that is not a member.
            note(out, Note::Dropped("not a member"));
        }
    }

    /// Becomes a follower without a leader, keeping term and vote (V3).
    pub fn forget_leader(&mut self) {
        self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
    }

    /// Becomes a follower in `term`, if that is greater than the current term.
    pub fn raise_term(&mut self, term: Term) {
        if self.term() < term {
            self.raw.raft.become_follower(term.0, raft::INVALID_ID);
        }
    }

    /// An empty message from this replica, with term zero.
    pub fn message(&self, kind: MessageType, to: ReplicaId) -> Message {
        let mut message = Message { from: self.cfg.me.0, to: to.0, ..Message::default() };
        message.set_msg_type(kind);
        message
    }

    /// Wraps an outgoing message, without the fields that depend on its type.
    pub fn envelope(&self, message: Message) -> Envelope {
        Envelope { disk_space: self.disk_space, ..Envelope::new(self.cfg.group, self.cfg.incarnation, message) }
    }
}

fn raft_config(cfg: &ReplicaConfig, applied: u64) -> Config {
    let bounds = election_bounds(cfg);
    Config {
        id: cfg.me.0,
        election_tick: bounds.low,
        heartbeat_tick: heartbeat_ticks(cfg),
        applied,
        max_size_per_msg: MAX_MESSAGE_BYTES,
        max_inflight_msgs: MAX_INFLIGHT,
        check_quorum: true,
        pre_vote: true,
        min_election_tick: bounds.low,
        max_election_tick: bounds.high,
        read_only_option: ReadOnlyOption::Safe,
        // A partition's followers serve no reads, so the commit index can wait for the next append or heartbeat.
        skip_bcast_commit: cfg.mode == Mode::Governed,
        batch_append: true,
        priority: 0,
        max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
        max_committed_size_per_ready: raft::NO_LIMIT,
    }
}

/// Rejects a state that would make raft-rs panic, or that shows that the log has lost data (M3, B2).
fn checked_hard_state(cfg: &ReplicaConfig, restored: &RecoveredLog) -> Result<HardState, Quarantine> {
    let (start, start_term) = restored.compacted;
    for (entry, index) in restored.entries.iter().zip(start.0 + 1..) {
        if entry.index != index {
            return Err(Quarantine::new(format!("the log has index {} where {index} was expected", entry.index)));
        }
    }
    let last = start.0 + restored.entries.len() as u64;
    let last_term = restored.entries.last().map_or(start_term.0, |e| e.term);
    let mut hard_state = restored.hard_state.clone();
    if hard_state == HardState::default() {
        if !restored.entries.is_empty() || start != BOOTSTRAP_INDEX {
            return Err(Quarantine::new("the log has no hard state"));
        }
        hard_state.term = start_term.0;
    }
    // The commit index is never written on its own, but anything compacted or checkpointed was committed.
    hard_state.commit = hard_state.commit.max(start.0).max(restored.applied.0);
    if restored.applied < start {
        return Err(Quarantine::new(format!("the checkpoint at {} is before the log start {start}", restored.applied)));
    }
    if hard_state.commit > last {
        let commit = LogIndex(hard_state.commit);
        return Err(Quarantine::new(format!("the log is committed up to {commit}, but ends at {}", LogIndex(last))));
    }
    if hard_state.term < last_term.max(start_term.0) {
        return Err(Quarantine::new(format!(
            "the hard state has {}, but the log has entries of {}",
            Term(hard_state.term),
            Term(last_term)
        )));
    }
    let conf = &restored.conf_state;
    let is_member = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next]
        .iter()
        .any(|ids| ids.contains(&cfg.me.0));
    // A learner has no membership until its first snapshot.
    let awaits_snapshot = *conf == ConfState::default() && last == 0;
    if !is_member && !awaits_snapshot {
        return Err(Quarantine::new(format!("{} is not in the membership of its own log", cfg.me)));
    }
    Ok(hard_state)
}
