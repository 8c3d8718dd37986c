//! Tests of an observer leader that data nodes cannot reach. Their leases must not expire because of it.

use std::time::Duration;

use quorate_proto::control::{LeaseVerdict, Role};
use quorate_proto::ids::NodeId;

use super::harness::{hello, TestCluster};
use super::{group, led_by};

const MS: fn(u64) -> Duration = Duration::from_millis;

#[test]
fn an_unreachable_observer_leader_transfers_leadership_before_any_lease_expires() {
    let mut cluster = TestCluster::serving(3);
    let apart = cluster.leader().expect("one leads");
    cluster.unreachable.insert(apart);
    let since = cluster.now;
    cluster.run_until("another leader", |w| w.leader().is_some_and(|leader| leader != apart));
    // A lease is renewed when it is 5 s old, and is usable for 7.75 s.
    assert!(cluster.now.since(since) <= MS(2_250), "took {:?}", cluster.now.since(since));
    let lease = cluster.cores[&apart].timing().lease;
    cluster.run(lease * 3);
    assert_ne!(cluster.leader(), Some(apart), "the unreachable observer does not lead again");
    assert!(cluster.permits(since).is_empty(), "no partition had an election");
    let verdicts = cluster.verdicts(since);
    assert!(verdicts.len() > 20 && verdicts.iter().all(|(_, verdict)| *verdict == LeaseVerdict::Granted));
}

/// Only the observer leader can register a process, so restarted nodes must be able to reach it.
#[test]
fn restarted_nodes_that_cannot_reach_the_observer_leader_get_another_one() {
    let mut cluster = TestCluster::serving(3);
    let apart = cluster.leader().expect("one leads");
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    let before = cluster.nodes.clone();
    nodes.iter().for_each(|node| cluster.disconnect(*node, true));
    cluster.run(MS(5_000));
    cluster.unreachable.insert(apart);
    let since = cluster.now;
    for node in &nodes {
        let again = cluster.nodes.get_mut(node).expect("there");
        (again.hello, again.reports) = (hello(node.get(), 2), before[node].reports.clone());
        for report in again.reports.values_mut() {
            (report.role, report.leader, report.serving) = (Role::Follower, None, false);
        }
        cluster.connect(*node);
    }
    cluster.run(MS(1_500));
    assert_eq!(cluster.leader(), Some(apart), "a process may reach one observer a little before the other");
    cluster.run_until("another leader", |w| w.leader().is_some_and(|leader| leader != apart));
    assert!(cluster.now.since(since) <= MS(2_500), "took {:?}", cluster.now.since(since));
    cluster
        .run_until("leaders", |w| w.nodes.values().flat_map(|n| n.reports.values()).filter(|r| r.serving).count() == 3);
    assert!(cluster.now.since(since) <= MS(4_000), "took {:?}", cluster.now.since(since));
}

#[test]
fn nodes_that_no_observer_hears_cause_no_leadership_transfer() {
    let mut cluster = TestCluster::serving(3);
    let leader = cluster.leader();
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    for (place, node) in nodes.into_iter().enumerate() {
        cluster.disconnect(node, place % 2 == 0);
        cluster.run(MS(200));
        assert_eq!(cluster.leader(), leader);
    }
    for _ in 0..100 {
        cluster.run(MS(100));
        assert_eq!(cluster.leader(), leader);
    }
}

#[test]
fn leadership_is_not_transferred_between_two_unreachable_observers() {
    let mut cluster = TestCluster::serving(3);
    let first = cluster.leader().expect("one leads");
    let others: Vec<NodeId> = cluster.cores.keys().copied().filter(|node| *node != first).collect();
    cluster.unreachable.extend([first, others[0]]);
    cluster.run_until("the one within reach", |w| w.leader() == Some(others[1]));
    cluster.run(MS(10_000));
    assert_eq!(cluster.leader(), Some(others[1]));
}

#[test]
fn a_leader_that_restarted_followers_do_not_hear_is_replaced() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    cluster.run(MS(2_000));
    let since = cluster.now;
    let followers: Vec<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != old).collect();
    for node in followers {
        let reports = &mut cluster.nodes.get_mut(&node).expect("there").reports;
        if let Some(report) = reports.get_mut(&group()) {
            (report.leader, report.leader_silent) = (None, true);
            cluster.send_heartbeat(node);
        }
    }
    cluster.run_until("another leader", |w| led_by(w, group()) != old);
    assert!(cluster.now.since(since) <= MS(500), "took {:?}", cluster.now.since(since));
}
