//! [`LocalReplica`]: one Raft replica together with its state machine and its assignment.
//!
//! The other parts of a partition borrow it to read that state, to propose entries, and to test whether the replica may
//! serve. `election_timings` measures the phases of a failover on the new leader.

pub(crate) mod election_timings;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_consensus::effect::{Note, PersistWrite, RecoveredLog, ReplicaEffect};
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_consensus::replica::{truncate_at_records, Mode, Quarantine, Replica, ReplicaConfig, CACHE_BYTES};
use quorate_consensus::rule::Rule;
use quorate_consensus::small_map::SmallMap;
use quorate_proto::control::{Assignment, DiskSpace, LeaseItem, LeaseVerdict, Role, SessionUp};
use quorate_proto::entry::EntryTime;
use quorate_proto::ids::{LogIndex, NodeId, PersistId, RaftGroupId, ReplicaId, Term};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use raft::eraftpb::{Message, MessageType};

use crate::node::config::{NodeConfig, StateMachineImage};
use crate::node::context::Context;
use crate::node::effect::{NodeEffect, View};
use crate::node::refuse;
use crate::node::stored::{encode_assignment, restore_state_machine, ASSIGNMENT};
use crate::node::time::log_clock::{self, LogClock};
use crate::partition::Partition;
use election_timings::ElectionTimings;

/// The state from which a replica starts: recovered from disk, or empty.
#[derive(Debug)]
pub(crate) struct InitialState {
    pub(crate) log: RecoveredLog,
    /// The newest checkpoint, if there is one.
    pub(crate) image: Option<StateMachineImage>,
    /// The log may have lost flushed entries (B2).
    pub(crate) suspect_log: bool,
}

/// What the node chooses for each replica that it opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenOptions {
    pub(crate) election_ticks: usize,
    pub(crate) first_write: PersistId,
    /// When the process started (V1c).
    pub(crate) started: BootTime,
}

/// A term that this replica released (H1, F3).
#[derive(Clone, Copy, Debug)]
struct Release {
    term: Term,
    for_fence: bool,
    at: BootTime,
    /// The start of a flush that was stalled at that time.
    stalled_since: Option<BootTime>,
}

/// This node's replica of one partition.
#[derive(Debug)]
pub(crate) struct LocalReplica {
    assignment: Assignment,
    /// The node of each member, including members that are newer than the assignment.
    nodes: SmallMap<ReplicaId, NodeId>,
    raft: Replica,
    /// Effects of `raft` that are not executed yet.
    effects: Vec<ReplicaEffect>,
    state_machine: Partition,
    clock: LogClock,
    election: ElectionTimings,
    /// The view that readers were given last.
    view: View,
    /// The term in which this replica leads, as of the effects executed so far.
    leader_term: Option<Term>,
    /// The newest release. Its notice is repeated, because it can be lost with a session or an observer leader.
    release: Option<Release>,
    /// Unflushed writes, and when each was issued (B4).
    writes: VecDeque<(PersistId, BootTime)>,
    /// Bytes of this partition that are queued for the storage thread.
    storage_backlog: u64,
    /// The observers need a report without waiting for the next heartbeat (P2).
    report_requested: bool,
    /// Why the replica cannot continue. It is quarantined at the end of the current event (M3).
    failure: Option<String>,
}

/// Construction and access.
impl LocalReplica {
    /// Opens a replica at the position of its log and its checkpoint.
    pub(crate) fn open(
        assignment: Assignment,
        InitialState { log, image, suspect_log }: InitialState,
        options: OpenOptions,
        config: &NodeConfig,
        now: BootTime,
    ) -> Result<Self, Quarantine> {
        let state_machine = match image {
            Some(image) => restore_state_machine(&assignment, image, config.seed)?,
            None => Partition::new(refuse::subject(&assignment), log.compacted).with_seed(config.seed),
        };
        let checkpoint = state_machine.applied().0;
        if checkpoint != log.applied {
            let reason = format!("the state machine's checkpoint is at {checkpoint}, the log's at {}", log.applied);
            return Err(Quarantine { reason });
        }
        let config = ReplicaConfig {
            group: assignment.group,
            me: assignment.replica,
            incarnation: config.hello.incarnation,
            timing: config.timing.clone(),
            mode: Mode::Governed,
            election_ticks: options.election_ticks,
            started: options.started,
            suspect_log,
            observer_loss: config.observer_loss,
            cache_bytes: CACHE_BYTES,
            first_write: options.first_write,
        };
        Ok(Self {
            raft: Replica::new(config, log, now)?,
            nodes: assignment.members.iter().copied().collect(),
            assignment,
            effects: Vec::new(),
            state_machine,
            clock: LogClock::default(),
            election: ElectionTimings::default(),
            view: View::default(),
            leader_term: None,
            release: None,
            writes: VecDeque::new(),
            storage_backlog: 0,
            report_requested: false,
            failure: None,
        })
    }

    pub(crate) fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    pub(crate) fn group(&self) -> RaftGroupId {
        self.assignment.group
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.assignment.replica
    }

    pub(crate) fn raft(&self) -> &Replica {
        &self.raft
    }

    /// Objects stay readable, and retention deletes them, after tiering has been turned off.
    pub(crate) fn uses_tiering(&self) -> bool {
        self.assignment().retention.tiered
            || self.assignment().recovered_from.is_some()
            || self.state_machine().remote().version() > 0
    }

    /// For calls that produce no effects; see [`Self::step`].
    pub(crate) fn raft_mut(&mut self) -> &mut Replica {
        &mut self.raft
    }

    /// Calls the Raft replica and queues its effects. The router executes them before the event ends.
    pub(crate) fn step<T>(&mut self, call: impl FnOnce(&mut Replica, &mut Vec<ReplicaEffect>) -> T) -> T {
        call(&mut self.raft, &mut self.effects)
    }

    /// Takes the queued effects, if there are any.
    pub(crate) fn take_effects(&mut self) -> Option<Vec<ReplicaEffect>> {
        (!self.effects.is_empty()).then(|| std::mem::take(&mut self.effects))
    }

    /// Takes back the emptied buffer of [`Self::take_effects`], to save an allocation per event.
    pub(crate) fn recycle_effects(&mut self, buffer: Vec<ReplicaEffect>) {
        if self.effects.is_empty() {
            self.effects = buffer;
        }
    }

    pub(crate) fn state_machine(&self) -> &Partition {
        &self.state_machine
    }

    /// Call [`Self::on_log_time_advanced`] after a change that can move log time.
    pub(crate) fn state_machine_mut(&mut self) -> &mut Partition {
        &mut self.state_machine
    }

    pub(crate) fn election_timings(&mut self) -> &mut ElectionTimings {
        &mut self.election
    }

    /// Whether this replica has won an election whose timings are not reported yet.
    pub(crate) fn is_newly_elected(&self) -> bool {
        self.election.is_pending()
    }

    /// Asks for a report to the observers at the end of this iteration (P2).
    pub(crate) fn request_report(&mut self) {
        self.report_requested = true;
    }

    pub(crate) fn take_report_request(&mut self) -> bool {
        std::mem::take(&mut self.report_requested)
    }

    /// Marks the replica for quarantine at the end of this event (M3).
    pub(crate) fn fail(&mut self, reason: String) {
        self.failure = Some(reason);
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Whether the partition still has to load its recovered history (T5) or its keys (T6).
    pub(crate) fn is_recovering(&self) -> bool {
        let remote = self.state_machine.remote();
        self.assignment.recovered_from.is_some() && (remote.version() == 0 || remote.next_key_object().is_some())
    }

    /// Whether a record with a key of this creation time may have been acknowledged and lost (I9). Zero is any time.
    pub(crate) fn may_have_lost(&self, created_at: LogTime) -> bool {
        let lost_through = self.assignment.lost_through;
        lost_through > LogTime::ZERO && created_at <= lost_through && Rule::LostKeysStayUnknown.is_enforced()
    }

    /// Whether the low watermark differs from that of the last view.
    pub(crate) fn low_watermark_moved(&self) -> bool {
        self.state_machine.low_watermark() != self.view.low_watermark
    }

    /// Gives readers a new view if it has changed.
    pub(crate) fn update_view(&mut self, ctx: &mut Context<'_>) {
        let view = View {
            high_watermark: self.state_machine.high_watermark(),
            low_watermark: self.state_machine.low_watermark(),
            term: self.raft.term(),
            role: if self.failure.is_some() { Role::Quarantined } else { self.raft.role() },
            leader: self.leader_node(),
            deleted: self.assignment.deleted,
            recovering: self.is_recovering(),
        };
        if view != self.view {
            self.view = view;
            ctx.out.push(NodeEffect::View { group: self.group(), view });
        }
    }
}

/// Leadership and the right to serve.
impl LocalReplica {
    pub(crate) fn leader_term(&self) -> Option<Term> {
        self.leader_term
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader_term.is_some()
    }

    /// The term in which this replica leads, unless it is fenced (F1).
    pub(crate) fn serving_term(&self, now: BootTime) -> Option<Term> {
        self.leader_term.filter(|_| self.raft.is_serving(now))
    }

    /// The leader's node, which can be this one.
    pub(crate) fn leader_node(&self) -> Option<NodeId> {
        self.raft.leader().and_then(|leader| self.nodes.get(leader))
    }

    /// Appends an entry. `None`: too much is uncommitted, or leadership has just ended.
    pub(crate) fn propose(&mut self, data: Bytes, now: BootTime) -> Option<(Term, LogIndex)> {
        self.raft.propose(now, data, &mut self.effects).ok()
    }

    /// Only a serving leader on a node that is not shutting down accepts requests (F1, W3).
    pub(crate) fn check_serving(&self, ctx: &Context<'_>) -> Result<(), Refusal> {
        if self.assignment.deleted {
            return Err(refuse::deleted(&self.assignment));
        }
        if !self.is_leader() {
            // Every leadership ends with a release.
            let released = self.release.map(|release| ctx.now.since(release.at));
            return Err(self.not_leader_refusal().released_ago(released));
        }
        if ctx.shutting_down {
            return Err(refuse::shutting_down(&self.assignment, ctx.node()));
        }
        if !self.raft.is_serving(ctx.now) {
            return Err(self.fenced_refusal(ctx));
        }
        if self.is_recovering() {
            return Err(refuse::recovering(&self.assignment));
        }
        Ok(())
    }

    /// Refuses writes if this node's disk is nearly full, or if a majority of the replicas would not append them (B5).
    pub(crate) fn check_disk_space(&self, ctx: &Context<'_>) -> Result<(), Refusal> {
        if ctx.disk_space != DiskSpace::Sufficient {
            return Err(refuse::storage_full(&self.assignment, ctx.node(), ctx.disk_space));
        }
        if !self.raft.majority_has_disk_space() {
            return Err(refuse::replicas_full(&self.assignment));
        }
        Ok(())
    }

    pub(crate) fn not_leader_refusal(&self) -> Refusal {
        refuse::not_leader(&self.assignment, self.leader_node())
    }

    pub(crate) fn fenced_refusal(&self, ctx: &Context<'_>) -> Refusal {
        refuse::fenced(&self.assignment, ctx.node(), self.election.since_elected(ctx.now))
    }

    /// The refusal for a request that was admitted, but not proposed before leadership ended.
    pub(crate) fn stepped_down_refusal(&self, leader: Option<NodeId>, ctx: &Context<'_>) -> Refusal {
        if ctx.shutting_down {
            refuse::shutting_down(&self.assignment, ctx.node())
        } else {
            refuse::not_leader(&self.assignment, leader)
        }
    }

    /// Raft has made this replica the leader of `term`.
    pub(crate) fn on_leading(&mut self, term: Term, now: BootTime) {
        if self.leader_term.replace(term) != Some(term) {
            // The new leader's no-op is already in the log.
            let had_uncommitted = self.raft.committed().0 + 1 < self.raft.last_index().0;
            self.election.on_elected(term, self.raft.won_epoch(), had_uncommitted, now);
        }
    }

    /// Leadership has ended. Returns its term, or `None` if the replica did not lead.
    pub(crate) fn on_step_down(&mut self) -> Option<Term> {
        let term = self.leader_term.take()?;
        self.election.on_step_down();
        Some(term)
    }

    /// Makes the Raft replica step down, if it leads.
    pub(crate) fn release_leadership(&mut self, why: &'static str, now: BootTime) {
        self.raft.release(now, why, &mut self.effects);
    }

    /// Raft has released `term`: notifies the observers.
    pub(crate) fn on_released(&mut self, term: Term, for_fence: bool, ctx: &mut Context<'_>) {
        ctx.counters.released += 1;
        let is_stalled = |since: &BootTime| ctx.now.since(*since) >= ctx.config.timing.wal_stall / 2;
        self.release =
            Some(Release { term, for_fence, at: ctx.now, stalled_since: self.oldest_write().filter(is_stalled) });
        self.request_report();
        if let Some(notice) = self.release_notice(ctx.now) {
            ctx.send_to_observers(notice);
        }
    }

    pub(crate) fn released_at(&self) -> Option<BootTime> {
        self.release.map(|release| release.at)
    }

    /// The message that announces the newest release.
    pub(crate) fn release_notice(&self, now: BootTime) -> Option<SessionUp> {
        let Release { term, for_fence, stalled_since, .. } = self.release?;
        let stalled_for = stalled_since.map(|since| now.since(since)).unwrap_or_default();
        Some(SessionUp::Release { group: self.group(), replica: self.id(), term, for_fence, flush_stall: stalled_for })
    }

    /// The lease to request now.
    pub(crate) fn lease_due(&self, now: BootTime) -> Option<LeaseItem> {
        self.leader_term.and_then(|_| self.raft.lease_due(now))
    }

    /// The observers answered a lease request for `term`. The lease counts from `sent` (L2).
    pub(crate) fn on_lease_verdict(&mut self, term: Term, verdict: LeaseVerdict, sent: BootTime, now: BootTime) {
        match verdict {
            LeaseVerdict::Granted => {
                self.election.on_lease(term, now);
                self.raft.on_lease_granted(now, term, sent, &mut self.effects);
            }
            LeaseVerdict::Superseded => self.raft.on_lease_superseded(now, term, &mut self.effects),
            LeaseVerdict::RetryLater => {}
        }
    }

    /// Reports the timings of an election after which no client has published.
    pub(crate) fn report_idle_election(&mut self, ctx: &mut Context<'_>) {
        let had_clients = self.state_machine.high_watermark().get() > 0;
        if had_clients && self.election.awaits_reconnects(ctx.now) {
            return;
        }
        if let Some(timings) = self.election.finish_if_idle(self.assignment.group, ctx.now) {
            ctx.send_to_observers(SessionUp::FailoverTimings(timings));
        }
    }
}

/// The WAL and the storage thread.
impl LocalReplica {
    pub(crate) fn persist(&mut self, write: PersistWrite, ctx: &mut Context<'_>) {
        self.writes.push_back((write.id, ctx.now));
        ctx.out.push(NodeEffect::Persist(write));
    }

    /// The write `id` is flushed. Returns the index up to which the log is durable.
    pub(crate) fn on_persisted(&mut self, id: PersistId, now: BootTime) -> LogIndex {
        while self.writes.front().is_some_and(|(first, _)| *first <= id) {
            self.writes.pop_front();
        }
        self.raft.on_persisted(now, id, &mut self.effects);
        let flushed = self.raft.persisted_index();
        self.election.on_flushed(flushed, now);
        flushed
    }

    /// When the oldest unflushed write was issued (B4).
    pub(crate) fn oldest_write(&self) -> Option<BootTime> {
        self.writes.front().map(|(_, at)| *at)
    }

    /// The WAL has stalled or recovered (B4). A stalled leader stops serving, so that another replica can lead.
    pub(crate) fn set_wal_stalled(&mut self, stalled: bool, now: BootTime) {
        self.raft.suspend_serving(now, stalled, &mut self.effects);
        if stalled && self.is_leader() {
            self.release_leadership("wal stall", now);
        }
        self.request_report();
    }

    /// The level of free disk space has changed (B5).
    pub(crate) fn set_disk_space(&mut self, disk_space: DiskSpace) {
        self.raft.set_disk_space(disk_space);
        self.request_report();
    }

    pub(crate) fn storage_backlog(&self) -> u64 {
        self.storage_backlog
    }

    pub(crate) fn set_storage_backlog(&mut self, bytes: u64) {
        self.storage_backlog = bytes;
    }

    /// The first write of a new group: the start of its log, and its assignment.
    pub(crate) fn persist_initial_state(&mut self, now: BootTime) {
        let puts = vec![(ASSIGNMENT, encode_assignment(&self.assignment))];
        self.raft.compact(now, self.state_machine.applied().0, puts, &mut self.effects);
    }

    /// Adopts and persists a newer assignment of this replica.
    pub(crate) fn reassign(&mut self, assignment: Assignment, ctx: &mut Context<'_>) {
        self.nodes = assignment.members.iter().copied().collect();
        self.raft.persist_pairs(ctx.now, vec![(ASSIGNMENT, encode_assignment(&assignment))], &mut self.effects);
        self.assignment = assignment;
        self.update_view(ctx);
        self.request_report();
    }
}

/// The other members.
impl LocalReplica {
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.nodes.get(replica)
    }

    /// Sends a Raft message. It is dropped if the receiver's node is unknown; Raft tolerates lost messages.
    pub(crate) fn send(&self, class: TrafficClass, envelope: Box<Envelope>, ctx: &mut Context<'_>) {
        if let Some(node) = self.nodes.get(envelope.to) {
            ctx.out.push(NodeEffect::Send { node, class, envelope });
        }
    }

    /// Sends an envelope without a Raft message. `fill` adds the payload.
    pub(crate) fn send_payload(
        &self,
        to: ReplicaId,
        class: TrafficClass,
        ctx: &mut Context<'_>,
        fill: impl FnOnce(&mut Envelope),
    ) {
        let Some(node) = self.nodes.get(to) else { return };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgHup);
        (message.from, message.to) = (self.id().0, to.0);
        let mut envelope = Box::new(self.raft.envelope(message));
        fill(&mut envelope);
        ctx.out.push(NodeEffect::Send { node, class, envelope });
    }

    /// Splits the borrow for the quiescent path, which sends directly instead of queuing effects.
    pub(crate) fn raft_and_nodes(&mut self) -> (&mut Replica, &SmallMap<ReplicaId, NodeId>) {
        (&mut self.raft, &self.nodes)
    }

    /// Tells Raft when each member's node was last heard (P2: `has_quorum_contact` is about nodes).
    pub(crate) fn update_last_heard(&mut self, last_heard: &BTreeMap<NodeId, BootTime>) {
        for (replica, node) in self.nodes.iter() {
            if let Some(at) = last_heard.get(&node) {
                self.raft.on_peer_frame(*at, replica);
            }
        }
    }

    /// The connection to `node` broke.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId, now: BootTime) {
        for (replica, _) in self.nodes.iter().filter(|(id, on)| *on == node && *id != self.assignment.replica) {
            self.raft.on_peer_disconnected(now, replica, &mut self.effects);
        }
    }

    /// Checks that a message is for this replica and comes from a member (M3). Replica IDs only grow, so a sender above
    /// all known IDs is a new member, and its node is learned from the message.
    pub(crate) fn check_addresses(&mut self, from: NodeId, envelope: &Envelope) -> Result<(), &'static str> {
        if let Some(why) = self.raft.stale_reason(envelope) {
            return Err(why);
        }
        if self.nodes.get(envelope.from).is_none() {
            let newest = self.nodes.iter().next_back().map(|(replica, _)| replica).unwrap_or_default();
            if envelope.from < newest {
                return Err("not a member");
            }
            self.nodes.insert(envelope.from, from);
        }
        Ok(())
    }

    /// Passes a peer's message to Raft, or drops it and returns false. Appends are dropped while storage or the state
    /// machine (`unapplied_bytes`) is far behind. That bounds memory, and the leader sends them again.
    pub(crate) fn receive(&mut self, mut envelope: Envelope, unapplied_bytes: u64, ctx: &mut Context<'_>) -> bool {
        let kind = envelope.message.get_msg_type();
        let is_append = kind == MessageType::MsgAppend;
        let limits = &ctx.config.limits;
        let is_behind = self.storage_backlog + unapplied_bytes > limits.storage_backlog_bytes.saturating_mul(2)
            || ctx.node_storage_backlog > limits.node_storage_backlog_bytes.saturating_mul(2);
        if is_append && is_behind {
            ctx.note(self.group(), Note::Dropped("append while storage is behind"));
            return false;
        }
        if ctx.refuses_records {
            if kind == MessageType::MsgSnapshot {
                ctx.note(self.group(), Note::Dropped("snapshot while the disk is full"));
                return false;
            }
            truncate_at_records(&mut envelope.message);
        }
        if is_append && self.raft.committed() == self.raft.last_index() {
            self.election.on_fully_committed(ctx.now);
        }
        self.raft.receive(ctx.now, envelope, &mut self.effects);
        true
    }
}

/// Log time (W5).
impl LocalReplica {
    /// Cluster time, flagged if the node or this log shows a clock jump.
    pub(crate) fn cluster_time(&self, ctx: &Context<'_>) -> EntryTime {
        log_clock::cluster_time_for(&self.state_machine, ctx.cluster_time, ctx.now)
    }

    /// The timestamp for the next entry.
    pub(crate) fn next_entry_time(&self, ctx: &Context<'_>) -> EntryTime {
        self.clock.next_entry_time(&self.state_machine, ctx.cluster_time, ctx.now)
    }

    pub(crate) fn log_time(&self, now: BootTime) -> LogTime {
        self.clock.read(now)
    }

    pub(crate) fn sync_clock(&mut self, ctx: &Context<'_>) {
        self.clock.sync(&self.state_machine, ctx.cluster_time, ctx.now);
    }

    /// The state machine has applied an entry with a timestamp, or was replaced by a snapshot.
    pub(crate) fn on_log_time_advanced(&mut self, now: BootTime) {
        self.clock.on_applied(self.state_machine.log_time(), self.state_machine.expiry_paused(), now);
    }
}

#[cfg(test)]
impl LocalReplica {
    pub(crate) fn assignment_mut(&mut self) -> &mut Assignment {
        &mut self.assignment
    }

    pub(crate) fn reset_clock(&mut self) {
        self.clock = LogClock::default();
    }
}
