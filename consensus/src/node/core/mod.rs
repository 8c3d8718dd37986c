//! [`NodeCore`]: dispatch of events to the parts of a data node, and the end of a turn.

pub(crate) mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::control::PeerInfo;
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{DirectoryVersion, FeatureLevel, GroupId, NodeId, ReplicaId};
use quorate_proto::time::BootTime;

use crate::node::config::NodeConfig;
use crate::node::effect::NodeEffect;
use crate::node::event::{NodeEvent, Publish};
use crate::node::hosting::rng::SplitMix;
use crate::node::hosting::Hosted;
use crate::node::limits::load::Totals;
use crate::node::partition_replica::quiescence::Rest;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::peers::links::{LinkMonitor, Outgoing};
use crate::node::publish::pipeline::DrainRate;
use crate::node::read::pending::Question;
use crate::node::refuse;
use crate::node::scheduler::Agenda;
use crate::node::session::cached_directory::Known;
use crate::node::session::reported::Told;
use crate::node::status::{NodeCounters, NodeStatus, PartitionStatus};
use crate::node::time::cluster_time::ClusterTime;
use crate::node::wal_health::{Disk, DiskChange};
use crate::policy::{Policy, Production, Rule};
use crate::replica::SnapshotImage;
use crate::space::{Free, Space};

/// A closing node waits this long for its undecided publishes before it releases its leaders.
const CLOSE_PATIENCE: Duration = Duration::from_millis(500);

/// A gap of more ticks than this between two ticks is a pause of the process.
const PAUSE_TICKS: u32 = 4;

/// The pure core of a data node: owns every replica that the node hosts. Events in, ordered effects out; no clock,
/// no randomness but the seed, no IO.
///
/// A shell's turn: drain the mailbox with one [`Self::handle`] per event, each with a fresh clock reading (V2),
/// then [`Self::flush`] once, then execute the effects in order.
#[derive(Debug)]
pub struct NodeCore<P: Policy = Production> {
    pub(crate) config: NodeConfig,
    pub(crate) started: BootTime,
    pub(crate) rng: SplitMix,
    pub(crate) partitions: BTreeMap<GroupId, Hosted<P>>,
    /// Replicas hosted since the start, also those that were replaced.
    pub(crate) hostings: u64,
    /// Replicas whose data lie on this disk while another one is hosted in their place (M1).
    pub(crate) kept: BTreeSet<(GroupId, ReplicaId)>,
    pub(crate) agenda: Agenda,
    /// What the observers know of them.
    pub(crate) told: Told,
    /// When leases that are due soon were looked for last (L3).
    pub(crate) renewed: BootTime,
    /// When it last asked that key windows be cut.
    pub(crate) cuts_asked: BootTime,
    pub(crate) cluster: ClusterTime,
    pub(crate) disk: Disk,
    pub(crate) space: Space,
    /// Where records and keys lie.
    pub(crate) free_bytes: u64,
    /// Snapshots that come in.
    pub(crate) receiving: Vec<(GroupId, u64)>,
    /// When the oldest unflushed write of the node was handed out, as of the last tick.
    pub(crate) oldest_write: Option<BootTime>,
    /// When the last frame came from each peer.
    pub(crate) heard: BTreeMap<NodeId, BootTime>,
    pub(crate) peers: Vec<PeerInfo>,
    pub(crate) links: LinkMonitor,
    pub(crate) assignments_version: DirectoryVersion,
    /// The cluster's finalized feature level, as far as this node was told.
    pub(crate) level: FeatureLevel,
    /// The directory that the node keeps (M5).
    pub(crate) known: Known,
    /// The node wants to be rid of its leaders (H2).
    pub(crate) draining: bool,
    /// The observer leader says that no other node can take them.
    pub(crate) nobody_else: bool,
    /// Since when the node is closing.
    pub(crate) closing: Option<BootTime>,
    /// What all replicas take together.
    pub(crate) totals: Totals,
    /// How fast publishes are decided.
    pub(crate) drain: DrainRate,
    /// Bytes that wait for the storage thread.
    pub(crate) storage_queue: u64,
    last_tick: BootTime,
    deadline: BootTime,
    pub(crate) counters: NodeCounters,
}

impl<P: Policy> NodeCore<P> {
    /// A node that hosts nothing yet. `now`: start of the process, for V1c.
    #[must_use]
    pub fn new(config: NodeConfig, now: BootTime) -> Self {
        Self {
            rng: SplitMix::new(config.seed),
            known: Known::new(config.directory.clone()),
            links: LinkMonitor::new(config.timing.tick / 2, P::keeps(Rule::SlowLinkWitness), now),
            config,
            started: now,
            partitions: BTreeMap::new(),
            hostings: 0,
            kept: BTreeSet::new(),
            agenda: Agenda::default(),
            told: Told::default(),
            renewed: BootTime::ZERO,
            cuts_asked: BootTime::ZERO,
            cluster: ClusterTime::default(),
            disk: Disk::default(),
            space: Space::default(),
            free_bytes: 0,
            receiving: Vec::new(),
            oldest_write: None,
            heard: BTreeMap::new(),
            peers: Vec::new(),
            assignments_version: DirectoryVersion::ZERO,
            level: FIRST_LEVEL,
            draining: false,
            nobody_else: false,
            closing: None,
            totals: Totals::default(),
            drain: DrainRate::default(),
            storage_queue: 0,
            last_tick: now,
            deadline: now,
            counters: NodeCounters::default(),
        }
    }

    /// Takes one event. `now` is read after the event was taken from its queue, anew for each event (V2).
    pub fn handle(&mut self, now: BootTime, event: NodeEvent, out: &mut Vec<NodeEffect>) {
        match event {
            NodeEvent::Publish(publish) => self.publish(publish, now, out),
            NodeEvent::Peer { from, envelope } => self.peer(from, envelope, now, out),
            NodeEvent::Persisted { group, id, at } => {
                self.disk.flushed(at);
                self.visit(group, now, out, |partition, turn| partition.persisted(id, turn));
            }
            NodeEvent::Tick => self.tick(now, out),
            NodeEvent::PeerLost(node) => self.visit_all(now, out, |partition, turn| partition.peer_lost(node, turn)),
            NodeEvent::TokenBack { seq, age } => {
                if self.disk.token_back(seq, age) {
                    self.judge_disk(now, out);
                    self.beat(seq, now, out);
                }
            }
            NodeEvent::CanaryFlushed { at } => {
                self.disk.canary_back(at);
                self.touch_unproven();
            }
            NodeEvent::WalPoisoned => {
                self.disk.poison();
                self.visit_all(now, out, |partition, turn| partition.poisoned(turn));
            }
            NodeEvent::LogDamaged => {
                self.disk.damage();
                self.judge_disk(now, out);
            }
            NodeEvent::ReadLatest { ticket, group } => self.read(group, ticket, Question::End, now, out),
            NodeEvent::Outcome { ticket, group, asked } => {
                self.read(group, ticket, Question::Key(asked), now, out);
            }
            NodeEvent::DescribeProducer { ticket, group, producer } => {
                self.read(group, ticket, Question::Producer(producer), now, out);
            }
            NodeEvent::Resolve(request) => self.resolve(request, now, out),
            NodeEvent::SessionUp(observer) => self.session_up(observer, now, out),
            NodeEvent::SessionLost(observer) => self.told.closed(observer),
            NodeEvent::Session { observer, message } => self.session_down(observer, *message, now, out),
            NodeEvent::Space(disks) => self.measured(&disks, now, out),
            NodeEvent::Drain => {
                self.draining = true;
                self.disk.beat_soon(now);
            }
            NodeEvent::Shutdown => {
                self.closing.get_or_insert(now);
                self.visit_all(now, out, |partition, turn| partition.refuse_waiting(turn));
            }
            other => self.storage_event(now, other, out),
        }
    }

    /// What the storage and the log reader report.
    fn storage_event(&mut self, now: BootTime, event: NodeEvent, out: &mut Vec<NodeEffect>) {
        match event {
            NodeEvent::EntriesFetched { group, from, entries } => {
                self.visit(group, now, out, |partition, turn| partition.entries_fetched(from, entries, turn));
            }
            NodeEvent::Checkpointed { group, index, puts } => {
                self.visit(group, now, out, |partition, turn| partition.checkpointed(index, puts, turn));
            }
            NodeEvent::CompactWanted(groups) => {
                for group in groups {
                    self.visit(group, now, out, |partition, turn| partition.give_up_old_log(turn));
                }
            }
            NodeEvent::SnapshotBuilt { group, to, index, term, conf_state, data } => {
                let image = SnapshotImage { index, term, conf_state, data };
                self.visit(group, now, out, |partition, turn| partition.snapshot_built(to, image, turn));
            }
            NodeEvent::SnapshotSent { group, to, ok } => {
                self.visit(group, now, out, |partition, turn| partition.snapshot_sent(to, ok, turn));
            }
            NodeEvent::SnapshotInstalled { group, index, image, puts } => {
                self.visit(group, now, out, |partition, turn| {
                    partition.snapshot_installed(index, image, puts, turn);
                });
            }
            NodeEvent::KeysIndexed { group, block } => self.keys_indexed(group, block, now, out),
            NodeEvent::KeysFound { group, question, found } => {
                self.visit(group, now, out, |partition, turn| partition.keys_found(question, found, turn));
            }
            NodeEvent::Surveyed { group, held } => {
                self.visit(group, now, out, |partition, turn| partition.surveyed(held, turn));
            }
            NodeEvent::Damaged { group, reason } if P::keeps(Rule::DamagedAside) => {
                self.visit(group, now, out, |partition, _| partition.failed = Some(reason));
            }
            NodeEvent::StorageBacklog { group, bytes } => {
                self.visit(group, now, out, |partition, _| partition.backlog = bytes);
            }
            _ => {}
        }
    }

    fn publish(&mut self, publish: Publish, now: BootTime, out: &mut Vec<NodeEffect>) {
        let (group, ticket, node) = (publish.group, publish.ticket, self.config.hello.node);
        if !self.visit(group, now, out, |partition, turn| partition.publish(publish, turn)) {
            self.counters.refused += 1;
            out.push(NodeEffect::Answer { ticket, result: Err(self.not_here(group, node)) });
        }
    }

    /// Why a request for `group` cannot be taken by this node at all.
    pub(crate) fn not_here(&self, group: GroupId, node: NodeId) -> quorate_proto::refusal::Refusal {
        match self.partitions.get(&group) {
            Some(Hosted::Aside { assignment, reason }) => refuse::quarantined(assignment, reason),
            _ => refuse::not_hosted(group, node),
        }
    }

    fn tick(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        let heard = std::mem::take(&mut self.heard);
        // W5: leaders write a leap into their logs at once.
        let may_rest = !self.cluster.entry_time(now).leapt;
        for group in self.agenda.due(now) {
            if let Some(partition) = self.partitions.get_mut(&group).and_then(Hosted::live_mut).filter(|_| may_rest) {
                if partition.tick_at_rest(now, out) {
                    self.agenda.settle(partition, now);
                    continue;
                }
            }
            if !self.visit(group, now, out, |partition, turn| partition.tick(&heard, turn)) {
                self.agenda.forget(group);
            } else if let Some(partition) = self.partitions.get(&group).and_then(Hosted::live) {
                if partition.commits_slowly(now) {
                    let nodes = partition.assignment.members.iter().map(|(_, node)| *node);
                    self.links.on_slow_commit(nodes.filter(|node| *node != self.config.hello.node), now);
                }
            }
        }
        self.heard = heard;
        let mut probes = Outgoing::new();
        self.links.on_tick(now, &mut probes);
        self.send_probes(probes, now, out);
        // After a pause of the whole process the token's return waits in the mailbox: that is no stall of the disk.
        if now.since(self.last_tick) <= self.config.timing.tick * PAUSE_TICKS {
            self.judge_disk(now, out);
        }
        self.last_tick = now;
        self.index_idle_keys(now, out);
        self.bound_key_windows(now, out);
        self.shed_entries();
        if let Some(since) = self.closing {
            let patient = now.since(since) < CLOSE_PATIENCE;
            self.visit_all(now, out, |partition, turn| partition.close(patient, turn));
        }
        self.deadline = self.agenda.next().min(now + self.config.timing.tick / 2);
    }

    /// B5: what is free on the disks. A change is told at once: leaders go elsewhere.
    fn measured(&mut self, disks: &[Free], now: BootTime, out: &mut Vec<NodeEffect>) {
        let marks = self.config.limits.marks;
        self.free_bytes = disks.first().map_or(0, |disk| disk.bytes);
        if self.space.measured(now, disks, &marks) {
            let room = self.space.room();
            out.push(NodeEffect::Room(room));
            self.visit_all(now, out, |partition, _| partition.set_room(room));
        }
        out.extend(self.space.ballast(disks, &marks).map(NodeEffect::Ballast));
    }

    /// B4: a stalled WAL must not lead. Heartbeats stop by themselves, because their token does not return.
    fn judge_disk(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        let writing = self.agenda.writing().filter_map(|group| self.partitions.get(&group)?.live());
        self.oldest_write = writing.filter_map(PartitionReplica::oldest_write).min();
        let age = self.disk.age(now, self.oldest_write);
        if let Some(change) = self.disk.judge(age, &self.config.timing) {
            let stalled = change == DiskChange::Stalled;
            self.visit_all(now, out, |partition, turn| partition.stalled(stalled, turn));
        }
    }

    /// Ends a turn: call it after the mailbox was drained. Proposes what gathered, asks for leases, reports changes,
    /// starts the beat.
    pub fn flush(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        self.serve_line(now, out);
        let mut groups = std::mem::take(&mut self.agenda.touched);
        let bound = self.checkpoint_bound();
        let close = self.closing.is_some();
        for group in &groups {
            let (allowance, mut joins) = (self.allowance(), false);
            self.visit(*group, now, out, |partition, turn| {
                joins = partition.propose_within(allowance, turn);
                partition.propose_resolves(turn);
                partition.checkpoint_if_due(bound, turn);
                if close {
                    partition.close(true, turn);
                }
            });
            self.agenda.line.extend(joins.then_some(*group));
        }
        self.ask_leases(&groups, now, out);
        for group in &groups {
            self.settle(*group, now);
        }
        self.report_changes(now, out);
        if let Some(seq) = self.disk.token_due(now, &self.config.timing) {
            out.push(NodeEffect::WalToken { seq });
        }
        groups.clear();
        // What was touched since waits for the next turn.
        groups.append(&mut self.agenda.touched);
        self.agenda.touched = groups;
    }

    /// Takes over what a partition wants of its node after the turn.
    fn settle(&mut self, group: GroupId, now: BootTime) {
        if let Some(Hosted::Live(partition)) = self.partitions.get_mut(&group) {
            self.deadline = self.deadline.min(self.agenda.settle(partition, now));
        }
    }

    /// Lets a partition handle something and executes what follows. False if it is not (or no more) live here.
    pub(crate) fn visit(
        &mut self,
        group: GroupId,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
        act: impl FnOnce(&mut PartitionReplica<P>, &mut Turn<'_>),
    ) -> bool {
        let (bound, keys, partitions) = (self.checkpoint_bound(), self.keys_in_memory_max(), self.partitions_here());
        let Some(Hosted::Live(partition)) = self.partitions.get_mut(&group) else {
            return false;
        };
        partition.rest = Rest::default();
        let before = Totals::of(partition);
        let (wrote, decided) = (partition.oldest_write().is_some(), partition.pipeline.decided());
        let mut turn = Turn {
            now,
            config: &self.config,
            cluster: &self.cluster,
            totals: self.totals,
            storage_queue: self.storage_queue,
            node_drain: &self.drain,
            closing: self.closing.is_some(),
            room: self.space.room(),
            refuses_records: self.space.refuses_records(now),
            partitions,
            counters: &mut self.counters,
            out,
        };
        act(partition, &mut turn);
        partition.run(&mut turn);
        partition.advance_handoff(&mut turn);
        partition.run(&mut turn);
        partition.report_now |= partition.stalls.take_changed();
        partition.index_surplus(keys, &mut turn);
        let failed = partition.fail(&mut turn);
        let decided = partition.pipeline.decided() - decided;
        if decided > 0 {
            self.drain.drained(decided, now);
        }
        self.totals.change(before, Totals::of(partition));
        let writes = partition.oldest_write().is_some();
        if writes != wrote {
            self.agenda.writes(group, writes);
        }
        if self.closing.is_some() || partition.waits_for_turn(bound, &self.config, now) {
            if !std::mem::replace(&mut partition.touched, true) {
                self.agenda.touched.push(group);
            }
        } else if !partition.touched {
            self.deadline = self.deadline.min(self.agenda.settle(partition, now));
        }
        if let Some(reason) = failed {
            self.totals.change(Totals::of(partition), Totals::default());
            let assignment = partition.assignment.clone();
            self.set_aside(group, assignment, reason, out);
        }
        true
    }

    pub(crate) fn visit_all(
        &mut self,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
        mut act: impl FnMut(&mut PartitionReplica<P>, &mut Turn<'_>),
    ) {
        for group in self.partitions.keys().copied().collect::<Vec<_>>() {
            self.visit(group, now, out, &mut act);
        }
    }

    /// A replica is hosted no more: what it counted for the node.
    pub(crate) fn forget_totals(&mut self, partition: &PartitionReplica<P>) {
        self.agenda.forget(partition.group());
        self.totals.change(Totals::of(partition), Totals::default());
    }

    /// The log was written: leases that waited for that are asked for when the turn ends (L4).
    fn touch_unproven(&mut self) {
        for group in std::mem::take(&mut self.agenda.unproven) {
            if let Some(Hosted::Live(partition)) = self.partitions.get_mut(&group) {
                if !std::mem::replace(&mut partition.touched, true) {
                    self.agenda.touched.push(group);
                }
            }
        }
    }

    /// When the core wants a `Tick` at the latest.
    #[must_use]
    pub fn next_deadline(&self) -> BootTime {
        // What was touched after the end of its turn waits for the next one.
        let left = if self.agenda.touched.is_empty() { BootTime::MAX } else { BootTime::ZERO };
        left.min(self.deadline).min(self.disk.deadline()).min(self.links.deadline())
    }

    /// What was given at the start.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// State of the node.
    #[must_use]
    pub fn status(&self, now: BootTime) -> NodeStatus {
        let aside = |(group, hosted): (&GroupId, &Hosted<P>)| hosted.live().is_none().then_some(*group);
        NodeStatus {
            replicas: self.partitions.len(),
            leaders: self.partitions.values().filter_map(Hosted::live).filter(|p| p.leading.is_some()).count(),
            wal_age: self.disk.age(now, self.oldest_write),
            disk_ok: self.disk.ok(),
            room: self.space.room(),
            nobody_else: self.nobody_else,
            pending_bytes: self.totals.pending,
            quarantined: self.partitions.iter().filter_map(aside).collect(),
            counters: self.counters,
        }
    }

    /// Groups hosted, those set aside included.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.partitions.keys().copied()
    }

    /// State of one replica.
    #[must_use]
    pub fn partition(&self, group: GroupId, now: BootTime) -> Option<PartitionStatus> {
        match self.partitions.get(&group)? {
            Hosted::Live(partition) => Some(partition.status(now)),
            Hosted::Aside { assignment, .. } => {
                Some(PartitionStatus::aside(assignment, self.partitions.get(&group)?.report(now)))
            }
        }
    }
}
