//! H1, H2 on the observer leader: checks, drains, pins, and handoffs that do not come to their end.

use std::time::Duration;

use quorate_proto::control::*;
use quorate_proto::ids::*;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Reason;

use super::harness::{World, SECRET};
use super::{group, led_by, MS};
use crate::observer::event::AdminRequest;

fn handoff(to: u64, pin: bool) -> AdminRequest {
    AdminRequest::Handoff { topic: "default/t".to_owned(), partition: PartitionNo(0), to: format!("n{to}"), pin }
}

fn drain(node: u64, draining: bool) -> AdminRequest {
    AdminRequest::Drain { node: format!("n{node}"), draining }
}

fn refused(world: &World, ticket: Ticket) -> Refusal {
    world.admin[&ticket].clone().expect_err("refused")
}

/// The leader of the first partition, and two other nodes.
fn cast(world: &World) -> (NodeId, u64, u64) {
    let leader = led_by(world, group());
    let mut others = (1..=3).filter(|n| NodeId(*n) != leader);
    (leader, others.next().expect("a follower"), others.next().expect("a follower"))
}

#[test]
fn a_leader_moves_where_it_is_told_and_stays_there() {
    let mut world = World::serving(1);
    let (old, to, _) = cast(&world);
    let since = world.now;
    let ticket = world.ask_admin(&handoff(to, true));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_ok(), "{:?}", world.admin[&ticket]);
    assert_eq!(led_by(&world, group()), NodeId(to));
    let permits = world.permits(since);
    let planned = permits[0].2.planned.expect("a planned permit");
    assert!(permits.iter().all(|(_, _, p)| p.epoch == permits[0].2.epoch), "one permit, to every replica's node");
    assert_eq!(permits.len(), 3);
    assert_eq!(world.directory().partition(group()).expect("there").replica_on(old), Some(planned.from));
    assert!(planned.lease_from <= since);
    world.until("the pin", |w| w.directory().partition(group()).is_some_and(|p| p.pin == Some(NodeId(to))));
    world.step();
    let since = world.now;
    world.run(Duration::from_secs(10));
    assert_eq!(world.permits(since), vec![]);
    world.until("a record", |w| w.directory().failovers().iter().any(|f| f.cause == "handoff"));
}

#[test]
fn a_leader_is_pinned_where_it_is_without_a_handoff() {
    let mut world = World::serving(1);
    let (leader, ..) = cast(&world);
    let since = world.now;
    let ticket = world.ask_admin(&handoff(leader.get(), true));
    world.until("the pin", |w| w.directory().partition(group()).is_some_and(|p| p.pin == Some(leader)));
    assert!(world.admin[&ticket].is_ok(), "{:?}", world.admin[&ticket]);
    assert_eq!((world.permits(since), led_by(&world, group())), (vec![], leader));
    let again = world.ask_admin(&handoff(leader.get(), true));
    assert_eq!(refused(&world, again).reason, Reason::InvalidArgument, "nothing is left to do");
}

/// Nor does a pin bring the leader there: it would be sent away again at once.
#[test]
fn a_replica_that_is_about_to_go_is_no_target() {
    let mut world = World::serving(1);
    let (_, to, _) = cast(&world);
    world.connect(NodeId(4));
    world.until("a fourth node", |w| w.directory().nodes().len() == 4);
    let (topic, partition, from) = ("default/t".to_owned(), PartitionNo(0), format!("n{to}"));
    let ticket = world.ask_admin(&AdminRequest::Replace { topic, partition, from, to: "n4".to_owned() });
    world.until("it begins", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_ok(), "{:?}", world.admin[&ticket]);
    let ticket = world.ask_admin(&handoff(to, false));
    let refusal = refused(&world, ticket);
    assert_eq!(refusal.reason, Reason::RefusedUnsafe);
    assert!(refusal.what.contains("about to take the place"), "{refusal}");
}

#[test]
fn a_target_that_cannot_take_it_is_refused_with_the_reason() {
    let mut world = World::serving(1);
    let (leader, to, third) = cast(&world);
    let ticket = world.ask_admin(&handoff(leader.get(), false));
    assert_eq!(refused(&world, ticket).reason, Reason::InvalidArgument);
    let ticket = world.ask_admin(&handoff(9, false));
    assert!(refused(&world, ticket).what.contains("there are n1, n2, n3"));

    let report = |world: &mut World, node: NodeId, change: fn(&mut ReplicaReport)| {
        change(world.nodes.get_mut(&node).expect("there").reports.get_mut(&group()).expect("hosted"));
        world.beat(node);
        world.drain();
    };
    report(&mut world, leader, |r| r.matched.iter_mut().for_each(|m| m.1 = LogIndex(1)));
    report(&mut world, leader, |r| r.last_index = LogIndex(1_000));
    let ticket = world.ask_admin(&handoff(to, false));
    let lagging = refused(&world, ticket);
    assert_eq!(lagging.reason, Reason::Lagging);
    assert!(lagging.what.contains("999 entries behind"), "{lagging}");
    report(&mut world, leader, |r| r.matched.iter_mut().for_each(|m| m.1 = LogIndex(1_000)));

    world.nodes.get_mut(&NodeId(to)).expect("there").disk_ok = false;
    world.beat(NodeId(to));
    world.drain();
    let ticket = world.ask_admin(&handoff(to, false));
    let sick = refused(&world, ticket);
    assert!(sick.reason == Reason::RefusedUnsafe && sick.what.contains("disk"), "{sick}");
    world.nodes.get_mut(&NodeId(to)).expect("there").disk_ok = true;
    world.beat(NodeId(to));
    world.drain();
    let ticket = world.ask_admin(&handoff(to, false));
    let faulty = refused(&world, ticket);
    assert!(faulty.reason == Reason::RefusedUnsafe && faulty.what.contains("had a fault"), "{faulty}");

    let ticket = world.ask_admin(&drain(third, true));
    world.until("the drain", |w| w.admin.contains_key(&ticket));
    let ticket = world.ask_admin(&handoff(third, false));
    let draining = refused(&world, ticket);
    assert!(draining.reason == Reason::RefusedUnsafe && draining.what.contains("drained"), "{draining}");
    assert_eq!(led_by(&world, group()), leader, "nothing moved");
}

#[test]
fn a_leader_that_goes_on_is_left_in_office() {
    let mut world = World::serving(1);
    let (leader, to, _) = cast(&world);
    world.nodes.get_mut(&NodeId(to)).expect("there").obedient = false;
    let since = world.now;
    let ticket = world.ask_admin(&handoff(to, true));
    world.run(MS(1_000));
    assert!(!world.admin.contains_key(&ticket), "its own deadline runs");
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    let refusal = refused(&world, ticket);
    assert!(refusal.reason == Reason::Lagging && refusal.what.contains("goes on"), "{refusal}");
    world.run(Duration::from_secs(5));
    assert_eq!(led_by(&world, group()), leader);
    let epochs: std::collections::BTreeSet<_> = world.permits(since).iter().map(|(_, _, p)| p.epoch).collect();
    assert_eq!(epochs.len(), 1, "and no other permit follows");
    assert_eq!(world.directory().partition(group()).expect("there").pin, None);
}

#[test]
fn a_target_that_dies_after_the_release_is_replaced_at_once() {
    let mut world = World::serving(1);
    let (leader, to, third) = cast(&world);
    world.nodes.get_mut(&NodeId(to)).expect("there").obedient = false;
    let (replica, term) = {
        let lease = world.directory().partition(group()).expect("there").lease.expect("led");
        (lease.replica, lease.term)
    };
    let ticket = world.ask_admin(&handoff(to, false));
    world.run(MS(20));
    let release = SessionUp::Release { group: group(), replica, term, for_fence: false, stood: Duration::ZERO };
    world.up(leader, release);
    world.run(MS(20));
    let since = world.now;
    assert!(world.permits(since).is_empty(), "the target still has its chance");
    world.silence(NodeId(to), true);
    world.exit_notice(NodeId(to), SECRET);
    world.until("another permit", |w| !w.permits(since).is_empty());
    assert!(world.now.since(since) < MS(200), "{:?}", world.now.since(since));
    let permit = world.permits(since).remove(0).2;
    assert!(permit.planned.is_none());
    let partition = world.directory().partition(group()).expect("there").clone();
    let candidate = partition.node_of(permit.candidate).expect("a member");
    assert!(candidate == leader || candidate == NodeId(third));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert_eq!(refused(&world, ticket).reason, Reason::Handoff);
}

#[test]
fn a_drained_node_loses_every_leader_and_gets_none_until_it_is_undrained() {
    let mut world = World::serving(9);
    let victim = NodeId(2);
    let led = |world: &World| (2..11).map(GroupId).filter(|g| led_by(world, *g) == victim).count();
    assert_eq!(led(&world), 3);
    let ticket = world.ask_admin(&drain(2, true));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    world.until("no leader left", |w| led(w) == 0);
    assert!(world.all_led());
    world.silence(NodeId(1), true);
    world.exit_notice(NodeId(1), SECRET);
    world.until("all led again", |w| w.all_led());
    assert_eq!(led(&world), 0, "while another node can");
    world.connect(NodeId(1));
    let ticket = world.ask_admin(&drain(2, false));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(!world.directory().node(victim).expect("there").draining);
}

#[test]
fn a_pinned_leader_returns_after_a_failover_once_its_node_was_well_for_a_while() {
    let mut world = World::serving(1);
    let (_, to, _) = cast(&world);
    let ticket = world.ask_admin(&handoff(to, true));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    world.silence(NodeId(to), true);
    world.exit_notice(NodeId(to), SECRET);
    world.until("another leader", |w| w.all_led() && led_by(w, group()) != NodeId(to));
    let node = world.nodes.get_mut(&NodeId(to)).expect("there");
    node.hello.incarnation = node.hello.incarnation.next();
    let back = world.now;
    world.connect(NodeId(to));
    world.run(Duration::from_secs(20));
    assert_ne!(led_by(&world, group()), NodeId(to), "not within 30 s of its fault");
    for _ in 0..2 {
        if led_by(&world, group()) != NodeId(to) {
            world.run(Duration::from_secs(10));
        }
    }
    assert_eq!(led_by(&world, group()), NodeId(to), "after {:?}", world.now.since(back));
}

#[test]
fn a_handoff_without_a_pin_lifts_an_older_one_and_a_late_copy_of_it_moves_nothing() {
    let mut world = World::serving(1);
    let (old, to, _) = cast(&world);
    let ticket = world.ask_admin(&handoff(to, true));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    world.run(MS(600));
    let back = AdminRequest::Once { operation: OperationId(77), request: Box::new(handoff(old.get(), false)) };
    let ticket = world.ask_admin(&back);
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_ok(), "{:?}", world.admin[&ticket]);
    world.run(Duration::from_secs(10));
    assert_eq!(led_by(&world, group()), old, "it does not go back");
    assert_eq!(world.directory().partition(group()).expect("there").pin, None);

    let ticket = world.ask_admin(&handoff(to, false));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    world.run(MS(600));
    let since = world.now;
    let ticket = world.ask_admin(&back);
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    world.run(Duration::from_secs(2));
    assert_eq!((led_by(&world, group()), world.permits(since)), (NodeId(to), vec![]));
}

/// H1: what looked dead for a while is no target, whether its connection broke with it or not.
#[test]
fn a_node_that_was_silent_for_as_long_as_a_dead_one_is_no_target_for_half_a_minute() {
    let mut world = World::serving(1);
    let (_, to, _) = cast(&world);
    world.silence(NodeId(to), true);
    world.run(MS(2_000));
    world.connect(NodeId(to));
    world.run(MS(1_000));
    let ticket = world.ask_admin(&handoff(to, false));
    let faulty = refused(&world, ticket);
    assert!(faulty.reason == Reason::RefusedUnsafe && faulty.what.contains("had a fault"), "{faulty}");
    world.run(Duration::from_secs(31));
    let ticket = world.ask_admin(&handoff(to, false));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_ok(), "{:?}", world.admin[&ticket]);
}

#[test]
fn a_handoff_that_was_called_off_is_on_record_and_moved_nobody() {
    let mut world = World::serving(1);
    let (old, to, _) = cast(&world);
    world.nodes.values_mut().for_each(|node| node.obedient = false);
    let ticket = world.ask_admin(&handoff(to, false));
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_err());
    world.until("a record", |w| !w.directory().failovers().is_empty());
    let record = world.directory().failovers()[0].clone();
    assert_eq!((record.cause.as_str(), record.withdrawn, record.new_leader_node), ("handoff", true, old.get()));
}

#[test]
fn a_leader_that_dies_in_the_middle_of_its_handoff_leaves_one_failover_on_record() {
    let mut world = World::serving(1);
    let (old, to, _) = cast(&world);
    world.nodes.values_mut().for_each(|node| node.obedient = false);
    let since = world.now;
    world.ask_admin(&handoff(to, false));
    world.until("the permit", |w| !w.permits(since).is_empty());
    world.nodes.values_mut().for_each(|node| node.obedient = true);
    world.silence(old, true);
    world.exit_notice(old, SECRET);
    world.until("another leader", |w| w.directory().leader_of(group()).is_some_and(|(node, _)| node != old));
    world.run(Duration::from_secs(15));
    let records: Vec<_> = world.directory().failovers().iter().map(|f| (f.old_leader_node, f.withdrawn)).collect();
    assert_eq!(records, [(old.get(), false)]);
}

/// Case 14. No supervisor is left to tell of it.
#[test]
fn a_host_that_crashed_and_is_back_at_once_had_a_fault() {
    let mut world = World::serving(1);
    let (_, to, _) = cast(&world);
    let reports = world.nodes[&NodeId(to)].reports.clone();
    world.silence(NodeId(to), true);
    let again = world.nodes.get_mut(&NodeId(to)).expect("there");
    (again.hello, again.reports) = (super::harness::hello(to, 2), reports);
    world.connect(NodeId(to));
    world.run(Duration::from_secs(1));
    let ticket = world.ask_admin(&handoff(to, false));
    let faulty = refused(&world, ticket);
    assert!(faulty.what.contains("had a fault"), "{faulty}");
    world.run(Duration::from_secs(30));
    world.ask_admin(&handoff(to, false));
    world.until("it leads", |w| led_by(w, group()) == NodeId(to));
}
