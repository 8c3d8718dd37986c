//! One replica with its machine and its publishes: [`PartitionReplica`].
//!
//! Events go to the [`Replica`]; [`PartitionReplica::run`] (`execute.rs`) turns what it asks for into node effects
//! and feeds the machine. At the end of a turn everything that gathered is proposed (`publish.rs`).

pub(crate) mod execute;
pub(crate) mod quiescence;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_proto::control::{
    Assignment, ChangeReport, LeaseItem, LeaseVerdict, Permit, ReplicaReport, Role, Room, SessionUp, Strain,
};
use quorate_proto::ids::{GroupId, LogIndex, NodeId, PersistId, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::Entry;

use crate::effect::{ReplicaEffect, Restored};
use crate::node::apply::checkpoints::{Checkpoints, Served};
use crate::node::apply::key_index::KeyIndex;
use crate::node::apply::queue::Applying;
use crate::node::config::{MachineImage, NodeConfig};
use crate::node::effect::{NodeEffect, Observers, View};
use crate::node::handoff::outgoing::Handoff;
use crate::node::limits::load::Totals;
use crate::node::local::election_timings::Marks;
use crate::node::partition_replica::quiescence::Rest;
use crate::node::peers::links;
use crate::node::publish::early_keys::EarlyKeys;
use crate::node::publish::pipeline::{DrainRate, Pipeline};
use crate::node::publish::resolves::Resolves;
use crate::node::publish::stalls::StallTracker;
use crate::node::read::pending::Reads;
use crate::node::retention::Keeping;
use crate::node::status::{NodeCounters, PartitionStatus};
use crate::node::stored::restore_machine;
use crate::node::time::cluster_time::ClusterTime;
use crate::node::time::log_clock::LogClock;
use crate::partition::Partition;
use crate::policy::Policy;
use crate::replica::{Mode, Quarantine, Replica, ReplicaConfig, SnapshotImage, CACHE_BYTES};
use crate::small_map::SmallMap;

/// What a partition needs of its node while it handles one event.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    pub(crate) now: BootTime,
    pub(crate) config: &'a NodeConfig,
    pub(crate) cluster: &'a ClusterTime,
    /// What all replicas of the node took before this event.
    pub(crate) totals: Totals,
    /// Bytes that wait for the node's storage thread.
    pub(crate) storage_queue: u64,
    /// How fast the node decides them.
    pub(crate) node_drain: &'a DrainRate,
    /// The node is closing.
    pub(crate) closing: bool,
    /// Room on the node's disks (B5).
    pub(crate) room: Room,
    /// They are full for so long that nothing that carries records is appended any more.
    pub(crate) refuses_records: bool,
    /// Replicas that share the node's bounds; at least one.
    pub(crate) partitions: usize,
    pub(crate) counters: &'a mut NodeCounters,
    pub(crate) out: &'a mut Vec<NodeEffect>,
}

impl Turn<'_> {
    /// To every observer: only their leader acts on it, and this node need not know who that is.
    pub(crate) fn tell_observers(&mut self, message: SessionUp) {
        self.out.push(NodeEffect::Session { to: Observers::All, message: Box::new(message) });
    }
}

/// A term that this replica released (H1, F3).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Release {
    pub(crate) term: Term,
    pub(crate) for_fence: bool,
    pub(crate) at: BootTime,
    /// Since when a flush hung then.
    pub(crate) stood_since: Option<BootTime>,
}

/// What a replica is opened with beside its node's configuration.
#[derive(Debug)]
pub(crate) struct Opening {
    pub(crate) assignment: Assignment,
    pub(crate) restored: Restored,
    pub(crate) image: Option<MachineImage>,
    pub(crate) election_ticks: usize,
    pub(crate) suspect_log: bool,
    pub(crate) first_write: PersistId,
    /// Start of the process (V1c).
    pub(crate) started: BootTime,
}

/// A replica that takes part.
#[derive(Debug)]
pub(crate) struct PartitionReplica<P: Policy> {
    pub(crate) assignment: Assignment,
    pub(crate) nodes: SmallMap<ReplicaId, NodeId>,
    pub(crate) replica: Replica<P>,
    pub(crate) machine: Partition,
    /// Committed, not yet in the machine.
    pub(crate) applying: Applying,
    pub(crate) key_index: KeyIndex,
    pub(crate) pipeline: Pipeline,
    pub(crate) reads: Reads,
    pub(crate) resolves: Resolves,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) keeping: Keeping,
    /// The log's own time.
    pub(crate) clock: LogClock,
    pub(crate) marks: Marks,
    pub(crate) stalls: StallTracker,
    /// A planned handoff in which this replica takes part (H1).
    pub(crate) handoff: Handoff,
    /// What the replica asked for and is not executed yet.
    pub(crate) effects: Vec<ReplicaEffect>,
    pub(crate) view: View,
    /// Term in which this replica leads.
    pub(crate) leading: Option<Term>,
    /// Newest release: told again, because a notice may be lost with its session or its observer leader.
    pub(crate) released: Option<Release>,
    /// Writes not yet flushed and when they were handed out (B4).
    pub(crate) writes: VecDeque<(PersistId, BootTime)>,
    /// What it refuses because its log is behind.
    pub(crate) strain: Strain,
    /// A snapshot is being put in place.
    pub(crate) installing: bool,
    /// Followers for whom a snapshot is being made.
    pub(crate) building: BTreeSet<ReplicaId>,
    /// Bytes in the storage queue.
    pub(crate) backlog: u64,
    /// Observers must hear of a change at once (P2).
    pub(crate) report_now: bool,
    /// The machine cannot go on: set aside at the end of this event (M3).
    pub(crate) failed: Option<String>,
    /// A mutant's table; production leaves it empty.
    pub(crate) early_keys: EarlyKeys,
    /// What was said last about a change of members.
    pub(crate) change_told: Option<ChangeReport>,
    /// Stands in the node's list of those that are looked at when the turn ends.
    pub(crate) touched: bool,
    /// Since when it stands in line for the node's window.
    pub(crate) in_line: Option<BootTime>,
    /// When the node's agenda has its next tick; `ZERO` before it has any.
    pub(crate) next_tick: BootTime,
    pub(crate) rest: Rest,
}

impl<P: Policy> PartitionReplica<P> {
    /// Takes up a replica where its log and its machine's checkpoint left it.
    pub(crate) fn open(opening: Opening, turn: &Turn<'_>) -> Result<Self, Quarantine> {
        let Opening { assignment, restored, image, election_ticks, suspect_log, first_write, started } = opening;
        let (compacted, applied) = (restored.compacted, restored.applied);
        let machine = match image {
            Some(image) => restore_machine(&assignment, image, turn.config.seed)?,
            None => Partition::new(crate::node::refuse::subject(&assignment), compacted).seeded(turn.config.seed),
        };
        if machine.applied().0 != applied {
            let reason = format!("the machine's checkpoint is at {}, the log's at {applied}", machine.applied().0);
            return Err(Quarantine { reason });
        }
        let config = ReplicaConfig {
            group: assignment.group,
            me: assignment.replica,
            incarnation: turn.config.hello.incarnation,
            timing: turn.config.timing.clone(),
            mode: Mode::Governed,
            election_ticks,
            started,
            suspect_log,
            observer_loss: turn.config.observer_loss,
            cache_bytes: CACHE_BYTES,
            first_write,
        };
        let replica = Replica::new(config, restored, turn.now)?;
        Ok(Self {
            nodes: assignment.members.iter().copied().collect(),
            assignment,
            replica,
            machine,
            applying: Applying::default(),
            key_index: KeyIndex::new(first_write.get()),
            pipeline: Pipeline::default(),
            reads: Reads::default(),
            resolves: Resolves::default(),
            checkpoints: Checkpoints::new(applied, turn.now),
            keeping: Keeping::default(),
            clock: LogClock::default(),
            marks: Marks::default(),
            stalls: StallTracker::default(),
            handoff: Handoff::default(),
            effects: Vec::new(),
            view: View::default(),
            leading: None,
            released: None,
            writes: VecDeque::new(),
            strain: Strain::None,
            installing: false,
            building: BTreeSet::new(),
            backlog: 0,
            report_now: false,
            failed: None,
            early_keys: EarlyKeys::default(),
            change_told: None,
            touched: false,
            in_line: None,
            next_tick: BootTime::ZERO,
            rest: Rest::default(),
        })
    }

    pub(crate) fn group(&self) -> GroupId {
        self.assignment.group
    }

    /// Node of the leader that this replica follows, itself included.
    pub(crate) fn leader_node(&self) -> Option<NodeId> {
        self.replica.leader().and_then(|leader| self.nodes.get(leader))
    }

    /// Makes `puts` durable with the log's current start: the first write of a new group.
    pub(crate) fn record(&mut self, puts: Vec<(&'static str, Bytes)>, turn: &Turn<'_>) {
        let start = self.machine.applied().0;
        self.replica.compact(turn.now, start, puts, &mut self.effects);
    }

    /// When the last frame came from each peer node (P2 `hears_quorum` is about nodes).
    pub(crate) fn hear(&mut self, heard: &BTreeMap<NodeId, BootTime>) {
        for (replica, node) in self.nodes.iter() {
            if let Some(at) = heard.get(&node) {
                self.replica.peer_heard(*at, replica);
            }
        }
    }

    /// When time alone gives it something to do.
    pub(crate) fn due(&self, now: BootTime) -> BootTime {
        let due = self.replica.next_deadline(now);
        if self.is_on_the_move() {
            due.min(self.replica.next_tick())
        } else {
            due
        }
    }

    /// A change of members, a handoff, or requests are on their way.
    pub(crate) fn is_on_the_move(&self) -> bool {
        let steps = self.assignment.change.is_some() || !self.handoff.idle();
        steps || !self.pipeline.is_empty() || !self.resolves.is_empty()
    }

    /// Something is to be done for it when the turn ends.
    pub(crate) fn waits_for_turn(&self, checkpoint_bound: u64, config: &NodeConfig, now: BootTime) -> bool {
        self.pipeline.waiting()
            || !self.resolves.is_empty()
            || self.checkpoints.due(now, checkpoint_bound, config.limits.checkpoint_every)
            || self.lease_due(now).is_some()
    }

    /// Time passes. `heard`: as in [`Self::hear`].
    pub(crate) fn tick(&mut self, heard: &BTreeMap<NodeId, BootTime>, turn: &mut Turn<'_>) {
        self.hear(heard);
        self.replica.tick(turn.now, &mut self.effects);
        self.steer(turn);
        self.keep(turn);
        self.feel_strain(turn);
        self.stalls.on_tick(!self.pipeline.is_empty(), turn.now);
        self.time_handoff(turn);
        let had_clients = self.machine.high_watermark().get() > 0;
        if !(had_clients && self.marks.awaits_reconnects(turn.now)) {
            if let Some(marks) = self.marks.unasked(self.group(), turn.now) {
                turn.tell_observers(SessionUp::Phases(marks));
            }
        }
        self.come_to_rest(turn.now);
    }

    /// Whether this replica leads and one of its entries has waited too long for its commit (S4).
    pub(crate) fn commits_slowly(&self, now: BootTime) -> bool {
        self.pipeline.oldest_proposed().is_some_and(|proposed| now.since(proposed) > links::SLOW)
    }

    /// The write `id` is flushed.
    pub(crate) fn persisted(&mut self, id: PersistId, turn: &Turn<'_>) {
        while self.writes.front().is_some_and(|(first, _)| *first <= id) {
            self.writes.pop_front();
        }
        self.replica.persisted(turn.now, id, &mut self.effects);
        let flushed = self.replica.persisted_index();
        self.pipeline.flushed(flushed);
        self.marks.flushed(flushed, turn.now);
    }

    /// Bytes of publishes that are undecided here, or held for the next leader.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.pipeline.bytes() + self.handoff.held_bytes()
    }

    /// When the oldest write that is not flushed yet was handed out (B4).
    pub(crate) fn oldest_write(&self) -> Option<BootTime> {
        self.writes.front().map(|(_, at)| *at)
    }

    /// What `Fetch` asked for.
    pub(crate) fn entries_fetched(&mut self, from: LogIndex, entries: Option<Vec<Entry>>, turn: &Turn<'_>) {
        self.replica.entries_fetched(turn.now, from, entries, &mut self.effects);
    }

    /// A committed permit.
    pub(crate) fn permit(&mut self, permit: Permit, turn: &mut Turn<'_>) {
        let mine = permit.candidate == self.assignment.replica
            && permit.candidate_incarnation == turn.config.hello.incarnation;
        if mine {
            self.marks.permitted(permit.epoch, permit.planned.is_some(), turn.now);
        }
        self.leave(&permit, turn);
        self.replica.permit(turn.now, permit, &mut self.effects);
    }

    /// The lease to ask for now.
    pub(crate) fn lease_due(&self, now: BootTime) -> Option<LeaseItem> {
        self.leading.and_then(|_| self.replica.lease_due(now))
    }

    /// The observers' answer for `term`; the lease counts from `sent` (L2).
    pub(crate) fn lease_answered(&mut self, term: Term, verdict: LeaseVerdict, sent: BootTime, turn: &Turn<'_>) {
        match verdict {
            LeaseVerdict::Granted => {
                self.marks.leased(term, turn.now);
                self.replica.lease_granted(turn.now, term, sent, &mut self.effects);
            }
            LeaseVerdict::Superseded => self.replica.lease_superseded(turn.now, term, &mut self.effects),
            LeaseVerdict::NotNow => {}
        }
    }

    /// The WAL stalls (B4): serve no more and let another replica lead. Or it goes on.
    pub(crate) fn stalled(&mut self, stalled: bool, turn: &Turn<'_>) {
        self.replica.hold_serving(turn.now, stalled, &mut self.effects);
        if stalled && self.leading.is_some() {
            self.replica.release(turn.now, "wal stall", &mut self.effects);
        }
        self.report_now = true;
    }

    /// The room on the node's disks changed (B5).
    pub(crate) fn set_room(&mut self, room: Room) {
        self.replica.set_room(room);
        self.report_now = true;
    }

    /// The WAL failed (B3): the replica stops for good, so whoever waits is answered here.
    pub(crate) fn poisoned(&mut self, turn: &mut Turn<'_>) {
        self.replica.wal_poisoned(turn.now, &mut self.effects);
        self.run(turn);
        self.end_leadership(None, turn);
        self.report_now = true;
    }

    /// The storage's checkpoint at `index` is durable: the log before it may go.
    pub(crate) fn checkpointed(&mut self, index: LogIndex, puts: Vec<(&'static str, Bytes)>, turn: &Turn<'_>) {
        let limits = &turn.config.limits;
        let retain = limits.retain_bytes.min(limits.node_retain_bytes / turn.partitions as u64);
        if let Some(through) = self.checkpoints.done(index, retain, self.served(turn)) {
            self.replica.compact_through(turn.now, index, through, puts, &mut self.effects);
        }
    }

    /// A follower that is served out of the log has what the node's other partitions leave.
    fn served(&self, turn: &Turn<'_>) -> Option<Served> {
        let limits = &turn.config.limits;
        let others = turn.totals.kept.saturating_sub(self.checkpoints.kept());
        let most = limits.node_served_bytes.saturating_sub(others);
        self.replica.served_from(turn.now).map(|from| Served { from, most })
    }

    /// The node's log needs room: what is kept for followers goes; one that is that far behind gets a snapshot. What
    /// must stay while a snapshot is on its way goes when the log asks again.
    pub(crate) fn give_up_old_log(&mut self, turn: &Turn<'_>) {
        let through = self.checkpoints.give_up(self.served(turn));
        let durable = self.checkpoints.durable();
        if self.replica.log_start() < through {
            self.replica.compact_through(turn.now, durable, through, Vec::new(), &mut self.effects);
        }
    }

    /// A snapshot for a follower stands ready in storage.
    pub(crate) fn snapshot_built(&mut self, to: ReplicaId, mut image: SnapshotImage, turn: &Turn<'_>) {
        if self.building.remove(&to) {
            image.conf_state = self.replica.membership_at(image.index);
            self.replica.snapshot_built(turn.now, to, Some(image), &mut self.effects);
        }
    }

    /// Sending a snapshot ended, or it could not even be made.
    pub(crate) fn snapshot_sent(&mut self, to: ReplicaId, ok: bool, turn: &Turn<'_>) {
        if self.building.remove(&to) {
            self.replica.snapshot_built(turn.now, to, None, &mut self.effects);
        } else {
            self.replica.snapshot_sent(turn.now, to, ok, &mut self.effects);
        }
    }

    /// A received snapshot stands in place of the group's files.
    pub(crate) fn snapshot_installed(
        &mut self,
        index: LogIndex,
        image: MachineImage,
        puts: Vec<(&'static str, Bytes)>,
        turn: &mut Turn<'_>,
    ) {
        if !std::mem::take(&mut self.installing) {
            return;
        }
        match restore_machine(&self.assignment, image, turn.config.seed) {
            Ok(machine) if machine.applied().0 == index => self.machine = machine,
            Ok(machine) => {
                self.failed = Some(format!("the snapshot at {index} holds a machine at {}", machine.applied().0));
                return;
            }
            Err(quarantine) => {
                self.failed = Some(quarantine.reason);
                return;
            }
        }
        self.clock.applied(self.machine.log_time(), self.machine.ageing_stopped(), turn.now);
        self.checkpoints.replaced(index, turn.now);
        self.replica.restored(turn.now, index, puts, &mut self.effects);
        self.show(turn);
    }

    /// Gives leadership up because the node is closing, once nothing is undecided or patience is over.
    pub(crate) fn close(&mut self, patient: bool, turn: &Turn<'_>) {
        let idle = self.pipeline.is_empty() && self.resolves.is_empty();
        if self.leading.is_some() && (!patient || idle) {
            self.replica.release(turn.now, "shutdown", &mut self.effects);
        }
    }

    /// The newest release as the observers are told of it.
    pub(crate) fn release_notice(&self, now: BootTime) -> Option<SessionUp> {
        let Release { term, for_fence, stood_since, .. } = self.released?;
        let stood = stood_since.map(|since| now.since(since)).unwrap_or_default();
        Some(SessionUp::Release { group: self.group(), replica: self.assignment.replica, term, for_fence, stood })
    }

    /// As the observers hear it.
    pub(crate) fn report(&self, now: BootTime) -> ReplicaReport {
        ReplicaReport {
            high_watermark: self.machine.high_watermark(),
            digest: self.machine.digest().to_bytes(),
            config_version: self.assignment.config_version,
            change: self.change_report(now),
            low_watermark: self.machine.low_watermark(),
            oldest: self.keeping.oldest(),
            keys: self.machine.key_horizon(self.clock.read(now)),
            strain: self.strain,
            stall: self.stalls.newest(),
            shedding: self.stalls.is_shedding(),
            ageing_stopped: self.machine.ageing_stopped(),
            ..self.replica.report(now)
        }
    }

    /// As metrics see it.
    pub(crate) fn status(&self, now: BootTime) -> PartitionStatus {
        PartitionStatus {
            keys: self.machine.key_count(),
            keys_in_memory: self.machine.keys_in_memory(),
            key_age: self.machine.key_age(self.clock.read(now)),
            assignment: self.assignment.clone(),
            report: self.report(now),
            serve_until: self.replica.serve_until(),
            contact_age: self.replica.contact(now).map(|contact| now.since(contact)),
            pending_bytes: self.pipeline.bytes(),
            pending_requests: self.pipeline.requests(),
            unchecked_bytes: self.checkpoints.tail(),
            checkpoint: self.checkpoints.durable(),
        }
    }

    /// Publishes the view if it changed.
    pub(crate) fn show(&mut self, turn: &mut Turn<'_>) {
        let view = View {
            high_watermark: self.machine.high_watermark(),
            low_watermark: self.machine.low_watermark(),
            term: self.replica.term(),
            role: self.role(),
            leader: self.leader_node(),
            deleted: self.assignment.deleted,
        };
        if view != self.view {
            self.view = view;
            turn.out.push(NodeEffect::View { group: self.group(), view });
        }
    }

    fn role(&self) -> Role {
        if self.failed.is_some() {
            Role::Quarantined
        } else {
            self.replica.role()
        }
    }
}
