//! [`NodeCore`]: routes a data node's events to its parts and to its partitions.
//!
//! This file has the event loop. `messages` routes what peers and observers send, `lifecycle` starts and stops
//! replicas, and `queries` has the read-only API.

mod lifecycle;
mod messages;
mod queries;

use std::time::Duration;

use quorate_consensus::replica::SnapshotImage;
use quorate_consensus::rule::Rule;
use quorate_consensus::space::{DiskSample, DiskSpaceMonitor};
use quorate_proto::control::{Heartbeat, SessionUp};
use quorate_proto::ids::{RaftGroupId, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;

use crate::node::config::NodeConfig;
use crate::node::context::Context;
use crate::node::effect::{NodeEffect, ObserverTarget};
use crate::node::event::NodeEvent;
use crate::node::hosting::{Hosted, HostedReplicas};
use crate::node::limits::key_capacity::KeyCapacity;
use crate::node::limits::load::{NodeLoad, Usage};
use crate::node::limits::wal_window::{Allowance, WalWindowQueue};
use crate::node::partition_replica::PartitionReplica;
use crate::node::peers::Peers;
use crate::node::read::Query;
use crate::node::retention::key_window::key_window_size;
use crate::node::scheduler::Scheduler;
use crate::node::session::leases::LeaseRequester;
use crate::node::session::ObserverSessions;
use crate::node::shards::ShardExchange;
use crate::node::status::NodeCounters;
use crate::node::time::cluster_time::ClusterTime;
use crate::node::wal_health::{WalChange, WalHealth};

/// During a shutdown, leaders wait this long for their pending publishes before they release their terms.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// The pure core of a data node, or of one of its [shards](super::shards). It takes events and returns ordered effects.
/// It has no clock, no IO, and no randomness other than its seed.
///
/// In each event-loop iteration the shell calls [`Self::handle`] for every event in its mailbox, then [`Self::flush`]
/// once, and then executes the effects in order.
#[derive(Debug)]
pub struct NodeCore {
    config: NodeConfig,
    replicas: HostedReplicas,
    scheduler: Scheduler,
    sessions: ObserverSessions,
    leases: LeaseRequester,
    peers: Peers,
    shards: ShardExchange,
    cluster_time: ClusterTime,
    wal: WalHealth,
    disks: DiskSpaceMonitor,
    load: NodeLoad,
    wal_window: WalWindowQueue,
    key_capacity: KeyCapacity,
    shutdown_started: Option<BootTime>,
    counters: NodeCounters,
}

impl NodeCore {
    /// Creates a node without replicas. `now` is the start of the process (protocol V1c).
    #[must_use]
    pub fn new(config: NodeConfig, now: BootTime) -> Self {
        Self {
            replicas: HostedReplicas::new(config.seed, now),
            scheduler: Scheduler::new(now),
            sessions: ObserverSessions::new(config.cached_directory.clone()),
            leases: LeaseRequester::default(),
            peers: Peers::new(&config, now),
            cluster_time: ClusterTime::default(),
            shards: ShardExchange::new(config.shard, now),
            wal: WalHealth::new(config.shard),
            disks: DiskSpaceMonitor::default(),
            load: NodeLoad::default(),
            wal_window: WalWindowQueue::default(),
            key_capacity: KeyCapacity::default(),
            shutdown_started: None,
            counters: NodeCounters::default(),
            config,
        }
    }

    /// Handles one event. The shell must read `now` after it takes the event from its queue, for each event (V2).
    pub fn handle(&mut self, now: BootTime, event: NodeEvent, out: &mut Vec<NodeEffect>) {
        match event {
            NodeEvent::Tick => self.tick(now, out),
            NodeEvent::Drain => {
                self.sessions.start_draining();
                self.wal.heartbeat_soon(now);
            }
            NodeEvent::Shutdown => {
                self.shutdown_started.get_or_insert(now);
                self.dispatch_all(now, out, |p, ctx| p.on_shutdown(ctx));
            }

            NodeEvent::ShardSummary(summary) => self.shards.on_summary(*summary, &mut self.peers),

            // Clients.
            NodeEvent::Publish(publish) => {
                let ticket = publish.ticket;
                if let Err(refusal) = self.request(publish.group, now, out, |p, ctx| p.publish(publish, ctx)) {
                    self.counters.refused += 1;
                    out.push(NodeEffect::PublishAnswer { ticket, result: Err(refusal) });
                }
            }
            NodeEvent::Resolve(resolve) => {
                let ticket = resolve.ticket;
                if let Err(refusal) = self.request(resolve.group, now, out, |p, ctx| p.resolve(resolve, ctx)) {
                    out.push(NodeEffect::KeyAnswer { ticket, result: Err(refusal) });
                }
            }
            NodeEvent::Offsets(request) => {
                let ticket = request.ticket;
                if let Err(refusal) = self.request(request.group, now, out, |p, ctx| p.on_offsets(*request, ctx)) {
                    out.push(NodeEffect::OffsetsAnswer { ticket, result: Err(refusal) });
                }
            }
            NodeEvent::ReadEndOffset { ticket, group } => self.read(group, ticket, Query::EndOffset, now, out),
            NodeEvent::ReadKeyOutcome { ticket, group, key } => self.read(group, ticket, Query::Key(key), now, out),
            NodeEvent::DescribeProducer { ticket, group, producer, principal } => {
                self.read(group, ticket, Query::Producer(producer, principal), now, out);
            }

            // Peers and observers.
            NodeEvent::Peer { from, envelope } => self.on_peer_message(from, envelope, now, out),
            NodeEvent::PeerLost(node) => self.dispatch_all(now, out, |p, ctx| p.on_peer_lost(node, ctx)),
            NodeEvent::SessionOpened(observer) => {
                let hello = self.config.shard.is_primary().then_some(&self.config.hello);
                self.sessions.on_opened(observer, hello, &self.replicas, now, out);
                self.wal.heartbeat_soon(now);
            }
            NodeEvent::SessionLost(observer) => self.sessions.on_closed(observer),
            NodeEvent::Session { observer, message } => self.on_observer_message(observer, *message, now, out),

            // The WAL.
            NodeEvent::Persisted { group, id, at } => {
                self.wal.on_flushed(at);
                self.dispatch(group, now, out, |p, _| p.on_persisted(id, now));
            }
            NodeEvent::WalTokenReturned { seq, age } => {
                if self.wal.on_token(seq, age) {
                    self.check_wal(now, out);
                    let (health, last_heard) = (self.health(seq, now), self.peers.last_heard());
                    self.sessions.send_heartbeat(health, &mut self.replicas, last_heard, &self.config.timing, out);
                }
            }
            NodeEvent::CanaryFlushed { at } => {
                self.wal.on_canary_flushed(at);
                for group in self.leases.on_write_proof() {
                    if let Some(partition) = self.replicas.live_mut(group) {
                        self.scheduler.queue_flush(partition);
                    }
                }
            }
            NodeEvent::WalPoisoned => {
                self.wal.on_poisoned();
                self.dispatch_all(now, out, |p, ctx| p.on_wal_poisoned(ctx));
            }
            NodeEvent::WalDamaged => {
                self.wal.on_damaged();
                self.check_wal(now, out);
            }
            NodeEvent::EntriesFetched { group, from, entries } => self.dispatch(group, now, out, |p, _| {
                p.local_mut().step(|raft, out| raft.on_entries_fetched(now, from, entries, out));
            }),
            NodeEvent::CompactionRequested(groups) => {
                for group in groups {
                    self.dispatch(group, now, out, |p, ctx| p.on_compaction_wanted(ctx));
                }
            }

            // Storage and the key index.
            NodeEvent::DiskSpaceMeasured(disks) => self.on_disk_space(&disks, now, out),
            NodeEvent::Checkpointed { group, index, puts } => {
                self.dispatch(group, now, out, |p, ctx| p.on_checkpointed(index, puts, ctx));
            }
            NodeEvent::SnapshotBuilt { group, to, index, term, conf_state, data } => {
                let image = SnapshotImage { index, term, conf_state, data };
                self.dispatch(group, now, out, |p, _| p.on_snapshot_built(to, image, now));
            }
            NodeEvent::SnapshotSent { group, to, ok } => {
                self.dispatch(group, now, out, |p, _| p.on_snapshot_sent(to, ok, now));
            }
            NodeEvent::SnapshotInstalled { group, index, image, puts } => {
                self.dispatch(group, now, out, |p, ctx| p.on_snapshot_installed(index, image, puts, ctx));
            }
            NodeEvent::KeysIndexed { group, block } => self.dispatch(group, now, out, |p, _| p.on_keys_indexed(block)),
            NodeEvent::KeysFound { group, lookup, found } => {
                self.dispatch(group, now, out, |p, ctx| p.on_keys_found(lookup, found, ctx));
            }
            NodeEvent::SegmentsSurveyed { group, survey } => {
                self.dispatch(group, now, out, |p, ctx| p.on_survey(survey, ctx));
            }
            NodeEvent::TieringJobFinished { group, id, result } => {
                self.dispatch(group, now, out, |p, ctx| p.on_tiering_job_finished(id, *result, ctx));
            }
            NodeEvent::ObjectsExamined { group, finding } => {
                self.dispatch(group, now, out, |p, ctx| p.on_objects_examined(finding, ctx));
            }
            NodeEvent::StorageDamaged { group, reason } => {
                if Rule::QuarantineDamaged.is_enforced() {
                    self.dispatch(group, now, out, |p, _| p.local_mut().fail(reason));
                }
            }
            NodeEvent::StorageBacklog { group, bytes } => {
                self.dispatch(group, now, out, |p, _| p.local_mut().set_storage_backlog(bytes));
            }
        }
    }

    /// Ends an event-loop iteration: proposes queued requests, requests leases, reports changes, and starts a heartbeat
    /// if one is due. Call it after the mailbox is drained.
    pub fn flush(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        for _ in 0..self.wal_window.len() {
            let allowance = self.wal_allowance();
            let Some(group) = self.wal_window.pop(allowance) else { break };
            if self.try_dispatch(group, now, out, |p, ctx| p.on_wal_window_free(allowance, ctx)) == Some(true) {
                self.wal_window.push(group);
            }
        }
        let groups = self.scheduler.take_flushes();
        let threshold = self.load.checkpoint_threshold(&self.config.limits, self.replicas.share_count());
        for &group in &groups {
            let allowance = self.wal_window.behind_queue(self.wal_allowance());
            if self.try_dispatch(group, now, out, |p, ctx| p.flush(allowance, threshold, ctx)) == Some(true) {
                self.wal_window.push(group);
            }
        }
        self.request_leases(&groups, now, out);
        for &group in &groups {
            if let Some(partition) = self.replicas.live_mut(group) {
                self.scheduler.schedule(partition, now);
            }
        }
        self.scheduler.recycle_flushes(groups);
        let changed = self.scheduler.take_reports();
        if !changed.is_empty() {
            let seq = self.wal.next_seq();
            let health = self.health(seq, now);
            self.sessions.send_changes(health, &changed, &mut self.replicas, self.peers.last_heard(), out);
        }
        if let Some(seq) = self.wal.issue_token(now, &self.config.timing) {
            out.push(NodeEffect::WalToken { seq });
        }
    }

    /// The latest time at which the core needs a `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> BootTime {
        self.scheduler.deadline().min(self.wal.deadline()).min(self.peers.deadline()).min(self.shards.deadline())
    }

    /// Sets the bytes that all partitions have queued for the storage thread.
    pub fn set_storage_backlog(&mut self, bytes: u64) {
        self.load.set_storage_backlog(bytes);
    }

    /// Sets the snapshots being received, each with the bytes received so far. The next heartbeat reports them.
    pub fn set_incoming_snapshots(&mut self, snapshots: Vec<(RaftGroupId, u64)>) {
        self.sessions.set_incoming_snapshots(snapshots);
    }

    /// Wakes a partition for one event, runs everything that follows from it, and updates the node's bookkeeping.
    /// Returns `None` if the partition is not live here.
    fn try_dispatch<T>(
        &mut self,
        group: RaftGroupId,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
        handle: impl FnOnce(&mut PartitionReplica, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let (limits, partitions) = (&self.config.limits, self.replicas.share_count());
        let checkpoint_threshold = self.load.checkpoint_threshold(limits, partitions);
        let max_keys_in_memory = self.load.max_keys_in_memory(limits, partitions);
        let shutting_down = self.shutdown_started.is_some();
        let partition = self.replicas.live_mut(group)?;
        partition.wake_state().wake();
        let (usage_before, completed_before) = (partition.usage(), partition.completed_bytes());
        let was_writing = partition.local().oldest_write().is_some();

        let mut ctx = Context {
            now,
            config: &self.config,
            cluster_time: &self.cluster_time,
            last_heard: self.peers.last_heard(),
            node_usage: self.load.usage(),
            node_storage_backlog: self.load.storage_backlog(),
            node_drain_rate: self.load.drain_rate(),
            partitions,
            shutting_down,
            disk_space: self.disks.level(),
            refuses_records: self.disks.refuses_records(now),
            counters: &mut self.counters,
            out,
        };
        let result = handle(partition, &mut ctx);
        let failure = partition.finish_event(max_keys_in_memory, &mut ctx);

        self.load.on_completed(partition.completed_bytes() - completed_before, now);
        self.load.update(usage_before, partition.usage());
        let is_writing = partition.local().oldest_write().is_some();
        if is_writing != was_writing {
            self.scheduler.set_writing(group, is_writing);
        }
        if shutting_down || partition.needs_flush(checkpoint_threshold, limits, now) {
            self.scheduler.queue_flush(partition);
        } else if !partition.wake_state().is_flush_queued() {
            self.scheduler.schedule(partition, now);
        }
        if let Some(reason) = failure {
            self.load.update(partition.usage(), Usage::default());
            let assignment = partition.local().assignment().clone();
            self.quarantine(assignment, reason, out);
        }
        Some(result)
    }

    /// Passes an event to a partition, or drops it if the partition is not live here.
    pub(super) fn dispatch(
        &mut self,
        group: RaftGroupId,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
        handle: impl FnOnce(&mut PartitionReplica, &mut Context<'_>),
    ) {
        self.try_dispatch(group, now, out, handle);
    }

    fn dispatch_all(
        &mut self,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
        mut handle: impl FnMut(&mut PartitionReplica, &mut Context<'_>),
    ) {
        for group in self.replicas.groups().collect::<Vec<_>>() {
            self.dispatch(group, now, out, &mut handle);
        }
    }

    /// Passes a client's request to a partition, or refuses it if the partition is not live here.
    fn request(
        &mut self,
        group: RaftGroupId,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
        handle: impl FnOnce(&mut PartitionReplica, &mut Context<'_>),
    ) -> Result<(), Refusal> {
        self.try_dispatch(group, now, out, handle)
            .ok_or_else(|| self.replicas.unavailable(group, self.config.hello.node))
    }

    fn read(&mut self, group: RaftGroupId, ticket: Ticket, query: Query, now: BootTime, out: &mut Vec<NodeEffect>) {
        if let Err(refusal) = self.request(group, now, out, |p, ctx| p.read(ticket, query.clone(), ctx)) {
            out.push(query.refused(ticket, refusal));
        }
    }

    fn tick(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        for group in self.scheduler.due(now) {
            self.tick_partition(group, now, out);
        }
        self.peers.on_tick(now, out);
        let summary = self.shards.on_tick(self.load.usage(), &mut self.peers, now);
        out.extend(summary.map(|summary| NodeEffect::ShardSummary(Box::new(summary))));
        self.report_degraded_peers(now);
        // After a pause of the whole process, the returned token may still be in the mailbox. That is not a stall.
        if !self.scheduler.was_paused(now, self.config.timing.tick) {
            self.check_wal(now, out);
        }
        self.enforce_memory_limits(now, out);
        if let Some(started) = self.shutdown_started {
            let timed_out = now.since(started) >= SHUTDOWN_GRACE;
            self.dispatch_all(now, out, |p, _| p.release_for_shutdown(timed_out, now));
        }
        self.scheduler.finish_tick(now, self.config.timing.tick);
    }

    fn tick_partition(&mut self, group: RaftGroupId, now: BootTime, out: &mut Vec<NodeEffect>) {
        let Some(partition) = self.replicas.live_mut(group) else { return self.unschedule(group) };
        // A clock jump needs a full tick, so that leaders record it in their logs at once (W5).
        if !self.cluster_time.has_jumped() && partition.tick_quiescent(now, out) {
            return self.scheduler.schedule(partition, now);
        }
        self.dispatch(group, now, out, |p, ctx| p.tick(ctx));
        if let Some(partition) = self.replicas.live(group) {
            self.peers.on_commit_wait(partition.commit_wait(now), partition.local().assignment(), now);
        }
    }

    /// Applies the node-wide limits on keys in memory, on all keys, and on cached entries, also to idle partitions.
    fn enforce_memory_limits(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        if self.load.has_too_many_keys_in_memory(&self.config.limits) {
            let max = self.load.max_keys_in_memory(&self.config.limits, self.replicas.share_count());
            let over_limit = self.replicas.iter_live().filter(|p| p.needs_key_spill(max));
            for group in over_limit.map(|p| p.local().group()).collect::<Vec<_>>() {
                // A partition spills its keys at the end of any event.
                self.dispatch(group, now, out, |_, _| {});
            }
        }
        let windows = self.replicas.iter_live().map(|p| (p.local().group(), key_window_size(p.local())));
        let (keys, max) = (self.load.usage().keys, self.shards.key_limit(self.config.limits.node_keys_max));
        for (group, length) in self.key_capacity.windows_to_shrink(keys, max, windows, now) {
            self.counters.key_window_shrinks += 1;
            self.dispatch(group, now, out, |p, ctx| p.request_key_window_shrink(length, ctx));
        }
        if let Some(share) = self.load.entry_cache_share(&self.config.limits, self.replicas.share_count()) {
            for partition in self.replicas.iter_mut().filter_map(Hosted::live_mut) {
                let before = partition.usage();
                if before.cached_log_bytes > share {
                    // Followers that need the evicted entries get them from the WAL's files.
                    partition.local_mut().raft_mut().shrink_cache(share / 2);
                    self.load.update(before, partition.usage());
                }
            }
        }
    }

    /// Free disk space was measured (B5). Replicas report a change of level at once, so that leaders move elsewhere.
    fn on_disk_space(&mut self, disks: &[DiskSample], now: BootTime, out: &mut Vec<NodeEffect>) {
        let (thresholds, is_primary) = (self.config.limits.disk_thresholds, self.config.shard.is_primary());
        self.sessions.set_free_bytes(disks.first().map_or(0, |disk| disk.bytes));
        if self.disks.update(now, disks, &thresholds) {
            let level = self.disks.level();
            out.extend(is_primary.then_some(NodeEffect::DiskSpaceChanged(level)));
            self.dispatch_all(now, out, |p, _| p.local_mut().set_disk_space(level));
        }
        out.extend(self.disks.ballast_action(disks, &thresholds).filter(|_| is_primary).map(NodeEffect::Ballast));
    }

    /// Tells all replicas when the WAL stalls or recovers. A node with a stalled WAL must not lead (B4).
    fn check_wal(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        let writes = self.scheduler.writing().filter_map(|group| self.replicas.live(group)?.local().oldest_write());
        if let Some(change) = self.wal.check(writes.min(), now, &self.config.timing) {
            self.dispatch_all(now, out, |p, _| p.local_mut().set_wal_stalled(change == WalChange::Stalled, now));
        }
    }

    fn wal_allowance(&self) -> Allowance {
        Allowance::new(&self.config.limits, self.load.usage(), self.replicas.share_count())
    }

    fn request_leases(&mut self, groups: &[RaftGroupId], now: BootTime, out: &mut Vec<NodeEffect>) {
        let request = self.leases.next_request(groups, &self.replicas, &mut self.wal, &self.config.timing, now, out);
        let Some(request) = request else { return };
        for item in &request.items {
            self.dispatch(item.group, now, out, |p, _| p.local_mut().raft_mut().on_lease_requested(now));
        }
        out.push(NodeEffect::session(ObserverTarget::All, SessionUp::Lease(request)));
    }

    fn report_degraded_peers(&mut self, now: BootTime) {
        if self.peers.take_degraded_changed() {
            self.wal.heartbeat_soon(now);
        }
    }

    /// A heartbeat with the node's health. The sessions add the replica reports.
    fn health(&self, seq: u64, now: BootTime) -> Heartbeat {
        Heartbeat {
            seq,
            sent: now,
            wal_age: self.wal.queue_age(now),
            disk_ok: self.wal.is_ok(),
            draining: self.shutdown_started.is_some(),
            disk_space: self.disks.level(),
            min_free_bytes: self.config.limits.disk_thresholds.soft_bytes,
            key_capacity: self.config.limits.node_keys_max,
            guaranteed_keys_stored: self.load.usage().guaranteed_keys + self.shards.other_guaranteed_keys(),
            shard: self.config.shard,
            degraded_peers: self.peers.degraded(),
            ..Heartbeat::default()
        }
    }
}
