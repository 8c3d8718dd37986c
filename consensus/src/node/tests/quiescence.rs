//! What is left out for a partition at rest changes nothing of what its node says.

use quorate_proto::control::{Role, SessionDown};
use quorate_proto::ids::{NodeId, Offset};
use quorate_proto::time::LogTime;

use super::harness::{batch, ms, Cluster, GROUP};
use crate::node::NodeEvent;

/// Two clusters in lock step; in the second one nothing ever rests.
struct Pair {
    clusters: [Cluster; 2],
    /// Steps after which node 1 of the first cluster went on resting.
    rested: usize,
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self { clusters: [Cluster::led(), Cluster::led()], rested: 0 };
        pair.both(|cluster| (1..=3).for_each(|id| remembers(cluster, id)));
        pair
    }

    fn both(&mut self, act: impl FnMut(&mut Cluster)) {
        self.clusters.iter_mut().for_each(act);
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 50 {
            let [resting, awake] = &mut self.clusters;
            for node in awake.nodes.values_mut() {
                node.core.replica_mut(GROUP).wake_state().wake();
            }
            let [one, other] = [&mut *resting, awake].map(step);
            assert_eq!(one, other);
            let first = resting.nodes.get_mut(&1).expect("a node").core.replica_mut(GROUP);
            self.rested += usize::from(first.wake_state().is_report_current(resting.now));
        }
    }
}

/// The node's observer says that it remembers: beats name only what is new from now on.
pub(super) fn remembers(cluster: &mut Cluster, id: u64) {
    let ack = SessionDown::HeartbeatAck {
        seq: u64::MAX,
        sent: cluster.now,
        cluster_time: cluster.cluster_time(),
        observer_leader: None,
        nobody_else: false,
        time_accepted: LogTime::ZERO,
        leap_accepted: LogTime::ZERO,
        remembers: true,
    };
    cluster.down(id, ack);
}

/// 50 ms pass: what was sent to peers and observers, and until when each node serves.
fn step(cluster: &mut Cluster) -> String {
    cluster.now += ms(50);
    (1..=3).for_each(|id| cluster.event(id, NodeEvent::Tick));
    let sent = format!("{:?}", cluster.wire);
    cluster.settle();
    let told: Vec<_> =
        cluster.nodes.values_mut().map(|node| (std::mem::take(&mut node.told), node.serve_until)).collect();
    format!("{sent}\n{told:?}")
}

#[test]
fn peers_and_observers_are_sent_the_same_at_rest() {
    let mut pair = Pair::new();
    // With renewals of the lease, and raft-rs's checks of its quorum.
    pair.run(30_000);
    assert!(pair.rested > 300, "{} of 600 steps", pair.rested);
    for sequence in 0..5 {
        pair.both(|cluster| {
            cluster.publish(1, batch(1, sequence, 1));
        });
        pair.run(1_350);
    }
    assert!(pair.clusters[0].serving(1));
    assert_eq!(pair.clusters[0].report(3).high_watermark, Offset(5));
}

#[test]
fn a_cut_is_found_out_as_soon_at_any_moment_of_a_rest() {
    for wait in (0..1_200).step_by(50) {
        for cut_off in [1, 3] {
            let mut pair = Pair::new();
            pair.run(2_000 + wait);
            pair.both(|cluster| cluster.cuts.extend((1..=3).flat_map(|id| [(id, cut_off), (cut_off, id)])));
            pair.run(2_500);
            assert_eq!(pair.clusters[0].serving(1), cut_off != 1);
            pair.both(|cluster| cluster.cuts.clear());
            pair.run(2_000);
        }
    }
}

#[test]
fn a_leader_rests_again_after_a_connection_broke() {
    let mut pair = Pair::new();
    pair.both(|cluster| cluster.event(1, NodeEvent::PeerLost(NodeId(2))));
    pair.run(10_000);
    assert!(pair.rested > 100, "{} of 200 steps", pair.rested);
}

#[test]
fn a_leader_at_rest_does_not_outlast_its_lease() {
    let mut pair = Pair::new();
    pair.both(|cluster| cluster.verdict = None);
    pair.run(10_000);
    assert_eq!(pair.clusters[0].report(1).role, Role::Follower);
}
