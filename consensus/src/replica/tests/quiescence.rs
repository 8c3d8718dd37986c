//! The fast path of a quiescent group must have the same results as the full path.

use quorate_proto::control::{DiskSpace, ReplicaReport};
use quorate_proto::time::BootTime;

use super::harness::{cluster_with_leader, Cluster};
use crate::replica::changes::ReportFlags;

fn state(cluster: &Cluster) -> Vec<(ReplicaReport, ReportFlags, [BootTime; 3])> {
    let now = cluster.now;
    let snapshot = |id| {
        let replica = cluster.replica(id);
        // An idle follower may tick at other times. Its flags show when a tick had an effect.
        let tick = if replica.is_idle_follower(now) { BootTime::ZERO } else { replica.next_deadline(now) };
        (replica.report(now), replica.report_flags(), [replica.serve_until(), replica.fence_until(now), tick])
    };
    cluster.alive().into_iter().map(snapshot).collect()
}

/// Two clusters in lockstep. In the second one every message takes the full path.
struct Pair([Cluster; 2]);

impl Pair {
    fn new() -> Self {
        let mut pair = Self([cluster_with_leader(), cluster_with_leader()]);
        pair.both(|cluster| cluster.ticks_when_due = true);
        pair.0[1].full_path_only = true;
        pair
    }

    fn both(&mut self, mut act: impl FnMut(&mut Cluster)) {
        self.0.iter_mut().for_each(&mut act);
    }

    /// Advances both clusters, and compares their states after every step.
    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.both(|cluster| cluster.run(10));
            let [fast, full] = &self.0;
            assert_eq!(state(fast), state(full));
        }
    }
}

#[test]
fn the_fast_path_and_the_full_path_give_the_same_state() {
    let mut pair = Pair::new();
    pair.run(10_000);
    // 50 heartbeats to two followers, and their answers.
    assert!(pair.0[0].fast_path_messages > 190, "{} of 200", pair.0[0].fast_path_messages);
    assert_eq!(pair.0[1].fast_path_messages, 0);
    for round in 0..5 {
        pair.both(|cluster| {
            cluster.propose(1, &format!("record {round}"));
        });
        pair.run(700);
    }
    assert_eq!(pair.0[0].values(3).len(), 5);
}

#[test]
fn quiescence_does_not_delay_detecting_an_isolated_leader() {
    let mut pair = Pair::new();
    pair.run(3_000);
    pair.both(|cluster| cluster.isolate(1));
    pair.run(1_400);
    assert!(pair.0[0].serving().is_empty());
    pair.both(|cluster| cluster.cut_links.clear());
    pair.run(3_000);
}

#[test]
fn a_probed_follower_with_the_whole_log_becomes_quiescent() {
    let mut pair = Pair::new();
    pair.run(1_000);
    pair.both(|cluster| {
        cluster
            .with_replica(1, |leader, now, out| leader.on_peer_disconnected(now, quorate_proto::ids::ReplicaId(2), out))
    });
    let before = pair.0[0].fast_path_messages;
    pair.run(10_000);
    assert!(pair.0[0].fast_path_messages - before > 190, "{} of 200", pair.0[0].fast_path_messages - before);
    pair.both(|cluster| {
        cluster.propose(1, "record");
    });
    pair.run(500);
    assert_eq!(pair.0[0].values(2).len(), 1);
}

#[test]
fn a_disk_space_warning_takes_the_full_path() {
    let mut cluster = cluster_with_leader();
    cluster.ticks_when_due = true;
    cluster.run(1_000);
    cluster.with_replica(2, |replica, _, _| replica.set_disk_space(DiskSpace::Full));
    cluster.run(1_000);
    assert_eq!(cluster.replica(1).peer_disk_space(quorate_proto::ids::ReplicaId(2)), DiskSpace::Full);
}
