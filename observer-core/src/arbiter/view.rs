//! One observer's view of the cluster: the data nodes' sessions and reports, and the other observers' gossip.
//!
//! Every observer maintains it, so that a new observer leader can decide immediately (protocol L5, S1).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::directory::{Directory, Partition};
use quorate_consensus::timing::Timing;
use quorate_proto::control::{
    DiskSpace, FlushedPosition, Heartbeat, LastHeard, ObjectStoreId, ObserverInfo, ReplicaReport,
};
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::time::BootTime;

/// A broken session counts as missed heartbeats after this long without a new one: a node that only lost a connection
/// is back within 100 ms.
pub const DISCONNECT_GRACE: Duration = Duration::from_millis(200);

/// Another observer's gossip counts only if it arrived within this many arbiter ticks.
const GOSSIP_MAX_AGE_ROUNDS: u32 = 5;

/// A report with its time of receipt.
#[derive(Clone, Debug)]
pub struct ReceivedReport {
    /// The replica's report.
    pub report: ReplicaReport,
    /// When it arrived.
    pub received_at: BootTime,
    /// When the node sent it, on the node's own clock.
    pub sent_at: BootTime,
}

impl ReceivedReport {
    /// Applies a delta heartbeat that omits this report: only the remaining lease has changed.
    fn refresh(&mut self, now: BootTime, sent: BootTime) {
        let lease = &mut self.report.lease_remaining;
        *lease = lease.saturating_sub(sent.since(self.sent_at));
        (self.received_at, self.sent_at) = (now, sent);
    }
}

/// What is known of one data node.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// Its open session here.
    pub session: Option<Ticket>,
    /// The incarnation that made contact last.
    pub incarnation: Incarnation,
    /// Time of the last contact.
    pub last_contact: BootTime,
    /// When its session broke.
    pub disconnected_at: Option<BootTime>,
    /// Age of its oldest flush in flight, according to the last heartbeat (protocol B4).
    pub wal_age: Duration,
    /// No append or flush error.
    pub disk_ok: bool,
    /// It is being drained.
    pub draining: bool,
    /// Free space on its disks (B5).
    pub disk_space: DiskSpace,
    /// Free bytes on the disk that holds its records and keys; 0 if unknown.
    pub free_bytes: u64,
    /// The maximum number of idempotency keys that the node stores; 0 if unknown.
    pub max_keys: u64,
    /// How many of the keys that its topics guarantee are already on its disk.
    pub reserved_keys_stored: u64,
    /// Snapshots that it is receiving, with the bytes received so far.
    pub incoming_snapshots: Vec<(RaftGroupId, u64)>,
    /// Peers whose links it has found to be slow (S4).
    pub degraded_peers: Vec<NodeId>,
    /// Its limit on client connections, if it has been reached recently.
    pub connection_limit_reached: Option<u64>,
    /// The object store that it has reached (T7).
    pub object_store: ObjectStoreId,
    /// It refuses publishes once fewer bytes than this are free (B5).
    pub min_free_bytes: u64,
    /// The peer address of a second process that claimed this node's ID, and when it last did.
    pub duplicate_process: Option<(String, BootTime)>,
    /// Its replicas.
    pub reports: BTreeMap<RaftGroupId, ReceivedReport>,
    /// Flushed positions reported by earlier incarnations, which this one has not reached yet (B2).
    pub earlier_flushed: BTreeMap<RaftGroupId, FlushedPosition>,
}

impl NodeView {
    /// The flushed positions to carry over to the node's next incarnation, for the groups that still exist.
    fn into_flushed_positions(mut self, there: impl Fn(RaftGroupId) -> bool) -> BTreeMap<RaftGroupId, FlushedPosition> {
        for (group, latest) in &self.reports {
            let reported = flushed(&latest.report);
            let known = self.earlier_flushed.entry(*group).or_insert(reported);
            *known = reported.max(*known);
        }
        self.earlier_flushed.retain(|group, _| there(*group));
        self.earlier_flushed
    }

    /// Whether its disk completes writes in time.
    #[must_use]
    pub fn disk_healthy(&self, timing: &Timing) -> bool {
        self.disk_ok && self.wal_age <= timing.wal_stall
    }
}

/// Another observer's latest gossip.
#[derive(Clone, Debug)]
struct PeerGossip {
    info: ObserverInfo,
    received: BootTime,
    /// When the two observers last heard each other again after a silence.
    reconnected_at: Option<BootTime>,
    /// For each node, the incarnation that the peer last heard from, and how long ago.
    nodes: BTreeMap<NodeId, (Incarnation, Duration)>,
}

/// Two observers notice the same death at most this far apart.
const DETECTION_SKEW: Duration = Duration::from_millis(500);

/// The reports and gossip that one observer has received.
#[derive(Clone, Debug)]
pub struct ClusterView {
    started: BootTime,
    observers: usize,
    suspect_after: Duration,
    wal_stall: Duration,
    max_gossip_age: Duration,
    nodes: BTreeMap<NodeId, NodeView>,
    gossip: BTreeMap<NodeId, PeerGossip>,
    /// The newest incarnation of each node that a peer has seen, and since when this observer has had no hello from it.
    awaiting_hello: BTreeMap<NodeId, (Incarnation, BootTime)>,
    /// When each partition was last known to be served.
    last_served: BTreeMap<RaftGroupId, BootTime>,
    /// Leaderships that ended because a flush hung: the term, and the start of the stall (B4).
    flush_stalls: BTreeMap<RaftGroupId, (Term, BootTime)>,
    /// When each node last had a fault: silence, death, or a failing or slow disk (H1). A clean start is not a fault.
    faults: BTreeMap<NodeId, BootTime>,
    /// The proof of each node's newest death, for display. It covers only deaths that this observer applied.
    deaths: BTreeMap<NodeId, (Incarnation, String)>,
}

impl ClusterView {
    /// Creates an empty view. `observers` is the number of observers, including this one.
    #[must_use]
    pub fn new(observers: usize, timing: &Timing, now: BootTime) -> Self {
        Self {
            started: now,
            observers,
            suspect_after: timing.node_heartbeat * timing.missed_heartbeats,
            wal_stall: timing.wal_stall,
            max_gossip_age: timing.arbiter_tick * GOSSIP_MAX_AGE_ROUNDS,
            nodes: BTreeMap::new(),
            gossip: BTreeMap::new(),
            awaiting_hello: BTreeMap::new(),
            last_served: BTreeMap::new(),
            flush_stalls: BTreeMap::new(),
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
        self.nodes.values().flat_map(|node| node.reports.values()).map(|latest| &latest.report)
    }

    /// The other observers that have sent gossip, each with the age of its latest message.
    pub fn observers(&self, now: BootTime) -> impl Iterator<Item = (&ObserverInfo, Duration)> {
        self.gossip.values().map(move |t| (&t.info, now.since(t.received)))
    }

    /// Records a node's new session. `there` tells whether a partition still exists.
    pub fn session_opened(
        &mut self,
        (node, incarnation): (NodeId, Incarnation),
        session: Ticket,
        now: BootTime,
        there: impl Fn(RaftGroupId) -> bool,
    ) {
        let view = self.nodes.entry(node).or_default();
        if view.incarnation != incarnation {
            let noticed = self.deaths.get(&node).is_some_and(|(dead, _)| *dead >= view.incarnation);
            if view.incarnation != Incarnation::ZERO && !view.draining && !noticed {
                // H1: the previous process ended without an exit notice, so its supervisor failed too.
                let fault = self.faults.entry(node).or_default();
                *fault = view.last_contact.max(*fault);
            }
            let before = std::mem::take(view).into_flushed_positions(there);
            *view = NodeView { disk_ok: true, earlier_flushed: before, ..NodeView::default() };
        } else if now.since(view.last_contact) >= self.suspect_after {
            // H1: the same process was silent for as long as a dead one would be.
            self.faults.insert(node, now);
        }
        view.session = Some(session);
        view.incarnation = incarnation;
        view.disconnected_at = None;
        view.last_contact = now;
    }

    /// Records that a process of this node reached this observer, whether it was accepted or refused.
    pub fn record_hello(&mut self, node: NodeId, now: BootTime) {
        self.awaiting_hello.entry(node).and_modify(|(_, since)| *since = now);
    }

    /// Records that a session broke.
    pub fn session_closed(&mut self, node: NodeId, session: Ticket, now: BootTime) {
        if let Some(view) = self.nodes.get_mut(&node).filter(|view| view.session == Some(session)) {
            view.session = None;
            view.disconnected_at = Some(now);
        }
    }

    /// Records a heartbeat. Returns the groups for which it changes something that elections depend on.
    pub fn on_heartbeat(&mut self, node: NodeId, mut heartbeat: Heartbeat, now: BootTime) -> Vec<RaftGroupId> {
        let (view, shard) = (self.nodes.entry(node).or_default(), heartbeat.shard);
        if !shard.is_primary() {
            heartbeat.draining = view.draining;
            heartbeat.degraded_peers.clone_from(&view.degraded_peers);
        }
        let silent = view.session.is_some() && now.since(view.last_contact) >= self.suspect_after;
        if silent
            || !heartbeat.disk_ok
            || heartbeat.wal_age > self.wal_stall
            || heartbeat.disk_space != DiskSpace::Sufficient
        {
            self.faults.insert(node, now);
        }
        view.last_contact = now;
        let disk_changed = (view.disk_ok, view.draining, view.disk_space)
            != (heartbeat.disk_ok, heartbeat.draining, heartbeat.disk_space)
            || heartbeat.wal_age > view.wal_age;
        view.wal_age = heartbeat.wal_age;
        view.disk_ok = heartbeat.disk_ok;
        view.draining = heartbeat.draining;
        view.disk_space = heartbeat.disk_space;
        view.free_bytes = heartbeat.free_bytes;
        view.min_free_bytes = heartbeat.min_free_bytes;
        view.object_store = heartbeat.object_store;
        (view.max_keys, view.reserved_keys_stored) = (heartbeat.key_capacity, heartbeat.guaranteed_keys_stored);
        view.incoming_snapshots = heartbeat.incoming_snapshots;
        (view.degraded_peers, view.connection_limit_reached) =
            (heartbeat.degraded_peers, heartbeat.connection_limit_reached);
        if !heartbeat.partial && !heartbeat.delta {
            let hosted: BTreeSet<RaftGroupId> = heartbeat.reports.iter().map(|report| report.group).collect();
            view.reports.retain(|group, _| hosted.contains(group) || !shard.owns(*group));
        }
        let mut changed = Vec::new();
        for report in heartbeat.reports {
            let (group, serving, flushed, signal) =
                (report.group, report.serving, flushed(&report), election_state(&report));
            let old = view.reports.insert(group, ReceivedReport { report, received_at: now, sent_at: heartbeat.sent });
            if serving || old.as_ref().is_some_and(|old| old.report.serving) {
                self.last_served.insert(group, now);
            }
            if disk_changed || old.is_none_or(|old| self::election_state(&old.report) != signal) {
                changed.push(group);
            }
            if view.earlier_flushed.get(&group).is_some_and(|before| *before <= flushed) {
                view.earlier_flushed.remove(&group);
            }
        }
        if heartbeat.delta {
            for (group, latest) in view.reports.iter_mut().filter(|(group, _)| shard.owns(**group)) {
                latest.refresh(now, heartbeat.sent);
                if latest.report.serving {
                    self.last_served.insert(*group, now);
                }
            }
            if disk_changed {
                changed = view.reports.keys().copied().collect();
            }
        }
        changed
    }

    /// Whether `reporter` is connected and reports a slow link to `node` (protocol S4).
    #[must_use]
    pub fn reports_degraded(&self, reporter: NodeId, node: NodeId, now: BootTime) -> bool {
        let is_fresh = |view: &NodeView| view.session.is_some() && now.since(view.last_contact) < self.suspect_after;
        self.nodes.get(&reporter).is_some_and(|view| view.degraded_peers.contains(&node) && is_fresh(view))
    }

    /// S4: at least two peers report slow links to the node. A single report may be about one bad link.
    #[must_use]
    pub fn is_degraded(&self, node: NodeId, now: BootTime) -> bool {
        self.nodes.keys().filter(|reporter| self.reports_degraded(**reporter, node, now)).count() >= 2
    }

    /// A second process, at `address`, claims the ID of a node that is running.
    pub fn record_duplicate_process(&mut self, node: NodeId, address: &str, now: BootTime) {
        if let Some(view) = self.nodes.get_mut(&node) {
            view.duplicate_process = Some((address.to_owned(), now));
        }
    }

    /// Records a fault of the node.
    pub fn record_fault(&mut self, node: NodeId, now: BootTime) {
        self.faults.insert(node, now);
    }

    /// Records a death that was applied from the log.
    pub fn record_death(&mut self, node: NodeId, incarnation: Incarnation, how: &str) {
        self.deaths.insert(node, (incarnation, how.to_owned()));
    }

    /// The proof of this incarnation's death, such as `exit notice, status 74`. Empty if this observer did not apply
    /// it.
    #[must_use]
    pub fn death_cause(&self, node: NodeId, incarnation: Incarnation) -> &str {
        self.deaths.get(&node).filter(|(dead, _)| *dead == incarnation).map_or("", |(_, how)| how)
    }

    /// Time since the node's last fault; `None` if this observer knows of none.
    #[must_use]
    pub fn since_fault(&self, node: NodeId, now: BootTime) -> Option<Duration> {
        self.faults.get(&node).map(|at| now.since(*at))
    }

    /// Whether the node has enough disk space to lead (protocol B5).
    #[must_use]
    pub fn has_disk_space(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|view| view.disk_space == DiskSpace::Sufficient)
    }

    /// Whether an operator has drained the node, or it is shutting down.
    #[must_use]
    pub fn is_draining(&self, directory: &Directory, node: NodeId) -> bool {
        directory.node(node).is_some_and(|n| n.draining) || self.nodes.get(&node).is_some_and(|v| v.draining)
    }

    /// Records another observer's gossip.
    pub fn on_gossip(&mut self, peer: LastHeard, now: BootTime) {
        for (node, incarnation, _) in &peer.nodes {
            if self.awaiting_hello.get(node).is_none_or(|(known, _)| known < incarnation) {
                self.awaiting_hello.insert(*node, (*incarnation, now));
            }
        }
        let nodes = peer.nodes.into_iter().map(|(node, incarnation, age)| (node, (incarnation, age))).collect();
        let previous = self.gossip.get(&peer.observer.node);
        let rejoined = previous.and_then(|old| {
            if now.since(old.received) >= self.suspect_after {
                Some(now)
            } else {
                old.reconnected_at
            }
        });
        self.gossip.insert(
            peer.observer.node,
            PeerGossip { info: peer.observer, received: now, reconnected_at: rejoined, nodes },
        );
    }

    /// Time since the last contact with each node, for gossip. A session that has been broken for [`DISCONNECT_GRACE`]
    /// counts as missed heartbeats.
    #[must_use]
    pub fn contact_ages(&self, directory: &Directory, now: BootTime) -> Vec<(NodeId, Incarnation, Duration)> {
        let known = directory.nodes().keys();
        known
            .map(|node| {
                let incarnation = self.nodes.get(node).map_or(Incarnation::ZERO, |v| v.incarnation);
                (*node, incarnation, self.contact_age(*node, now))
            })
            .collect()
    }

    fn contact_age(&self, node: NodeId, now: BootTime) -> Duration {
        let Some(view) = self.nodes.get(&node) else { return now.since(self.started) };
        let age = now.since(view.last_contact);
        let broken = view.disconnected_at.is_some_and(|at| now.since(at) >= DISCONNECT_GRACE);
        if broken {
            age.max(self.suspect_after)
        } else {
            age
        }
    }

    /// Time since this observer's last contact with a node, whatever the state of its session.
    #[must_use]
    pub fn silent_for(&self, node: NodeId, now: BootTime) -> Duration {
        now.since(self.nodes.get(&node).map_or(self.started, |view| view.last_contact))
    }

    /// S1: a majority of all observers missed three heartbeats of the node.
    ///
    /// An observer that was cut off has missed the heartbeats of every node. It does not count until the nodes have had
    /// the time to reconnect; otherwise a hiccup at one other observer would depose healthy leaders.
    #[must_use]
    pub fn is_suspect(&self, node: NodeId, now: BootTime) -> bool {
        let fresh = || self.gossip.values().filter(|peer| now.since(peer.received) <= self.max_gossip_age);
        let is_settled = |peer: &&PeerGossip| peer.reconnected_at.is_none_or(|at| now.since(at) >= self.suspect_after);
        let was_cut_off = fresh().next().is_some() && !fresh().any(|peer| is_settled(&peer));
        let mine = usize::from(!was_cut_off && self.contact_age(node, now) >= self.suspect_after);
        let others = fresh().filter(is_settled).filter(|peer| {
            peer.nodes.get(&node).is_some_and(|(_, age)| *age + now.since(peer.received) >= self.suspect_after)
        });
        mine + others.count() > self.observers / 2
    }

    /// Compares how many data nodes reach only `other` with how many reach only this observer. `Greater` favours
    /// `other`. Registered live processes count, and so do their successors, which can register only with a leader that
    /// they reach. Two observers notice a death almost simultaneously, so a node that is silent for 500 ms longer at
    /// one of them is alive but unreachable.
    #[must_use]
    pub fn compare_reachability(&self, directory: &Directory, other: NodeId, now: BootTime) -> Ordering {
        let Some(peer) = self.gossip.get(&other).filter(|peer| now.since(peer.received) <= self.max_gossip_age) else {
            return Ordering::Equal;
        };
        let only_first_hears =
            |here: Duration, there: Duration| here < self.suspect_after && there >= self.suspect_after + DETECTION_SKEW;
        let (mut theirs, mut mine) = (0, 0);
        for (id, node) in directory.nodes() {
            let Some((peer_incarnation, age)) = peer.nodes.get(id) else { continue };
            let there = *age + now.since(peer.received);
            let known = self.nodes.get(id).filter(|view| view.incarnation >= *peer_incarnation);
            let here = now.since(known.map_or(self.started, |view| view.last_contact));
            if *peer_incarnation > node.incarnation().max(node.dead_incarnation) {
                let awaited = self.awaiting_hello.get(id).map_or(Duration::ZERO, |(_, since)| now.since(*since));
                theirs += u32::from(only_first_hears(there, here.min(awaited)));
            } else if *peer_incarnation == node.incarnation() && node.is_live() {
                theirs += u32::from(only_first_hears(there, here));
                mine += u32::from(only_first_hears(here, there));
            }
        }
        theirs.cmp(&mine)
    }

    /// The start of a failover: when the node's session broke, or else its last heartbeat. An exiting process breaks
    /// its session immediately. A silent host is detected by the keep-alive a second or more later, so a late break
    /// does not tell when the host stopped.
    #[must_use]
    pub fn failure_time(&self, node: NodeId, now: BootTime) -> BootTime {
        let last_contact = self.nodes.get(&node).map_or(self.started, |view| {
            let is_prompt = |broken: &BootTime| broken.since(view.last_contact) <= self.suspect_after / 2;
            view.disconnected_at.filter(is_prompt).unwrap_or(view.last_contact)
        });
        last_contact.min(now)
    }

    /// When a partition was last known to be served: a leader reports the end of its serving at once.
    #[must_use]
    pub fn last_served(&self, group: RaftGroupId) -> Option<BootTime> {
        self.last_served.get(&group).copied()
    }

    /// Records that a leader stepped down because a flush has hung since `since`.
    pub fn record_flush_stall(&mut self, group: RaftGroupId, term: Term, since: BootTime) {
        if self.flush_stalls.get(&group).is_none_or(|(known, _)| *known < term) {
            self.flush_stalls.insert(group, (term, since));
        }
    }

    /// The start of the stall, if the leader of this term stepped down because a flush hung.
    #[must_use]
    pub fn flush_stalled_since(&self, group: RaftGroupId, term: Term) -> Option<BootTime> {
        self.flush_stalls.get(&group).filter(|(of, _)| *of == term).map(|(_, since)| *since)
    }

    /// Data nodes that are suspect now.
    #[must_use]
    pub fn suspects(&self, directory: &Directory, now: BootTime) -> BTreeSet<NodeId> {
        directory.nodes().keys().copied().filter(|node| self.is_suspect(*node, now)).collect()
    }

    /// The replica's latest report from its node's registered, live process. `None` if the node now hosts another
    /// replica of the group.
    #[must_use]
    pub fn report(
        &self,
        directory: &Directory,
        group: RaftGroupId,
        replica: ReplicaId,
        node: NodeId,
    ) -> Option<&ReceivedReport> {
        let registered = directory.node(node).filter(|n| n.is_live())?;
        let view = self.nodes.get(&node).filter(|v| v.incarnation == registered.incarnation())?;
        view.reports.get(&group).filter(|latest| latest.report.replica == replica)
    }

    /// The highest flushed position that `node` reported for the replica, in this incarnation or an earlier one.
    #[must_use]
    pub fn flushed(&self, group: RaftGroupId, replica: ReplicaId, node: NodeId) -> Option<FlushedPosition> {
        let view = self.nodes.get(&node)?;
        let now = view.reports.get(&group).map(|latest| flushed(&latest.report));
        now.into_iter().chain(view.earlier_flushed.get(&group).copied()).filter(|known| known.replica == replica).max()
    }

    /// Nodes that may get new replicas: live, connected, neither shutting down nor leaving, and with a healthy disk
    /// that has space.
    pub fn placement_candidates<'a>(
        &'a self,
        directory: &'a Directory,
        timing: &'a Timing,
        now: BootTime,
    ) -> impl Iterator<Item = NodeId> + 'a {
        directory.nodes().iter().filter_map(move |(id, node)| {
            let view = self.nodes.get(id).filter(|v| v.incarnation == node.incarnation())?;
            let disk = view.disk_healthy(timing) && view.disk_space == DiskSpace::Sufficient;
            let ready = node.is_live() && view.session.is_some() && disk && !view.draining;
            (ready && !self.is_suspect(*id, now) && !directory.scaling().is_leaving(*id)).then_some(*id)
        })
    }

    /// Counts the replicas that have a trusted log and a report no older than `age`.
    #[must_use]
    pub fn count_reporting(&self, directory: &Directory, partition: &Partition, age: Duration, now: BootTime) -> usize {
        let reports = |(replica, node): &&(ReplicaId, NodeId)| {
            self.report(directory, partition.group, *replica, *node)
                .is_some_and(|latest| now.since(latest.received_at) <= age && !latest.report.suspect_log)
        };
        partition.replicas.iter().filter(reports).count()
    }
}

/// Replica IDs are never reused, so a later replica on the same node compares greater, whatever its log.
fn flushed(report: &ReplicaReport) -> FlushedPosition {
    FlushedPosition { replica: report.replica, term: report.last_term, index: report.last_index }
}

/// The part of a report that elections depend on; the rest (positions) changes with every record.
fn election_state(r: &ReplicaReport) -> impl PartialEq {
    (
        (r.replica, r.role, r.leader, r.term, r.fence_lost, r.leader_silent, r.serving),
        (r.suspect_log, r.resigned_for_fence, r.hears_quorum, r.wants_permit, r.refused_epoch),
    )
}
