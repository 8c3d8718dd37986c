//! Tests of handoffs, drains and pins on the observer leader (protocol H1, H2).

use std::time::Duration;

use quorate_proto::control::*;
use quorate_proto::enums::FailoverCause;
use quorate_proto::ids::*;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Reason;

use super::harness::{TestCluster, SECRET};
use super::{group, led_by, MS};
use crate::observer::event::AdminRequest;

fn handoff(to: u64, pin: bool) -> AdminRequest {
    AdminRequest::Handoff { topic: "default/t".to_owned(), partition: PartitionNo(0), to: format!("n{to}"), pin }
}

fn drain(node: u64, draining: bool) -> AdminRequest {
    AdminRequest::Drain { node: format!("n{node}"), draining }
}

fn refused(cluster: &TestCluster, ticket: Ticket) -> Refusal {
    cluster.admin[&ticket].clone().expect_err("refused")
}

/// The leader of the first partition, and two other nodes.
fn leader_and_followers(cluster: &TestCluster) -> (NodeId, u64, u64) {
    let leader = led_by(cluster, group());
    let mut others = (1..=3).filter(|n| NodeId(*n) != leader);
    (leader, others.next().expect("a follower"), others.next().expect("a follower"))
}

#[test]
fn a_pinned_handoff_moves_the_leader_and_keeps_it_there() {
    let mut cluster = TestCluster::serving(1);
    let (old, to, _) = leader_and_followers(&cluster);
    let since = cluster.now;
    let ticket = cluster.send_admin(&handoff(to, true));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
    assert_eq!(led_by(&cluster, group()), NodeId(to));
    let permits = cluster.permits(since);
    let planned = permits[0].2.handoff.expect("a planned permit");
    assert!(permits.iter().all(|(_, _, p)| p.epoch == permits[0].2.epoch), "one permit, to every replica's node");
    assert_eq!(permits.len(), 3);
    assert_eq!(cluster.directory().partition(group()).expect("there").replica_on(old), Some(planned.from));
    assert!(planned.lease_start <= since);
    cluster
        .run_until("the pin", |w| w.directory().partition(group()).is_some_and(|p| p.pinned_node == Some(NodeId(to))));
    cluster.step();
    let since = cluster.now;
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.permits(since), vec![]);
    cluster.run_until("a record", |w| w.directory().failovers().iter().any(|f| f.cause() == FailoverCause::Handoff));
}

#[test]
fn pinning_the_current_leader_needs_no_handoff() {
    let mut cluster = TestCluster::serving(1);
    let (leader, ..) = leader_and_followers(&cluster);
    let since = cluster.now;
    let ticket = cluster.send_admin(&handoff(leader.get(), true));
    cluster.run_until("the pin", |w| w.directory().partition(group()).is_some_and(|p| p.pinned_node == Some(leader)));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
    assert_eq!((cluster.permits(since), led_by(&cluster, group())), (vec![], leader));
    let again = cluster.send_admin(&handoff(leader.get(), true));
    assert_eq!(refused(&cluster, again).reason, Reason::InvalidArgument, "nothing is left to do");
}

/// A pin does not move the leader there either, because it would have to move again immediately.
#[test]
fn a_replica_that_is_being_replaced_is_not_a_handoff_target() {
    let mut cluster = TestCluster::serving(1);
    let (_, to, _) = leader_and_followers(&cluster);
    cluster.connect(NodeId(4));
    cluster.run_until("a fourth node", |w| w.directory().nodes().len() == 4);
    let (topic, partition, from) = ("default/t".to_owned(), PartitionNo(0), format!("n{to}"));
    let ticket = cluster.send_admin(&AdminRequest::ReplaceReplica { topic, partition, from, to: "n4".to_owned() });
    cluster.run_until("it begins", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
    let ticket = cluster.send_admin(&handoff(to, false));
    let refusal = refused(&cluster, ticket);
    assert_eq!(refusal.reason, Reason::RefusedUnsafe);
    assert!(refusal.message.contains("about to be replaced"), "{refusal}");
}

#[test]
fn an_unsuitable_target_is_refused_with_the_reason() {
    let mut cluster = TestCluster::serving(1);
    let (leader, to, third) = leader_and_followers(&cluster);
    let ticket = cluster.send_admin(&handoff(leader.get(), false));
    assert_eq!(refused(&cluster, ticket).reason, Reason::InvalidArgument);
    let ticket = cluster.send_admin(&handoff(9, false));
    assert!(refused(&cluster, ticket).message.contains("there are n1, n2, n3"));

    let report = |cluster: &mut TestCluster, node: NodeId, change: fn(&mut ReplicaReport)| {
        change(cluster.nodes.get_mut(&node).expect("there").reports.get_mut(&group()).expect("hosted"));
        cluster.send_heartbeat(node);
        cluster.deliver_all();
    };
    report(&mut cluster, leader, |r| r.matched.iter_mut().for_each(|m| m.1 = LogIndex(1)));
    report(&mut cluster, leader, |r| r.last_index = LogIndex(1_000));
    let ticket = cluster.send_admin(&handoff(to, false));
    let lagging = refused(&cluster, ticket);
    assert_eq!(lagging.reason, Reason::Lagging);
    assert!(lagging.message.contains("999 entries behind"), "{lagging}");
    report(&mut cluster, leader, |r| r.matched.iter_mut().for_each(|m| m.1 = LogIndex(1_000)));

    cluster.nodes.get_mut(&NodeId(to)).expect("there").disk_ok = false;
    cluster.send_heartbeat(NodeId(to));
    cluster.deliver_all();
    let ticket = cluster.send_admin(&handoff(to, false));
    let sick = refused(&cluster, ticket);
    assert!(sick.reason == Reason::RefusedUnsafe && sick.message.contains("disk"), "{sick}");
    cluster.nodes.get_mut(&NodeId(to)).expect("there").disk_ok = true;
    cluster.send_heartbeat(NodeId(to));
    cluster.deliver_all();
    let ticket = cluster.send_admin(&handoff(to, false));
    let faulty = refused(&cluster, ticket);
    assert!(faulty.reason == Reason::RefusedUnsafe && faulty.message.contains("had a fault"), "{faulty}");

    let ticket = cluster.send_admin(&drain(third, true));
    cluster.run_until("the drain", |w| w.admin.contains_key(&ticket));
    let ticket = cluster.send_admin(&handoff(third, false));
    let draining = refused(&cluster, ticket);
    assert!(draining.reason == Reason::RefusedUnsafe && draining.message.contains("drained"), "{draining}");
    assert_eq!(led_by(&cluster, group()), leader, "nothing moved");
}

#[test]
fn the_old_leader_continues_if_the_target_does_not_campaign() {
    let mut cluster = TestCluster::serving(1);
    let (leader, to, _) = leader_and_followers(&cluster);
    cluster.nodes.get_mut(&NodeId(to)).expect("there").campaigns = false;
    let since = cluster.now;
    let ticket = cluster.send_admin(&handoff(to, true));
    cluster.run(MS(1_000));
    assert!(!cluster.admin.contains_key(&ticket), "the handoff has not timed out yet");
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    let refusal = refused(&cluster, ticket);
    assert!(refusal.reason == Reason::Lagging && refusal.message.contains("old leader continues"), "{refusal}");
    cluster.run(Duration::from_secs(5));
    assert_eq!(led_by(&cluster, group()), leader);
    let epochs: std::collections::BTreeSet<_> = cluster.permits(since).iter().map(|(_, _, p)| p.epoch).collect();
    assert_eq!(epochs.len(), 1, "and no other permit follows");
    assert_eq!(cluster.directory().partition(group()).expect("there").pinned_node, None);
}

#[test]
fn a_target_that_dies_after_the_release_is_replaced_at_once() {
    let mut cluster = TestCluster::serving(1);
    let (leader, to, third) = leader_and_followers(&cluster);
    cluster.nodes.get_mut(&NodeId(to)).expect("there").campaigns = false;
    let (replica, term) = {
        let lease = cluster.directory().partition(group()).expect("there").lease.expect("led");
        (lease.replica, lease.term)
    };
    let ticket = cluster.send_admin(&handoff(to, false));
    cluster.run(MS(20));
    let release = SessionUp::Release { group: group(), replica, term, for_fence: false, flush_stall: Duration::ZERO };
    cluster.send_from_node(leader, release);
    cluster.run(MS(20));
    let since = cluster.now;
    assert!(cluster.permits(since).is_empty(), "the target may still win");
    cluster.disconnect(NodeId(to), true);
    cluster.exit_notice(NodeId(to), SECRET);
    cluster.run_until("another permit", |w| !w.permits(since).is_empty());
    assert!(cluster.now.since(since) < MS(200), "{:?}", cluster.now.since(since));
    let permit = cluster.permits(since).remove(0).2;
    assert!(permit.handoff.is_none());
    let partition = cluster.directory().partition(group()).expect("there").clone();
    let candidate = partition.node_of(permit.candidate).expect("a member");
    assert!(candidate == leader || candidate == NodeId(third));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert_eq!(refused(&cluster, ticket).reason, Reason::Handoff);
}

#[test]
fn a_drained_node_loses_every_leader_and_gets_none_until_it_is_undrained() {
    let mut cluster = TestCluster::serving(9);
    let victim = NodeId(2);
    let led = |cluster: &TestCluster| (2..11).map(RaftGroupId).filter(|g| led_by(cluster, *g) == victim).count();
    assert_eq!(led(&cluster), 3);
    let ticket = cluster.send_admin(&drain(2, true));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    cluster.run_until("no leader left", |w| led(w) == 0);
    assert!(cluster.all_led());
    cluster.disconnect(NodeId(1), true);
    cluster.exit_notice(NodeId(1), SECRET);
    cluster.run_until("all led again", |w| w.all_led());
    assert_eq!(led(&cluster), 0, "another node can lead");
    cluster.connect(NodeId(1));
    let ticket = cluster.send_admin(&drain(2, false));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(!cluster.directory().node(victim).expect("there").draining);
}

#[test]
fn a_pinned_leader_returns_once_its_node_has_been_healthy_long_enough() {
    let mut cluster = TestCluster::serving(1);
    let (_, to, _) = leader_and_followers(&cluster);
    let ticket = cluster.send_admin(&handoff(to, true));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    cluster.disconnect(NodeId(to), true);
    cluster.exit_notice(NodeId(to), SECRET);
    cluster.run_until("another leader", |w| w.all_led() && led_by(w, group()) != NodeId(to));
    let node = cluster.nodes.get_mut(&NodeId(to)).expect("there");
    node.hello.incarnation = node.hello.incarnation.next();
    let back = cluster.now;
    cluster.connect(NodeId(to));
    cluster.run(Duration::from_secs(20));
    assert_ne!(led_by(&cluster, group()), NodeId(to), "not within 30 s of its fault");
    for _ in 0..2 {
        if led_by(&cluster, group()) != NodeId(to) {
            cluster.run(Duration::from_secs(10));
        }
    }
    assert_eq!(led_by(&cluster, group()), NodeId(to), "after {:?}", cluster.now.since(back));
}

#[test]
fn an_unpinned_handoff_removes_the_pin_and_its_duplicate_is_ignored() {
    let mut cluster = TestCluster::serving(1);
    let (old, to, _) = leader_and_followers(&cluster);
    let ticket = cluster.send_admin(&handoff(to, true));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    cluster.run(MS(600));
    let back = AdminRequest::Idempotent { operation: OperationId(77), request: Box::new(handoff(old.get(), false)) };
    let ticket = cluster.send_admin(&back);
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(led_by(&cluster, group()), old, "the leader does not move back");
    assert_eq!(cluster.directory().partition(group()).expect("there").pinned_node, None);

    let ticket = cluster.send_admin(&handoff(to, false));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    cluster.run(MS(600));
    let since = cluster.now;
    let ticket = cluster.send_admin(&back);
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    cluster.run(Duration::from_secs(2));
    assert_eq!((led_by(&cluster, group()), cluster.permits(since)), (NodeId(to), vec![]));
}

/// A node that recently looked dead is not a target, whether or not its connection broke (protocol H1).
#[test]
fn a_recently_silent_node_is_not_a_target_for_thirty_seconds() {
    let mut cluster = TestCluster::serving(1);
    let (_, to, _) = leader_and_followers(&cluster);
    cluster.disconnect(NodeId(to), true);
    cluster.run(MS(2_000));
    cluster.connect(NodeId(to));
    cluster.run(MS(1_000));
    let ticket = cluster.send_admin(&handoff(to, false));
    let faulty = refused(&cluster, ticket);
    assert!(faulty.reason == Reason::RefusedUnsafe && faulty.message.contains("had a fault"), "{faulty}");
    cluster.run(Duration::from_secs(31));
    let ticket = cluster.send_admin(&handoff(to, false));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
}

#[test]
fn an_aborted_handoff_is_recorded_as_withdrawn() {
    let mut cluster = TestCluster::serving(1);
    let (old, to, _) = leader_and_followers(&cluster);
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    let ticket = cluster.send_admin(&handoff(to, false));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_err());
    cluster.run_until("a record", |w| !w.directory().failovers().is_empty());
    let record = cluster.directory().failovers()[0].clone();
    assert_eq!((record.cause().as_str(), record.withdrawn, record.new_leader_node), ("handoff", true, old.get()));
}

#[test]
fn a_leader_that_dies_during_its_handoff_yields_one_failover_record() {
    let mut cluster = TestCluster::serving(1);
    let (old, to, _) = leader_and_followers(&cluster);
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    let since = cluster.now;
    cluster.send_admin(&handoff(to, false));
    cluster.run_until("the permit", |w| !w.permits(since).is_empty());
    cluster.nodes.values_mut().for_each(|node| node.campaigns = true);
    cluster.disconnect(old, true);
    cluster.exit_notice(old, SECRET);
    cluster.run_until("another leader", |w| w.directory().leader_of(group()).is_some_and(|(node, _)| node != old));
    cluster.run(Duration::from_secs(15));
    let records: Vec<_> = cluster.directory().failovers().iter().map(|f| (f.old_leader_node, f.withdrawn)).collect();
    assert_eq!(records, [(old.get(), false)]);
}

/// The supervisor crashed with the host, so there is no exit notice.
#[test]
fn a_host_crash_counts_as_a_fault_despite_a_quick_restart() {
    let mut cluster = TestCluster::serving(1);
    let (_, to, _) = leader_and_followers(&cluster);
    let reports = cluster.nodes[&NodeId(to)].reports.clone();
    cluster.disconnect(NodeId(to), true);
    let again = cluster.nodes.get_mut(&NodeId(to)).expect("there");
    (again.hello, again.reports) = (super::harness::hello(to, 2), reports);
    cluster.connect(NodeId(to));
    cluster.run(Duration::from_secs(1));
    let ticket = cluster.send_admin(&handoff(to, false));
    let faulty = refused(&cluster, ticket);
    assert!(faulty.message.contains("had a fault"), "{faulty}");
    cluster.run(Duration::from_secs(30));
    cluster.send_admin(&handoff(to, false));
    cluster.run_until("it leads", |w| led_by(w, group()) == NodeId(to));
}
