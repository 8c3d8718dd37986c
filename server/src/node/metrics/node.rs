//! Metrics of the whole node.

use std::time::Duration;

use metrics::{counter, gauge, histogram, Counter, Gauge, Histogram};
use quorate_node_core::node::NodeStatus;
use quorate_proto::control::{FailoverTimings, SessionUp};
use quorate_proto::time::BootTime;

/// Time between two refreshes of the gauges.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Handles of the node's metrics.
pub struct NodeMetrics {
    pub elections: Counter,
    pub fences: Counter,
    pub vetoes: Counter,
    pub quarantined: Counter,
    pub snapshots_sent: Counter,
    pub snapshots_installed: Counter,
    degraded_peers: Gauge,
    failover_phases: [Histogram; 4],
    next_refresh: BootTime,
}

impl NodeMetrics {
    /// Registers the metrics, so that they are exported as zero before their first event.
    pub fn register() -> Self {
        let phase = |name: &'static str| histogram!("quorate_failover_phase_seconds", "phase" => name);
        Self {
            elections: counter!("quorate_elections_total"),
            fences: counter!("quorate_fences_total"),
            vetoes: counter!("quorate_vetoes_total"),
            quarantined: counter!("quorate_quarantined_total"),
            snapshots_sent: counter!("quorate_snapshots_sent_total"),
            snapshots_installed: counter!("quorate_snapshots_installed_total"),
            degraded_peers: gauge!("quorate_degraded_peers"),
            failover_phases: ["elected", "noop_committed", "lease", "first_acknowledgement"].map(phase),
            next_refresh: BootTime::ZERO,
        }
    }

    /// Records the measurements in a report to the observers.
    pub fn on_report(&self, report: &SessionUp) {
        match report {
            SessionUp::FailoverTimings(timings) => self.record_failover(timings),
            SessionUp::Heartbeat(heartbeat) if heartbeat.shard.is_primary() => {
                self.degraded_peers.set(heartbeat.degraded_peers.len() as f64);
            }
            _ => {}
        }
    }

    /// Records the duration of each phase of an election.
    fn record_failover(&self, timings: &FailoverTimings) {
        let ends = [timings.elected, timings.noop_committed, timings.lease, timings.first_ack];
        let mut start = Duration::ZERO;
        for (histogram, end) in self.failover_phases.iter().zip(ends) {
            histogram.record(end.saturating_sub(start));
            start = start.max(end);
        }
    }

    /// When the gauges are due.
    pub fn next_refresh(&self) -> BootTime {
        self.next_refresh
    }

    /// Returns whether the gauges are due, and if so schedules the next refresh.
    pub fn start_refresh(&mut self, now: BootTime) -> bool {
        let due = now >= self.next_refresh;
        if due {
            self.next_refresh = now + REFRESH_INTERVAL;
        }
        due
    }

    /// Updates the sampled metrics. The queue and cache sizes are in bytes.
    pub fn refresh(&self, status: &NodeStatus, wal_queue: u64, storage_queue: u64, tail_cache: u64) {
        counter!("quorate_key_window_shrinks_total").absolute(status.counters.key_window_shrinks);
        counter!("quorate_stale_messages_total").absolute(status.counters.misdirected);
        counter!("quorate_stale_responses_total").absolute(status.counters.stale_answers);
        gauge!("quorate_wal_queue_bytes").set(wal_queue as f64);
        gauge!("quorate_storage_queue_bytes").set(storage_queue as f64);
        gauge!("quorate_tail_cache_bytes").set(tail_cache as f64);
        gauge!("quorate_leaders").set(status.leaders as f64);
        gauge!("quorate_replicas").set(status.replicas as f64);
        gauge!("quorate_disk_ok").set(f64::from(u8::from(status.disk_ok)));
        gauge!("quorate_disk_space_level").set(f64::from(status.disk_space.number()));
    }
}
