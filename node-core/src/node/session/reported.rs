//! Remembers what the observers know about this node's replicas, so that heartbeats carry only changes (protocol P2).
//!
//! ```text
//!  session opens ─► full reports ─► one is acknowledged by an observer that accepts deltas ─► changes only,
//!                                                         and a full report every 10 s or when a replica is removed
//! ```
//! A session delivers everything in order or breaks, so a report that was sent once in it is known.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::ReplicaReport;
use quorate_proto::ids::{NodeId, RaftGroupId};
use quorate_proto::time::BootTime;

const FULL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The reports that were sent last.
#[derive(Debug, Default)]
pub(super) struct ReportedState {
    replicas: BTreeMap<RaftGroupId, SentReport>,
    /// Observers that have not acknowledged a full report, each with the first one sent in its session.
    unsynced: BTreeMap<NodeId, Option<u64>>,
    next_full_report: BootTime,
    /// The data nodes that were reachable at the last heartbeat.
    reachable: Vec<NodeId>,
}

#[derive(Debug)]
struct SentReport {
    /// Without the remaining lease time, which changes constantly.
    report: ReplicaReport,
    lease_end: Option<BootTime>,
}

impl ReportedState {
    pub(super) fn on_session_opened(&mut self, observer: NodeId) {
        self.unsynced.insert(observer, None);
    }

    pub(super) fn on_session_closed(&mut self, observer: NodeId) {
        self.unsynced.remove(&observer);
    }

    /// An observer has acknowledged heartbeat `seq`.
    pub(super) fn on_ack(&mut self, observer: NodeId, seq: u64, accepts_deltas: bool) {
        let first_full = self.unsynced.get(&observer).copied().flatten();
        if accepts_deltas && first_full.is_some_and(|first| first <= seq) {
            self.unsynced.remove(&observer);
        }
    }

    /// Whether heartbeat `seq` must report every replica.
    pub(super) fn needs_full_report(
        &mut self,
        seq: u64,
        now: BootTime,
        is_hosted: impl Fn(RaftGroupId) -> bool,
    ) -> bool {
        let before = self.replicas.len();
        self.replicas.retain(|group, _| is_hosted(*group));
        let is_full = now >= self.next_full_report || !self.unsynced.is_empty() || self.replicas.len() < before;
        if is_full {
            self.next_full_report = now + FULL_REPORT_INTERVAL;
            for first in self.unsynced.values_mut() {
                first.get_or_insert(seq);
            }
        }
        is_full
    }

    /// Records the reachable data nodes. Returns whether they are the same as at the last heartbeat.
    pub(super) fn same_peers_reachable(&mut self, reachable: Vec<NodeId>) -> bool {
        std::mem::replace(&mut self.reachable, reachable) == self.reachable
    }

    /// Records `report`, which is left as it was. Returns whether it differs from the replica's previous report.
    pub(super) fn record(&mut self, report: &mut ReplicaReport, now: BootTime) -> bool {
        let remaining = std::mem::take(&mut report.lease_remaining);
        let lease_end = (!remaining.is_zero()).then(|| now + remaining);
        let previous = self.replicas.get(&report.group);
        let is_new = previous.is_none_or(|sent| sent.lease_end != lease_end || sent.report != *report);
        if is_new {
            self.replicas.insert(report.group, SentReport { report: report.clone(), lease_end });
        }
        report.lease_remaining = remaining;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use quorate_consensus::timing::Timing;
    use quorate_observer_core::arbiter::ClusterView;
    use quorate_proto::control::Heartbeat;
    use quorate_proto::ids::LogIndex;

    use super::*;
    use crate::node::hosting::rng::SplitMix;

    const OBSERVER: NodeId = NodeId(101);
    const START: BootTime = BootTime(1_000_000_000);
    const MS: Duration = Duration::from_millis(1);

    fn report(group: u64, lease_remaining: Duration) -> ReplicaReport {
        ReplicaReport { group: RaftGroupId(group), lease_remaining, ..ReplicaReport::default() }
    }

    /// An observer that accepts deltas has acknowledged a full report.
    fn synced() -> ReportedState {
        let mut reported = ReportedState::default();
        reported.on_session_opened(OBSERVER);
        assert!(reported.needs_full_report(1, START, |_| true));
        reported.on_ack(OBSERVER, 1, true);
        reported
    }

    #[test]
    fn full_reports_are_sent_until_an_observer_accepts_deltas() {
        let mut reported = ReportedState::default();
        reported.on_session_opened(OBSERVER);
        // This acknowledges a partial heartbeat that preceded the first full report.
        reported.on_ack(OBSERVER, 1, true);
        assert!(reported.needs_full_report(2, START, |_| true));
        reported.on_ack(OBSERVER, 1, true);
        assert!(reported.needs_full_report(3, START + MS, |_| true));
        // This observer does not accept deltas.
        reported.on_ack(OBSERVER, 3, false);
        assert!(reported.needs_full_report(4, START + 2 * MS, |_| true));
        reported.on_ack(OBSERVER, 4, true);
        assert!(!reported.needs_full_report(5, START + 3 * MS, |_| true));
        reported.on_session_opened(OBSERVER);
        assert!(reported.needs_full_report(6, START + 4 * MS, |_| true), "the observer may have restarted");
        reported.on_session_closed(OBSERVER);
        assert!(!reported.needs_full_report(7, START + 5 * MS, |_| true), "no observer needs a full report");
        assert!(
            reported.needs_full_report(8, START + FULL_REPORT_INTERVAL + 5 * MS, |_| true),
            "the periodic full report"
        );
    }

    #[test]
    fn removing_a_replica_triggers_one_full_report() {
        let mut reported = synced();
        assert!(reported.record(&mut report(7, Duration::ZERO), START));
        assert!(!reported.needs_full_report(2, START, |_| true));
        assert!(reported.needs_full_report(3, START, |_| false));
        assert!(!reported.needs_full_report(4, START, |_| false));
    }

    #[test]
    fn a_lease_running_down_is_not_a_change() {
        let mut reported = synced();
        let mut first = report(7, 8_000 * MS);
        assert!(reported.record(&mut first, START));
        assert_eq!(first.lease_remaining, 8_000 * MS);
        assert!(!reported.record(&mut report(7, 7_500 * MS), START + 500 * MS));
        assert!(reported.record(&mut report(7, 8_000 * MS), START + 500 * MS), "renewed");
        assert!(reported.record(&mut report(7, Duration::ZERO), START + 9_000 * MS), "it ended");
        assert!(!reported.record(&mut report(7, Duration::ZERO), START + 9_500 * MS));
        assert!(reported.record(&mut ReplicaReport { serving: true, ..report(7, Duration::ZERO) }, START + 9_500 * MS));
    }
    /// A node whose replicas are added, changed and removed at random.
    #[derive(Default)]
    struct Node {
        replicas: BTreeMap<RaftGroupId, (ReplicaReport, BootTime)>,
    }

    impl Node {
        fn change(&mut self, rng: &mut SplitMix, now: BootTime) -> RaftGroupId {
            let group = RaftGroupId(rng.within(1, 6));
            let (report, lease) = self.replicas.entry(group).or_insert((report(group.0, Duration::ZERO), now));
            match rng.within(0, 4) {
                0 => report.last_index = LogIndex(report.last_index.0 + 1),
                1 => report.serving = !report.serving,
                2 => *lease = now + 1_000 * MS,
                3 => drop(self.replicas.remove(&group)),
                _ => {}
            }
            group
        }

        fn reports(&self, now: BootTime) -> impl Iterator<Item = ReplicaReport> + '_ {
            let report = move |(report, lease): &(ReplicaReport, BootTime)| ReplicaReport {
                lease_remaining: lease.since(now),
                ..report.clone()
            };
            self.replicas.values().map(report)
        }
    }

    #[test]
    fn delta_and_full_heartbeats_give_observers_the_same_view() {
        let known = |view: &ClusterView| format!("{:?}", view.node(NodeId(1)).map(|node| &node.reports));
        let mut left_out = 0;
        for seed in 0..100 {
            let (mut rng, mut node, mut reported, mut now) = (SplitMix::new(seed), Node::default(), synced(), START);
            let mut full_view = ClusterView::new(3, &Timing::default(), now);
            let mut delta_view = full_view.clone();
            for seq in 2..100 {
                now += 100 * MS;
                let touched = node.change(&mut rng, now);
                let draining = rng.within(0, 9) == 0;
                let heartbeat = Heartbeat { seq, sent: now, disk_ok: true, draining, ..Heartbeat::default() };
                let at = now + MS;
                if rng.within(0, 2) == 0 {
                    let mut reports: Vec<_> = node.reports(now).filter(|report| report.group == touched).collect();
                    for report in &mut reports {
                        reported.record(report, now);
                    }
                    let heartbeat = Heartbeat { reports, partial: true, ..heartbeat };
                    assert_eq!(
                        full_view.on_heartbeat(NodeId(1), heartbeat.clone(), at),
                        delta_view.on_heartbeat(NodeId(1), heartbeat, at)
                    );
                } else {
                    let all: Vec<_> = node.reports(now).collect();
                    let is_full = reported.needs_full_report(seq, now, |group| node.replicas.contains_key(&group));
                    let mut news = all.clone();
                    news.retain_mut(|report| reported.record(report, now) || is_full);
                    left_out += all.len() - news.len();
                    let delta = Heartbeat { reports: news, delta: !is_full, ..heartbeat.clone() };
                    let changed = full_view.on_heartbeat(NodeId(1), Heartbeat { reports: all, ..heartbeat }, at);
                    assert_eq!(changed, delta_view.on_heartbeat(NodeId(1), delta, at), "seed {seed}, heartbeat {seq}");
                }
                assert_eq!(known(&full_view), known(&delta_view), "seed {seed}, heartbeat {seq}");
                let served = |view: &ClusterView| (1..=6).map(|g| view.last_served(RaftGroupId(g))).collect::<Vec<_>>();
                assert_eq!(served(&full_view), served(&delta_view), "seed {seed}, heartbeat {seq}");
            }
        }
        assert!(left_out > 5_000, "{left_out}");
    }
}
