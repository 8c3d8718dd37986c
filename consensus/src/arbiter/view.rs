//! One observer's view of the cluster: the data nodes' sessions and reports, and the other observers' gossip.
//!
//! Every observer maintains it, so that a new observer leader can decide immediately (protocol L5, S1).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::control::{Flushed, Heartbeat, LastHeard, ObserverInfo, ReplicaReport, Room};
use quorate_proto::ids::{GroupId, Incarnation, NodeId, ReplicaId, Term, Ticket};
use quorate_proto::time::BootTime;

use crate::directory::{Directory, Partition};
use crate::timing::Timing;

/// A broken session counts as missed heartbeats after this long without a new one: a node that only lost a connection
/// is back within 100 ms.
pub const BROKEN_GRACE: Duration = Duration::from_millis(200);

/// Another observer's table counts only if it came within this many arbiter ticks.
const TABLE_TICKS: u32 = 5;

/// A report with its time of receipt.
#[derive(Clone, Debug)]
pub struct Seen {
    /// What the node said.
    pub report: ReplicaReport,
    /// When it came.
    pub at: BootTime,
    /// When the node sent it, on the node's own clock.
    pub sent: BootTime,
}

impl Seen {
    /// The node says that nothing changed but the rest of its lease.
    fn repeated(&mut self, now: BootTime, sent: BootTime) {
        let lease = &mut self.report.lease_remaining;
        *lease = lease.saturating_sub(sent.since(self.sent));
        (self.at, self.sent) = (now, sent);
    }
}

/// What is known of one data node.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// Its open session here.
    pub session: Option<Ticket>,
    /// Incarnation that was heard last.
    pub incarnation: Incarnation,
    /// Last sign of life.
    pub heard: BootTime,
    /// Since when its session is broken.
    pub broken: Option<BootTime>,
    /// Age of its oldest flush in flight, by the last beat (B4).
    pub wal_age: Duration,
    /// No append or flush error.
    pub disk_ok: bool,
    /// It is being drained.
    pub draining: bool,
    /// Room on its disks (B5).
    pub room: Room,
    /// Free bytes where its records and keys lie; 0 = not known.
    pub free_bytes: u64,
    /// Idempotency keys that the node remembers at most; 0 = not known.
    pub keys_max: u64,
    /// So many of the keys that its topics promise are on its disk already.
    pub promised_keys_held: u64,
    /// Snapshots that come in, with the bytes that are there.
    pub receiving: Vec<(GroupId, u64)>,
    /// Peers whose links it has found to be slow (S4).
    pub degraded_peers: Vec<NodeId>,
    /// Its limit on client connections, if it has been reached recently.
    pub connection_limit_reached: Option<u64>,
    /// The peer address of a second process that claimed this node's ID, and when it last did.
    pub rival: Option<(String, BootTime)>,
    /// Its replicas.
    pub reports: BTreeMap<GroupId, Seen>,
    /// What earlier processes of it reported as flushed, where this one has not reported as much yet (B2).
    pub before: BTreeMap<GroupId, Flushed>,
}

impl NodeView {
    /// What is left to the next process of this node, of groups that are still there.
    fn flushed_before(mut self, there: impl Fn(GroupId) -> bool) -> BTreeMap<GroupId, Flushed> {
        for (group, seen) in &self.reports {
            let reported = flushed(&seen.report);
            let known = self.before.entry(*group).or_insert(reported);
            *known = reported.max(*known);
        }
        self.before.retain(|group, _| there(*group));
        self.before
    }

    /// Its disk takes writes in time.
    #[must_use]
    pub fn disk_healthy(&self, timing: &Timing) -> bool {
        self.disk_ok && self.wal_age <= timing.wal_stall
    }
}

/// Another observer's table.
#[derive(Clone, Debug)]
struct Table {
    info: ObserverInfo,
    received: BootTime,
    /// When the two observers last heard each other again after a silence.
    rejoined: Option<BootTime>,
    /// The process that it heard last, and how long ago.
    nodes: BTreeMap<NodeId, (Incarnation, Duration)>,
}

/// Longer than that apart two observers do not notice a death.
const APART: Duration = Duration::from_millis(500);

/// What one observer has heard.
#[derive(Clone, Debug)]
pub struct ClusterView {
    started: BootTime,
    observers: usize,
    suspicion: Duration,
    wal_stall: Duration,
    table_age: Duration,
    nodes: BTreeMap<NodeId, NodeView>,
    tables: BTreeMap<NodeId, Table>,
    /// The newest process of each node that any observer heard, and since when it has not said hello to this one.
    awaited: BTreeMap<NodeId, (Incarnation, BootTime)>,
    /// When each partition was last known to be served.
    served: BTreeMap<GroupId, BootTime>,
    /// Leaderships that ended because a flush hung: in which term, and since when (B4).
    hung: BTreeMap<GroupId, (Term, BootTime)>,
    /// When each node was last seen at fault: silent, dead, its disk failing or slow (H1). A clean start is no fault.
    faults: BTreeMap<NodeId, BootTime>,
    /// How each node's newest death is known, for people. Of deaths that this observer applied itself.
    deaths: BTreeMap<NodeId, (Incarnation, String)>,
}

impl ClusterView {
    /// Nothing heard yet. `observers` counts all of them, this one included.
    #[must_use]
    pub fn new(observers: usize, timing: &Timing, now: BootTime) -> Self {
        Self {
            started: now,
            observers,
            suspicion: timing.node_heartbeat * timing.missed_heartbeats,
            wal_stall: timing.wal_stall,
            table_age: timing.arbiter_tick * TABLE_TICKS,
            nodes: BTreeMap::new(),
            tables: BTreeMap::new(),
            awaited: BTreeMap::new(),
            served: BTreeMap::new(),
            hung: BTreeMap::new(),
            faults: BTreeMap::new(),
            deaths: BTreeMap::new(),
        }
    }

    /// What is known of a node.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&NodeView> {
        self.nodes.get(&node)
    }

    /// Everything that nodes report, registered or not.
    pub fn reports(&self) -> impl Iterator<Item = &ReplicaReport> {
        self.nodes.values().flat_map(|node| node.reports.values()).map(|seen| &seen.report)
    }

    /// Observers that were heard, with how long ago; this one is not among them.
    pub fn observers(&self, now: BootTime) -> impl Iterator<Item = (&ObserverInfo, Duration)> {
        self.tables.values().map(move |t| (&t.info, now.since(t.received)))
    }

    /// A session opened and said who it is. `there`: which partitions are not deleted.
    pub fn session_opened(
        &mut self,
        (node, incarnation): (NodeId, Incarnation),
        session: Ticket,
        now: BootTime,
        there: impl Fn(GroupId) -> bool,
    ) {
        let view = self.nodes.entry(node).or_default();
        if view.incarnation != incarnation {
            let noticed = self.deaths.get(&node).is_some_and(|(dead, _)| *dead >= view.incarnation);
            if view.incarnation != Incarnation::ZERO && !view.draining && !noticed {
                // H1: the last process went without a word, and its supervisor with it.
                let fault = self.faults.entry(node).or_default();
                *fault = view.heard.max(*fault);
            }
            let before = std::mem::take(view).flushed_before(there);
            *view = NodeView { disk_ok: true, before, ..NodeView::default() };
        } else if now.since(view.heard) >= self.suspicion {
            // H1: the same process was silent for as long as a dead one would be.
            self.faults.insert(node, now);
        }
        view.session = Some(session);
        view.incarnation = incarnation;
        view.broken = None;
        view.heard = now;
    }

    /// A process of this node said hello: it reaches this observer, whether it is taken in or turned away.
    pub fn reached_by(&mut self, node: NodeId, now: BootTime) {
        self.awaited.entry(node).and_modify(|(_, since)| *since = now);
    }

    /// A session broke.
    pub fn session_closed(&mut self, node: NodeId, session: Ticket, now: BootTime) {
        if let Some(view) = self.nodes.get_mut(&node).filter(|view| view.session == Some(session)) {
            view.session = None;
            view.broken = Some(now);
        }
    }

    /// A beat came. Returns the groups about which it says something new that elections depend on.
    pub fn heartbeat(&mut self, node: NodeId, beat: Heartbeat, now: BootTime) -> Vec<GroupId> {
        let view = self.nodes.entry(node).or_default();
        let silent = view.session.is_some() && now.since(view.heard) >= self.suspicion;
        if silent || !beat.disk_ok || beat.wal_age > self.wal_stall || beat.room != Room::Ample {
            self.faults.insert(node, now);
        }
        view.heard = now;
        let disk_changed = (view.disk_ok, view.draining, view.room) != (beat.disk_ok, beat.draining, beat.room)
            || beat.wal_age > view.wal_age;
        view.wal_age = beat.wal_age;
        view.disk_ok = beat.disk_ok;
        view.draining = beat.draining;
        view.room = beat.room;
        view.free_bytes = beat.free_bytes;
        (view.keys_max, view.promised_keys_held) = (beat.keys_max, beat.promised_keys_held);
        view.receiving = beat.receiving;
        (view.degraded_peers, view.connection_limit_reached) = (beat.degraded_peers, beat.connection_limit_reached);
        if !beat.partial && !beat.rest_as_before {
            let hosted: BTreeSet<GroupId> = beat.reports.iter().map(|report| report.group).collect();
            view.reports.retain(|group, _| hosted.contains(group));
        }
        let mut changed = Vec::new();
        for report in beat.reports {
            let (group, serving, flushed, signal) = (report.group, report.serving, flushed(&report), signal(&report));
            let old = view.reports.insert(group, Seen { report, at: now, sent: beat.sent });
            if serving || old.as_ref().is_some_and(|old| old.report.serving) {
                self.served.insert(group, now);
            }
            if disk_changed || old.is_none_or(|old| self::signal(&old.report) != signal) {
                changed.push(group);
            }
            if view.before.get(&group).is_some_and(|before| *before <= flushed) {
                view.before.remove(&group);
            }
        }
        if beat.rest_as_before {
            for (group, seen) in &mut view.reports {
                seen.repeated(now, beat.sent);
                if seen.report.serving {
                    self.served.insert(*group, now);
                }
            }
            if disk_changed {
                changed = view.reports.keys().copied().collect();
            }
        }
        changed
    }

    /// S4: `reporter` is heard here, and says that its link to `node` is slow.
    #[must_use]
    pub fn reports_degraded(&self, reporter: NodeId, node: NodeId, now: BootTime) -> bool {
        let is_fresh = |view: &NodeView| view.session.is_some() && now.since(view.heard) < self.suspicion;
        self.nodes.get(&reporter).is_some_and(|view| view.degraded_peers.contains(&node) && is_fresh(view))
    }

    /// S4: at least two peers report slow links to the node. A single report may be about one bad link.
    #[must_use]
    pub fn is_degraded(&self, node: NodeId, now: BootTime) -> bool {
        self.nodes.keys().filter(|reporter| self.reports_degraded(**reporter, node, now)).count() >= 2
    }

    /// A second process, at `address`, claims the ID of a node that is running.
    pub fn rival_seen(&mut self, node: NodeId, address: &str, now: BootTime) {
        if let Some(view) = self.nodes.get_mut(&node) {
            view.rival = Some((address.to_owned(), now));
        }
    }

    /// The node was found at fault.
    pub fn fault(&mut self, node: NodeId, now: BootTime) {
        self.faults.insert(node, now);
    }

    /// A death is in the log.
    pub fn died(&mut self, node: NodeId, incarnation: Incarnation, how: &str) {
        self.deaths.insert(node, (incarnation, how.to_owned()));
    }

    /// How the death of this incarnation is known: `exit notice, status 74`; empty if this observer did not see it logged.
    #[must_use]
    pub fn how_died(&self, node: NodeId, incarnation: Incarnation) -> &str {
        self.deaths.get(&node).filter(|(dead, _)| *dead == incarnation).map_or("", |(_, how)| how)
    }

    /// How long ago the node was last seen at fault; `None` = never, as far as this observer knows.
    #[must_use]
    pub fn since_fault(&self, node: NodeId, now: BootTime) -> Option<Duration> {
        self.faults.get(&node).map(|at| now.since(*at))
    }

    /// It has room for what a leader writes (B5).
    #[must_use]
    pub fn has_room(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|view| view.room == Room::Ample)
    }

    /// An operator drains it, or it is closing.
    #[must_use]
    pub fn draining(&self, directory: &Directory, node: NodeId) -> bool {
        directory.node(node).is_some_and(|n| n.draining) || self.nodes.get(&node).is_some_and(|v| v.draining)
    }

    /// Another observer's table came.
    pub fn table(&mut self, table: LastHeard, now: BootTime) {
        for (node, incarnation, _) in &table.nodes {
            if self.awaited.get(node).is_none_or(|(known, _)| known < incarnation) {
                self.awaited.insert(*node, (*incarnation, now));
            }
        }
        let nodes = table.nodes.into_iter().map(|(node, incarnation, age)| (node, (incarnation, age))).collect();
        let previous = self.tables.get(&table.observer.node);
        let rejoined =
            previous.and_then(|old| if now.since(old.received) >= self.suspicion { Some(now) } else { old.rejoined });
        self.tables.insert(table.observer.node, Table { info: table.observer, received: now, rejoined, nodes });
    }

    /// This observer's own table. A session that is broken for longer than [`BROKEN_GRACE`] reads as missed heartbeats.
    #[must_use]
    pub fn own_table(&self, directory: &Directory, now: BootTime) -> Vec<(NodeId, Incarnation, Duration)> {
        let known = directory.nodes().keys();
        known
            .map(|node| {
                let incarnation = self.nodes.get(node).map_or(Incarnation::ZERO, |v| v.incarnation);
                (*node, incarnation, self.own_age(*node, now))
            })
            .collect()
    }

    fn own_age(&self, node: NodeId, now: BootTime) -> Duration {
        let Some(view) = self.nodes.get(&node) else { return now.since(self.started) };
        let age = now.since(view.heard);
        let broken = view.broken.is_some_and(|at| now.since(at) >= BROKEN_GRACE);
        if broken {
            age.max(self.suspicion)
        } else {
            age
        }
    }

    /// How long nothing was heard here of a node, whatever the state of its session.
    #[must_use]
    pub fn silent_for(&self, node: NodeId, now: BootTime) -> Duration {
        now.since(self.nodes.get(&node).map_or(self.started, |view| view.heard))
    }

    /// S1: a majority of all observers missed three heartbeats of the node.
    ///
    /// An observer that was cut off has missed the heartbeats of every node. It does not count until the nodes have had
    /// the time to reconnect; otherwise a hiccup at one other observer would depose healthy leaders.
    #[must_use]
    pub fn suspect(&self, node: NodeId, now: BootTime) -> bool {
        let fresh = || self.tables.values().filter(|table| now.since(table.received) <= self.table_age);
        let is_settled = |table: &&Table| table.rejoined.is_none_or(|at| now.since(at) >= self.suspicion);
        let was_cut_off = fresh().next().is_some() && !fresh().any(|table| is_settled(&table));
        let mine = usize::from(!was_cut_off && self.own_age(node, now) >= self.suspicion);
        let others = fresh().filter(is_settled).filter(|table| {
            table.nodes.get(&node).is_some_and(|(_, age)| *age + now.since(table.received) >= self.suspicion)
        });
        mine + others.count() > self.observers / 2
    }

    /// Whether more data nodes are heard by another observer alone (`Greater`) or by this one alone. Processes count that are
    /// registered and not known to be dead, and their successors, which only a leader that they reach can register. Two observers
    /// notice a death nearly at once, so one that is silent here for half a second longer than there is alive, and out of reach.
    #[must_use]
    pub fn compare_reach(&self, directory: &Directory, other: NodeId, now: BootTime) -> Ordering {
        let Some(table) = self.tables.get(&other).filter(|table| now.since(table.received) <= self.table_age) else {
            return Ordering::Equal;
        };
        let alone = |here: Duration, there: Duration| here < self.suspicion && there >= self.suspicion + APART;
        let (mut theirs, mut mine) = (0, 0);
        for (id, node) in directory.nodes() {
            let Some((heard, age)) = table.nodes.get(id) else { continue };
            let there = *age + now.since(table.received);
            let known = self.nodes.get(id).filter(|view| view.incarnation >= *heard);
            let here = now.since(known.map_or(self.started, |view| view.heard));
            if *heard > node.incarnation().max(node.dead) {
                let awaited = self.awaited.get(id).map_or(Duration::ZERO, |(_, since)| now.since(*since));
                theirs += u32::from(alone(there, here.min(awaited)));
            } else if *heard == node.incarnation() && node.is_live() {
                theirs += u32::from(alone(there, here));
                mine += u32::from(alone(here, there));
            }
        }
        theirs.cmp(&mine)
    }

    /// Where a failover begins: when the node's session here broke, or its last heartbeat. A process that ends breaks its
    /// session at once. A host that falls silent is found out by the keep-alive, a second and more after its last sign:
    /// then the break says nothing about when it stopped.
    #[must_use]
    pub fn last_sign(&self, node: NodeId, now: BootTime) -> BootTime {
        let sign = self.nodes.get(&node).map_or(self.started, |view| {
            let at_once = |broken: &BootTime| broken.since(view.heard) <= self.suspicion / 2;
            view.broken.filter(at_once).unwrap_or(view.heard)
        });
        sign.min(now)
    }

    /// When a partition was last known to be served: a leader reports the end of its serving at once.
    #[must_use]
    pub fn last_served(&self, group: GroupId) -> Option<BootTime> {
        self.served.get(&group).copied()
    }

    /// A leader gave up because a flush has hung since `since`.
    pub fn record_flush_stall(&mut self, group: GroupId, term: Term, since: BootTime) {
        if self.hung.get(&group).is_none_or(|(known, _)| *known < term) {
            self.hung.insert(group, (term, since));
        }
    }

    /// Since when a flush of the leader of this term hung, if it gave up for that.
    #[must_use]
    pub fn hung_since(&self, group: GroupId, term: Term) -> Option<BootTime> {
        self.hung.get(&group).filter(|(of, _)| *of == term).map(|(_, since)| *since)
    }

    /// Data nodes that are suspect now.
    #[must_use]
    pub fn suspects(&self, directory: &Directory, now: BootTime) -> BTreeSet<NodeId> {
        directory.nodes().keys().copied().filter(|node| self.suspect(*node, now)).collect()
    }

    /// The report of a replica's registered, live process. A node that hosts another replica of the group by now says
    /// nothing of this one.
    #[must_use]
    pub fn report(&self, directory: &Directory, group: GroupId, replica: ReplicaId, node: NodeId) -> Option<&Seen> {
        let registered = directory.node(node).filter(|n| n.is_live())?;
        let view = self.nodes.get(&node).filter(|v| v.incarnation == registered.incarnation())?;
        view.reports.get(&group).filter(|seen| seen.report.replica == replica)
    }

    /// How far the replica's log on `node` was flushed by the last word of it: of this process, or of an earlier one that had more.
    #[must_use]
    pub fn flushed(&self, group: GroupId, replica: ReplicaId, node: NodeId) -> Option<Flushed> {
        let view = self.nodes.get(&node)?;
        let now = view.reports.get(&group).map(|seen| flushed(&seen.report));
        now.into_iter().chain(view.before.get(&group).copied()).filter(|known| known.replica == replica).max()
    }

    /// Nodes that may get new replicas: registered, alive, heard, with a session here and a healthy disk.
    pub fn usable<'a>(
        &'a self,
        directory: &'a Directory,
        timing: &'a Timing,
        now: BootTime,
    ) -> impl Iterator<Item = NodeId> + 'a {
        directory.nodes().iter().filter_map(move |(id, node)| {
            let view = self.nodes.get(id).filter(|v| v.incarnation == node.incarnation())?;
            let disk = view.disk_healthy(timing) && view.room == Room::Ample;
            let ready = node.is_live() && view.session.is_some() && disk && !view.draining;
            (ready && !self.suspect(*id, now)).then_some(*id)
        })
    }

    /// Replicas whose process reports and may vote.
    #[must_use]
    pub fn reporting(&self, directory: &Directory, partition: &Partition, age: Duration, now: BootTime) -> usize {
        let reports = |(replica, node): &&(ReplicaId, NodeId)| {
            self.report(directory, partition.group, *replica, *node)
                .is_some_and(|seen| now.since(seen.at) <= age && !seen.report.suspect_log)
        };
        partition.replicas.iter().filter(reports).count()
    }
}

/// Replica ids are never used again: a later one of the group on the same node is greater, whatever its log.
fn flushed(report: &ReplicaReport) -> Flushed {
    Flushed { replica: report.replica, term: report.last_term, index: report.last_index }
}

/// The part of a report that elections depend on; the rest (positions) changes with every record.
fn signal(r: &ReplicaReport) -> impl PartialEq {
    (
        (r.replica, r.role, r.leader, r.term, r.fence_lost, r.leader_silent, r.serving),
        (r.suspect_log, r.resigned_for_fence, r.hears_quorum, r.wants_permit, r.refused_epoch),
    )
}
