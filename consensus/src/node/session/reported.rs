//! What the observers were told of this node's replicas, so that a beat repeats nothing (P2).
//!
//! ```text
//!  a session opens ─► beats with everything ─► one is acknowledged by an observer that remembers ─► beats with what is new
//!                                                                        every 10 s, and when a replica is gone, one with everything
//! ```
//!
//! A session loses nothing and keeps its order, or it breaks: what was said once in it is known.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::ReplicaReport;
use quorate_proto::ids::{GroupId, NodeId};
use quorate_proto::time::BootTime;

/// Everything is said again after this long.
const EVERYTHING_EVERY: Duration = Duration::from_secs(10);

/// What was said last.
#[derive(Debug, Default)]
pub(crate) struct Told {
    replicas: BTreeMap<GroupId, Word>,
    /// Observers that may not know all of it, with the first beat in their session that said everything.
    behind: BTreeMap<NodeId, Option<u64>>,
    /// Everything is said again at the latest.
    everything_due: BootTime,
    /// The data nodes that were heard at the last beat.
    heard: Vec<NodeId>,
}

/// What was said of one replica.
#[derive(Debug)]
struct Word {
    /// Without the rest of its lease, which grows shorter all the time …
    report: ReplicaReport,
    /// … but with its end.
    lease_end: Option<BootTime>,
}

impl Told {
    /// A session opened: its observer knows nothing.
    pub(crate) fn opened(&mut self, observer: NodeId) {
        self.behind.insert(observer, None);
    }

    /// A session ended.
    pub(crate) fn closed(&mut self, observer: NodeId) {
        self.behind.remove(&observer);
    }

    /// An observer took a beat. Does it remember what it is told?
    pub(crate) fn taken(&mut self, observer: NodeId, seq: u64, remembers: bool) {
        if remembers && self.behind.get(&observer).is_some_and(|first| first.is_some_and(|first| first <= seq)) {
            self.behind.remove(&observer);
        }
    }

    /// Whether beat `seq` must say everything. `hosted`: whether the node still has a replica of a group.
    pub(crate) fn says_everything(&mut self, seq: u64, now: BootTime, hosted: impl Fn(GroupId) -> bool) -> bool {
        let known = self.replicas.len();
        self.replicas.retain(|group, _| hosted(*group));
        let everything = now >= self.everything_due || !self.behind.is_empty() || self.replicas.len() < known;
        if everything {
            self.everything_due = now + EVERYTHING_EVERY;
            for first in self.behind.values_mut() {
                first.get_or_insert(seq);
            }
        }
        everything
    }

    /// At this beat these data nodes are heard. Were they the same at the last one?
    pub(crate) fn hears_the_same(&mut self, heard: Vec<NodeId>) -> bool {
        std::mem::replace(&mut self.heard, heard) == self.heard
    }

    /// The replica is as `report` says. Is that new?
    pub(crate) fn is_new(&mut self, report: &mut ReplicaReport, now: BootTime) -> bool {
        let rest = std::mem::take(&mut report.lease_remaining);
        let lease_end = (!rest.is_zero()).then(|| now + rest);
        let known = self.replicas.get(&report.group);
        let new = known.is_none_or(|known| known.lease_end != lease_end || known.report != *report);
        if new {
            self.replicas.insert(report.group, Word { report: report.clone(), lease_end });
        }
        report.lease_remaining = rest;
        new
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::control::Heartbeat;
    use quorate_proto::ids::LogIndex;

    use super::*;
    use crate::arbiter::ClusterView;
    use crate::node::hosting::rng::SplitMix;
    use crate::timing::Timing;

    const OBSERVER: NodeId = NodeId(101);
    const START: BootTime = BootTime(1_000_000_000);
    const MS: Duration = Duration::from_millis(1);

    fn report(group: u64, lease_remaining: Duration) -> ReplicaReport {
        ReplicaReport { group: GroupId(group), lease_remaining, ..ReplicaReport::default() }
    }

    /// An observer that remembers has everything.
    fn informed() -> Told {
        let mut told = Told::default();
        told.opened(OBSERVER);
        assert!(told.says_everything(1, START, |_| true));
        told.taken(OBSERVER, 1, true);
        told
    }

    #[test]
    fn everything_is_said_until_an_observer_that_remembers_has_it() {
        let mut told = Told::default();
        told.opened(OBSERVER);
        // A change was told before the first beat: its acknowledgement says nothing of the others.
        told.taken(OBSERVER, 1, true);
        assert!(told.says_everything(2, START, |_| true));
        told.taken(OBSERVER, 1, true);
        assert!(told.says_everything(3, START + MS, |_| true));
        // An older version drops what a beat does not name.
        told.taken(OBSERVER, 3, false);
        assert!(told.says_everything(4, START + 2 * MS, |_| true));
        told.taken(OBSERVER, 4, true);
        assert!(!told.says_everything(5, START + 3 * MS, |_| true));
        told.opened(OBSERVER);
        assert!(told.says_everything(6, START + 4 * MS, |_| true), "a new session may be that of a new process");
        told.closed(OBSERVER);
        assert!(!told.says_everything(7, START + 5 * MS, |_| true), "nobody waits for it");
        assert!(told.says_everything(8, START + EVERYTHING_EVERY + 5 * MS, |_| true), "and again now and then");
    }

    #[test]
    fn a_replica_that_is_gone_is_left_out_of_everything() {
        let mut told = informed();
        assert!(told.is_new(&mut report(7, Duration::ZERO), START));
        assert!(!told.says_everything(2, START, |_| true));
        assert!(told.says_everything(3, START, |_| false));
        assert!(!told.says_everything(4, START, |_| false));
    }

    #[test]
    fn a_lease_that_only_grows_shorter_is_nothing_new() {
        let mut told = informed();
        let mut first = report(7, 8_000 * MS);
        assert!(told.is_new(&mut first, START));
        assert_eq!(first.lease_remaining, 8_000 * MS);
        assert!(!told.is_new(&mut report(7, 7_500 * MS), START + 500 * MS));
        assert!(told.is_new(&mut report(7, 8_000 * MS), START + 500 * MS), "renewed");
        assert!(told.is_new(&mut report(7, Duration::ZERO), START + 9_000 * MS), "it ended");
        assert!(!told.is_new(&mut report(7, Duration::ZERO), START + 9_500 * MS));
        assert!(told.is_new(&mut ReplicaReport { serving: true, ..report(7, Duration::ZERO) }, START + 9_500 * MS));
    }
    /// A node whose replicas come, go and change.
    #[derive(Default)]
    struct Node {
        replicas: BTreeMap<GroupId, (ReplicaReport, BootTime)>,
    }

    impl Node {
        fn change(&mut self, rng: &mut SplitMix, now: BootTime) -> GroupId {
            let group = GroupId(rng.within(1, 6));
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
    fn observers_know_the_same_whether_everything_is_repeated_or_not() {
        let known = |view: &ClusterView| format!("{:?}", view.node(NodeId(1)).map(|node| &node.reports));
        let mut left_out = 0;
        for seed in 0..100 {
            let (mut rng, mut node, mut told, mut now) = (SplitMix::new(seed), Node::default(), informed(), START);
            let mut repeats = ClusterView::new(3, &Timing::default(), now);
            let mut spares = repeats.clone();
            for seq in 2..100 {
                now += 100 * MS;
                let touched = node.change(&mut rng, now);
                let draining = rng.within(0, 9) == 0;
                let beat = Heartbeat { seq, sent: now, disk_ok: true, draining, ..Heartbeat::default() };
                let at = now + MS;
                if rng.within(0, 2) == 0 {
                    let mut reports: Vec<_> = node.reports(now).filter(|report| report.group == touched).collect();
                    for report in &mut reports {
                        told.is_new(report, now);
                    }
                    let beat = Heartbeat { reports, partial: true, ..beat };
                    assert_eq!(repeats.heartbeat(NodeId(1), beat.clone(), at), spares.heartbeat(NodeId(1), beat, at));
                } else {
                    let all: Vec<_> = node.reports(now).collect();
                    let everything = told.says_everything(seq, now, |group| node.replicas.contains_key(&group));
                    let mut news = all.clone();
                    news.retain_mut(|report| told.is_new(report, now) || everything);
                    left_out += all.len() - news.len();
                    let spare = Heartbeat { reports: news, rest_as_before: !everything, ..beat.clone() };
                    let changed = repeats.heartbeat(NodeId(1), Heartbeat { reports: all, ..beat }, at);
                    assert_eq!(changed, spares.heartbeat(NodeId(1), spare, at), "seed {seed}, beat {seq}");
                }
                assert_eq!(known(&repeats), known(&spares), "seed {seed}, beat {seq}");
                let served = |view: &ClusterView| (1..=6).map(|g| view.last_served(GroupId(g))).collect::<Vec<_>>();
                assert_eq!(served(&repeats), served(&spares), "seed {seed}, beat {seq}");
            }
        }
        assert!(left_out > 5_000, "{left_out}");
    }
}
