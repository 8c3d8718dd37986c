//! The fast path for quiescent partitions must not change any message that a node sends.

use quorate_proto::control::{Role, SessionDown};
use quorate_proto::ids::{NodeId, Offset};
use quorate_proto::time::LogTime;

use super::harness::{batch, ms, Cluster, GROUP};
use crate::node::NodeEvent;

/// Two clusters in lockstep. The second one is woken before every step.
struct Pair {
    clusters: [Cluster; 2],
    /// The number of steps after which node 1 of the first cluster was still quiescent.
    quiescent_steps: usize,
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self { clusters: [Cluster::with_leader(), Cluster::with_leader()], quiescent_steps: 0 };
        pair.both(|cluster| (1..=3).for_each(|id| enable_delta_heartbeats(cluster, id)));
        pair
    }

    fn both(&mut self, act: impl FnMut(&mut Cluster)) {
        self.clusters.iter_mut().for_each(act);
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 50 {
            let [quiescent, awake] = &mut self.clusters;
            for node in awake.nodes.values_mut() {
                node.core.replica_mut(GROUP).wake_state().wake();
            }
            let [one, other] = [&mut *quiescent, awake].map(step);
            assert_eq!(one, other);
            let first = quiescent.nodes.get_mut(&1).expect("a node").core.replica_mut(GROUP);
            self.quiescent_steps += usize::from(first.wake_state().is_report_current(quiescent.now));
        }
    }
}

/// Makes the node's observer accept deltas, so that heartbeats carry only changes.
pub(super) fn enable_delta_heartbeats(cluster: &mut Cluster, id: u64) {
    let ack = SessionDown::HeartbeatAck {
        seq: u64::MAX,
        sent: cluster.now,
        cluster_time: cluster.cluster_time(),
        observer_leader: None,
        no_drain_target: false,
        time_accepted: LogTime::ZERO,
        forward_jump_accepted: LogTime::ZERO,
        accepts_deltas: true,
    };
    cluster.observer_sends(id, ack);
}

/// Advances by 50 ms. Returns the messages to peers and observers, and each node's serving deadline.
fn step(cluster: &mut Cluster) -> String {
    cluster.now += ms(50);
    (1..=3).for_each(|id| cluster.event(id, NodeEvent::Tick));
    let sent = format!("{:?}", cluster.wire);
    cluster.settle();
    let to_observers: Vec<_> = cluster
        .nodes
        .values_mut()
        .map(|node| (std::mem::take(&mut node.sent_to_observers), node.serve_until))
        .collect();
    format!("{sent}\n{to_observers:?}")
}

#[test]
fn quiescence_does_not_change_messages_to_peers_and_observers() {
    let mut pair = Pair::new();
    // Long enough to include lease renewals and raft-rs's quorum checks.
    pair.run(30_000);
    assert!(pair.quiescent_steps > 300, "{} of 600 steps", pair.quiescent_steps);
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
fn quiescence_does_not_delay_detecting_a_cut_link() {
    for wait in (0..1_200).step_by(50) {
        for cut_off in [1, 3] {
            let mut pair = Pair::new();
            pair.run(2_000 + wait);
            pair.both(|cluster| cluster.blocked_links.extend((1..=3).flat_map(|id| [(id, cut_off), (cut_off, id)])));
            pair.run(2_500);
            assert_eq!(pair.clusters[0].serving(1), cut_off != 1);
            pair.both(|cluster| cluster.blocked_links.clear());
            pair.run(2_000);
        }
    }
}

#[test]
fn a_leader_becomes_quiescent_again_after_a_broken_connection() {
    let mut pair = Pair::new();
    pair.both(|cluster| cluster.event(1, NodeEvent::PeerLost(NodeId(2))));
    pair.run(10_000);
    assert!(pair.quiescent_steps > 100, "{} of 200 steps", pair.quiescent_steps);
}

#[test]
fn a_quiescent_leader_steps_down_when_its_lease_expires() {
    let mut pair = Pair::new();
    pair.both(|cluster| cluster.verdict = None);
    pair.run(10_000);
    assert_eq!(pair.clusters[0].report(1).role, Role::Follower);
}
