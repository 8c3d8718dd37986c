//! The fast path of a quiescent group must have the same results as the full path.

use quorate_proto::control::{ReplicaReport, Room};
use quorate_proto::time::BootTime;

use super::harness::{led, Cluster};
use crate::policy::Production;
use crate::replica::changes::ReportFlags;

fn state(cluster: &Cluster) -> Vec<(ReplicaReport, ReportFlags, [BootTime; 3])> {
    let now = cluster.now;
    let look = |id| {
        let replica = cluster.replica(id);
        // A follower's idle ticks may fall on other instants: its flags show when one found something.
        let tick = if replica.is_idle_follower(now) { BootTime::ZERO } else { replica.next_deadline(now) };
        (replica.report(now), replica.report_flags(), [replica.serve_until(), replica.fence_until(now), tick])
    };
    cluster.alive().into_iter().map(look).collect()
}

/// Two clusters in lock step; in one of them every message goes the whole way.
struct Pair([Cluster; 2]);

impl Pair {
    fn new() -> Self {
        let mut pair = Self([led::<Production>(), led::<Production>()]);
        pair.both(|cluster| cluster.ticks_when_due = true);
        pair.0[1].whole_way = true;
        pair
    }

    fn both(&mut self, mut act: impl FnMut(&mut Cluster)) {
        self.0.iter_mut().for_each(&mut act);
    }

    /// They are in the same state all the time.
    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.both(|cluster| cluster.run(10));
            let [short, whole] = &self.0;
            assert_eq!(state(short), state(whole));
        }
    }
}

#[test]
fn a_message_at_rest_leaves_what_it_leaves_the_whole_way() {
    let mut pair = Pair::new();
    pair.run(10_000);
    // 50 heartbeats to two followers, and their answers.
    assert!(pair.0[0].at_rest > 190, "{} of 200", pair.0[0].at_rest);
    assert_eq!(pair.0[1].at_rest, 0);
    for round in 0..5 {
        pair.both(|cluster| {
            cluster.propose(1, &format!("record {round}"));
        });
        pair.run(700);
    }
    assert_eq!(pair.0[0].values(3).len(), 5);
}

#[test]
fn the_end_of_a_leader_is_found_out_as_soon_after_a_rest() {
    let mut pair = Pair::new();
    pair.run(3_000);
    pair.both(|cluster| cluster.isolate(1));
    pair.run(1_400);
    assert!(pair.0[0].serving().is_empty());
    pair.both(|cluster| cluster.cuts.clear());
    pair.run(3_000);
}

#[test]
fn a_follower_that_is_probed_and_has_the_whole_log_rests_too() {
    let mut pair = Pair::new();
    pair.run(1_000);
    pair.both(|cluster| {
        cluster.act(1, |leader, now, out| leader.peer_lost(now, quorate_proto::ids::ReplicaId(2), out))
    });
    let before = pair.0[0].at_rest;
    pair.run(10_000);
    assert!(pair.0[0].at_rest - before > 190, "{} of 200", pair.0[0].at_rest - before);
    pair.both(|cluster| {
        cluster.propose(1, "record");
    });
    pair.run(500);
    assert_eq!(pair.0[0].values(2).len(), 1);
}

#[test]
fn whatever_else_a_heartbeat_says_goes_the_whole_way() {
    let mut cluster = led::<Production>();
    cluster.ticks_when_due = true;
    cluster.run(1_000);
    cluster.act(2, |replica, _, _| replica.set_room(Room::Full));
    cluster.run(1_000);
    assert_eq!(cluster.replica(1).room_of(quorate_proto::ids::ReplicaId(2)), Room::Full);
}
