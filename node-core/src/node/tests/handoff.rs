//! Planned handoffs of a leadership (protocol H1, H2).

use quorate_proto::control::{Role, SessionUp};
use quorate_proto::ids::{NodeId, Term, Ticket};
use quorate_proto::refusal::Reason;

use super::harness::{batch, Cluster, GROUP};
use crate::node::NodeEvent;

fn isolate(cluster: &mut Cluster, id: u64) {
    for other in (1..=3).filter(|other| *other != id) {
        cluster.blocked_links.extend([(id, other), (other, id)]);
    }
}

#[test]
fn a_handoff_answers_in_flight_and_held_publishes_exactly_once() {
    let mut cluster = Cluster::with_leader();
    let first = cluster.publish(1, batch(0, 0, 2));
    cluster.settle();
    let in_flight = cluster.publish(1, batch(0, 2, 2));
    cluster.plan_handoff(1, 2);
    let held = cluster.publish(1, batch(0, 4, 3));
    assert!(cluster.answer(1, held).is_none(), "held, not refused");
    cluster.settle();
    cluster.advance(50);
    assert_eq!(cluster.report(2).role, Role::Leader);
    assert!(cluster.serving(2) && !cluster.serving(1));
    let (a, b, c) = (cluster.receipt(1, first), cluster.receipt(1, in_flight), cluster.receipt(1, held));
    assert_eq!((a.base_offset, b.base_offset, c.base_offset), (0, 2, 4));
    assert!(c.epoch > b.epoch, "the winner committed it");
    assert!(!c.duplicate_batch);
    cluster.advance(250);
    assert_eq!(cluster.offsets(1), cluster.offsets(2));
}

#[test]
fn the_new_leader_serves_under_the_lease_in_its_permit() {
    let mut cluster = Cluster::with_leader();
    cluster.verdict = None;
    cluster.lease_requests.clear();
    cluster.plan_handoff(1, 2);
    cluster.settle();
    assert!(cluster.serving(2), "serving does not wait for the observers");
    assert!(
        cluster.lease_requests.iter().any(|(id, _)| *id == 2),
        "it still requests a lease, so that the winner is logged"
    );
}

#[test]
fn a_publish_arriving_just_after_the_handoff_is_forwarded() {
    let mut cluster = Cluster::with_leader();
    cluster.plan_handoff(1, 2);
    cluster.settle();
    cluster.advance(50);
    assert!(cluster.serving(2));
    let slow = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    let receipt = cluster.receipt(1, slow);
    assert_eq!((receipt.base_offset, receipt.duplicate_batch), (0, false), "the client needs no retry");
}

#[test]
fn nothing_is_forwarded_to_a_winner_whose_connection_broke() {
    let mut cluster = Cluster::with_leader();
    cluster.plan_handoff(1, 2);
    cluster.settle();
    cluster.advance(50);
    cluster.event(1, NodeEvent::PeerLost(NodeId(2)));
    let late = cluster.publish(1, batch(0, 0, 1));
    assert!(!cluster.refusal(1, late).maybe_applied, "the client may retry elsewhere at once");
}

#[test]
fn a_publish_long_after_the_handoff_is_redirected_to_the_leader() {
    let mut cluster = Cluster::with_leader();
    cluster.plan_handoff(1, 2);
    cluster.settle();
    cluster.advance(550);
    let late = cluster.publish(1, batch(0, 0, 1));
    let refusal = cluster.refusal(1, late);
    assert_eq!((refusal.reason, refusal.leader), (Reason::NotLeader, Some(NodeId(2))));
    let released = refusal.released_ago.expect("the refusal dates the release").as_millis();
    assert!((550..600).contains(&released), "{released} ms");
    let elsewhere = cluster.publish(3, batch(0, 0, 1));
    assert_eq!(cluster.refusal(3, elsewhere).released_ago, None, "it never led");
    let there = cluster.publish(2, batch(0, 0, 1));
    cluster.settle();
    assert_eq!(cluster.receipt(2, there).base_offset, 0);
}

#[test]
fn the_leader_resumes_with_held_publishes_if_the_target_lags() {
    let mut cluster = Cluster::with_leader();
    isolate(&mut cluster, 2);
    let before = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    cluster.receipt(1, before);
    let term = cluster.report(1).term;
    cluster.plan_handoff(1, 2);
    let held = cluster.publish(1, batch(0, 1, 1));
    cluster.settle();
    assert!(cluster.answer(1, held).is_none());
    cluster.advance(1_100);
    assert_eq!(cluster.receipt(1, held).base_offset, 1);
    assert_eq!((cluster.report(1).role, cluster.report(1).term), (Role::Leader, term));
}

/// Node 1 leads in the returned term. Node 2 is isolated and lacks the newest entry.
fn with_lagging_target() -> (Cluster, Term) {
    let mut cluster = Cluster::with_leader();
    isolate(&mut cluster, 2);
    cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    let term = cluster.report(1).term;
    (cluster, term)
}

/// The held publish is committed without waiting for the deadline, and the leader has not changed.
fn assert_leader_resumed(cluster: &Cluster, publish: Ticket, term: Term) {
    assert_eq!(cluster.receipt(1, publish).base_offset, 1);
    assert_eq!((cluster.report(1).term, cluster.report(1).role), (term, Role::Leader));
}

#[test]
fn the_leader_resumes_if_the_target_dies_before_the_release() {
    let (mut cluster, term) = with_lagging_target();
    cluster.plan_handoff(1, 2);
    let held = cluster.publish(1, batch(0, 1, 1));
    cluster.event(1, NodeEvent::PeerLost(NodeId(3)));
    cluster.settle();
    assert!(cluster.answer(1, held).is_none(), "the target lags, and losing another peer does not end the handoff");
    cluster.event(1, NodeEvent::PeerLost(NodeId(2)));
    cluster.settle();
    assert_leader_resumed(&cluster, held, term);
}

#[test]
fn the_leader_resumes_if_the_target_died_before_the_permit_arrived() {
    let (mut cluster, term) = with_lagging_target();
    cluster.event(1, NodeEvent::PeerLost(NodeId(2)));
    cluster.plan_handoff(1, 2);
    let there = cluster.publish(1, batch(0, 1, 1));
    cluster.settle();
    assert_leader_resumed(&cluster, there, term);
}

#[test]
fn a_target_whose_connection_broke_and_came_back_takes_over() {
    let mut cluster = Cluster::with_leader();
    cluster.event(1, NodeEvent::PeerLost(NodeId(2)));
    cluster.advance(300);
    cluster.plan_handoff(1, 2);
    cluster.settle();
    assert_eq!((cluster.report(1).role, cluster.report(2).role), (Role::Follower, Role::Leader));
}

#[test]
fn held_publishes_are_refused_if_the_target_dies_after_the_release() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(200);
    isolate(&mut cluster, 2);
    cluster.plan_handoff(1, 2);
    cluster.settle();
    assert!(!cluster.serving(1), "released");
    assert!(cluster.nodes[&1]
        .sent_to_observers
        .iter()
        .any(|(_, up)| matches!(up, SessionUp::Release { group: GROUP, .. })));
    let held = cluster.publish(1, batch(0, 0, 1));
    cluster.advance(900);
    assert!(cluster.answer(1, held).is_none());
    cluster.advance(150);
    let refusal = cluster.refusal(1, held);
    assert_eq!(refusal.reason, Reason::Handoff);
    assert!(!refusal.maybe_applied, "it was never sent anywhere");
    cluster.elect(1);
    assert!(cluster.serving(1), "the old leader can be elected again");
    let again = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    assert_eq!(cluster.receipt(1, again).base_offset, 0);
}

#[test]
fn a_held_publish_commits_if_the_old_leader_is_reelected() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(200);
    isolate(&mut cluster, 2);
    cluster.plan_handoff(1, 2);
    cluster.settle();
    let held = cluster.publish(1, batch(0, 0, 1));
    cluster.elect(1);
    assert_eq!(cluster.receipt(1, held).base_offset, 0);
}

#[test]
fn a_publish_forwarded_late_is_committed_exactly_once() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(200);
    cluster.plan_handoff(1, 2);
    let held = cluster.publish(1, batch(0, 0, 1));
    cluster.blocked_links.insert((2, 1));
    // Node 1 learns of the winner only when the link is restored.
    cluster.settle();
    assert!(cluster.serving(2));
    cluster.blocked_links.clear();
    cluster.advance(250);
    assert_eq!(cluster.receipt(1, held).base_offset, 0, "forwarded late, but within the deadline");
    let repeat = cluster.publish(2, batch(0, 0, 1));
    assert!(cluster.receipt(2, repeat).duplicate_batch);
}

#[test]
fn a_planned_permit_elects_no_leader_without_the_release() {
    let mut cluster = Cluster::with_leader();
    isolate(&mut cluster, 1);
    cluster.plan_handoff(1, 2);
    // Wait longer than the silence window (F + D), but within the permit's validity.
    cluster.advance(2_500);
    assert!(cluster.report(1).role == Role::Follower, "the leader stepped down for lack of contact");
    assert_ne!(cluster.report(2).role, Role::Leader, "the target did not receive the release");
}
