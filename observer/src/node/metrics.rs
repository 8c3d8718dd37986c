//! Metrics of an observer. Gauges are refreshed once a second.

use std::collections::BTreeSet;
use std::time::Duration;

use metrics::{counter, gauge, histogram, Counter, Gauge, Unit};
use quorate_consensus::directory::ConsumerGroups;
use quorate_host::telemetry::{Metric, MetricKind};
use quorate_observer_core::observer::{GroupEventKind, ObserverCore};
use quorate_proto::groups::GroupName;
use quorate_proto::time::BootTime;
use quorate_proto::v1::Failover;

use MetricKind::{Counter as C, Gauge as G, Histogram as H};

const fn metric(name: &'static str, kind: MetricKind, unit: Unit, help: &'static str) -> Metric {
    Metric { name, kind, unit, help }
}

/// The observer's metrics, with their units and help texts.
pub(super) const METRICS: &[Metric] = &[
    metric("quorate_observer_leader", G, Unit::Count, "1 on the observer leader, 0 on the others"),
    metric("quorate_observer_term", G, Unit::Count, "Term of the observers' Raft group"),
    metric("quorate_observer_sessions", G, Unit::Count, "Open sessions with data nodes"),
    metric("quorate_observer_route_watchers", G, Unit::Count, "Clients that watch routes"),
    metric(
        "quorate_scaling_moves_remaining",
        G,
        Unit::Count,
        "Replicas that the running rebalance or removal of nodes still expects to move",
    ),
    metric("quorate_wal_queue_bytes", G, Unit::Bytes, "Bytes waiting to be flushed"),
    metric(
        "quorate_disk_ok",
        G,
        Unit::Count,
        "0 if flushes of the write-ahead log are stalled or the log is damaged, otherwise 1",
    ),
    metric("quorate_disk_space_level", G, Unit::Count, "Free disk space: 0 sufficient, 1 nearly full, 2 full"),
    metric("quorate_disk_free_bytes", G, Unit::Bytes, "Free bytes, by directory"),
    metric("quorate_disk_free_inodes", G, Unit::Count, "Free inodes, by directory"),
    metric(
        "quorate_disk_ballast_bytes",
        G,
        Unit::Bytes,
        "Size of the ballast that is freed when the disk is full, by directory",
    ),
    metric(
        "quorate_directory_lost",
        G,
        Unit::Count,
        "1 if the observers lost their directory and data nodes have a copy of it",
    ),
    metric("quorate_directory_version", G, Unit::Count, "Version of the directory"),
    metric("quorate_directory_applied_index", G, Unit::Count, "Index of the last applied entry of the observers' log"),
    metric(
        "quorate_node_heartbeat_age_seconds",
        G,
        Unit::Seconds,
        "Time since this observer last heard from a data node",
    ),
    metric("quorate_node_up", G, Unit::Count, "1 if a data node is neither dead nor suspected"),
    metric("quorate_partitions", G, Unit::Count, "Number of partitions"),
    metric("quorate_partitions_without_leader", G, Unit::Count, "Partitions without a leader"),
    metric(
        "quorate_lease_remaining_min_seconds",
        G,
        Unit::Seconds,
        "Shortest remaining time of any lease (observer leader only)",
    ),
    metric("quorate_permits_pushed_total", C, Unit::Count, "Permits sent to data nodes"),
    metric("quorate_failovers_total", C, Unit::Count, "Failovers recorded, by cause"),
    metric("quorate_stalls_total", C, Unit::Count, "Outages in which the leader did not change, by cause"),
    metric(
        "quorate_failovers_aborted_total",
        C,
        Unit::Count,
        "Failovers in which a permit was issued but the old leader continued, by cause",
    ),
    metric(
        "quorate_failover_seconds",
        H,
        Unit::Seconds,
        "Duration of a failover, from when the old leader last served to the first acknowledgement",
    ),
    metric("quorate_failover_phase_seconds", H, Unit::Seconds, "Duration of one phase of a failover"),
    metric("quorate_group_members", G, Unit::Count, "Members of a consumer group"),
    metric("quorate_group_joins_total", C, Unit::Count, "Members that joined a consumer group"),
    metric("quorate_group_removals_total", C, Unit::Count, "Members removed from a consumer group, by cause"),
    metric("quorate_group_revoke_timeouts_total", C, Unit::Count, "Partitions that a member did not release in time"),
];

/// The handles of the metrics without labels.
pub(super) struct Metrics {
    leader: Gauge,
    term: Gauge,
    sessions: Gauge,
    watchers: Gauge,
    wal_queue: Gauge,
    version: Gauge,
    applied: Gauge,
    partitions: Gauge,
    leaderless: Gauge,
    lease_min: Gauge,
    permits: Counter,
    /// The consumer groups at the last refresh.
    groups: BTreeSet<GroupName>,
}

#[allow(clippy::cast_precision_loss)]
fn float(number: u64) -> f64 {
    number as f64
}

impl Metrics {
    pub(super) fn register() -> Self {
        Self {
            leader: gauge!("quorate_observer_leader"),
            term: gauge!("quorate_observer_term"),
            sessions: gauge!("quorate_observer_sessions"),
            watchers: gauge!("quorate_observer_route_watchers"),
            wal_queue: gauge!("quorate_wal_queue_bytes"),
            version: gauge!("quorate_directory_version"),
            applied: gauge!("quorate_directory_applied_index"),
            partitions: gauge!("quorate_partitions"),
            leaderless: gauge!("quorate_partitions_without_leader"),
            lease_min: gauge!("quorate_lease_remaining_min_seconds"),
            permits: counter!("quorate_permits_pushed_total"),
            groups: BTreeSet::new(),
        }
    }

    pub(super) fn permits_pushed(&self, count: usize) {
        self.permits.increment(count as u64);
    }

    pub(super) fn failover(&self, failover: &Failover) {
        if failover.stall {
            counter!("quorate_stalls_total", "cause" => failover.cause().as_str()).increment(1);
            return;
        }
        if failover.withdrawn {
            counter!("quorate_failovers_aborted_total", "cause" => failover.cause().as_str()).increment(1);
            return;
        }
        counter!("quorate_failovers_total", "cause" => failover.cause().as_str()).increment(1);
        let mut total = 0.0;
        for phase in &failover.phases {
            let seconds = float(phase.duration_us) / 1e6;
            total += seconds;
            histogram!("quorate_failover_phase_seconds", "phase" => phase.name().as_str()).record(seconds);
        }
        histogram!("quorate_failover_seconds").record(total);
    }

    pub(super) fn group_event(&self, kind: GroupEventKind) {
        let counter = match kind {
            GroupEventKind::Joined => counter!("quorate_group_joins_total"),
            GroupEventKind::Removed(cause) => counter!("quorate_group_removals_total", "cause" => cause.name()),
            GroupEventKind::RevokeTimedOut(_) => counter!("quorate_group_revoke_timeouts_total"),
        };
        counter.increment(1);
    }

    /// The exporter cannot drop a series, so a deleted group reports NaN, which triggers no alert.
    fn refresh_groups(&mut self, groups: &ConsumerGroups) {
        self.groups.extend(groups.iter().map(|(name, _)| name.clone()));
        self.groups.retain(|name| {
            let members = groups.get(name).map(|group| float(group.members.len() as u64));
            gauge!("quorate_group_members", "group" => name.to_string()).set(members.unwrap_or(f64::NAN));
            members.is_some()
        });
    }

    pub(super) fn refresh(
        &mut self,
        core: &ObserverCore,
        sessions: usize,
        watchers: usize,
        wal_queue: u64,
        now: BootTime,
    ) {
        let directory = core.directory();
        self.refresh_groups(directory.consumer_groups());
        quorate_host::telemetry::report_readiness(core.leader().map(drop).ok_or("the observers have no leader"));
        self.leader.set(if core.is_leading() { 1.0 } else { 0.0 });
        self.term.set(float(core.term().get()));
        self.sessions.set(float(sessions as u64));
        self.watchers.set(float(watchers as u64));
        self.wal_queue.set(float(wal_queue));
        let me = core.info();
        gauge!("quorate_disk_ok").set(if me.stalled || me.log_damaged { 0.0 } else { 1.0 });
        gauge!("quorate_disk_space_level").set(f64::from(me.disk_space.number()));
        gauge!("quorate_directory_lost").set(if core.observers(now).lost_directory() { 1.0 } else { 0.0 });
        self.version.set(float(directory.version().get()));
        self.applied.set(float(directory.applied().0.get()));
        self.partitions.set(float(directory.partitions().len() as u64));
        let leaderless = directory
            .partitions()
            .keys()
            // The directory names the last leader until its release or death, so check the lease too.
            .filter(|g| directory.leader_of(**g).is_none() || core.lease_remaining(**g, now) == Some(Duration::ZERO))
            .filter(|g| !directory.is_deleted(**g))
            .count();
        self.leaderless.set(float(leaderless as u64));
        let shortest = directory.partitions().keys().filter_map(|g| core.lease_remaining(*g, now)).min();
        self.lease_min.set(shortest.map_or(0.0, |duration| duration.as_secs_f64()));
        let remaining =
            directory.scaling().running().map(|task| task.planned_moves.saturating_sub(task.finished_moves));
        gauge!("quorate_scaling_moves_remaining").set(f64::from(remaining.unwrap_or(0)));
        // The exporter cannot drop a series, so a removed node reports NaN, which triggers no alert.
        for removed in directory.scaling().removed().iter().filter(|node| directory.node_by_name(&node.name).is_none())
        {
            let labels = [("node", removed.name.clone())];
            gauge!("quorate_node_heartbeat_age_seconds", &labels).set(f64::NAN);
            gauge!("quorate_node_up", &labels).set(f64::NAN);
        }
        for (id, node) in directory.nodes() {
            let labels = [("node", node.registration.name.clone())];
            let age_seconds = core.view().node(*id).map_or(0.0, |view| now.since(view.last_contact).as_secs_f64());
            gauge!("quorate_node_heartbeat_age_seconds", &labels).set(age_seconds);
            let up = node.is_live() && !core.view().is_suspect(*id, now);
            gauge!("quorate_node_up", &labels).set(f64::from(u8::from(up)));
        }
    }
}
