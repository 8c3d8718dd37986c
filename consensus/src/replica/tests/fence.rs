//! The right to serve: C1, C2, F1–F3, L2, L6, B3.

use quorate_proto::control::{LeadershipEnd, Role};
use quorate_proto::ids::{Incarnation, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use super::harness::{cluster_with_leader, ms, Cluster};
use crate::effect::{Note, ReplicaEffect};
use crate::replica::{Mode, ObserverLoss};
use crate::rule::Rule;

/// A heartbeat is delayed by 1 s. Its response is the leader's only contact.
fn late_heartbeat() -> Cluster {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.intercept = Some(MessageType::MsgHeartbeat);
    cluster.run(210);
    let late: Vec<_> = cluster.intercepted.drain(..).filter(|e| e.to.0 == 2).collect();
    cluster.run(1000);
    cluster.intercepted.clear();
    for envelope in late {
        cluster.deliver_one(envelope);
    }
    cluster.deliver();
    cluster.run(300);
    cluster
}

#[test]
fn contact_is_the_send_time_and_not_the_response_time() {
    let cluster = late_heartbeat();
    assert!(cluster.serving().is_empty());
    let _disabled = Rule::ContactStamp.disable();
    let cluster = late_heartbeat();
    assert_eq!(cluster.serving(), [1], "the mutant must break this");
}

#[test]
fn contact_restored_within_r_reopens_the_fence_without_an_election() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let term = cluster.replica(1).term();
    cluster.isolate(1);
    cluster.run_until("fenced", 1500, |c| c.serving().is_empty());
    assert!(cluster.replica(1).report(cluster.now).fence_lost);
    cluster.run(100);
    cluster.cut_links.clear();
    cluster.run_until("serves again", 400, |c| c.serving() == [1]);
    assert_eq!(cluster.replica(1).term(), term);
}

#[test]
fn a_leader_without_contact_steps_down_and_is_replaced_at_once() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let term = cluster.replica(1).term();
    cluster.take_effects(1);
    cluster.cut_links.extend([(2, 1), (3, 1)]);
    let took = cluster.run_until("steps down", 2500, |c| c.replica(1).role() != Role::Leader);
    // F + R after the last echoed stamp, which is at most one heartbeat interval old.
    assert!(took >= ms(1280) && took <= ms(1520), "{took:?}");
    let effects = cluster.take_effects(1);
    assert!(effects.iter().any(|e| matches!(e, ReplicaEffect::Released { term: t, for_fence: true } if *t == term)));
    assert!(effects.iter().any(|e| matches!(e, ReplicaEffect::Note(Note::SteppedDown("contact")))));
    assert!(cluster.replica(1).report(cluster.now).resigned_for_fence);
    // The followers acknowledged the leader until now, but vote because they received its release.
    cluster.permit(2, 2, &[], false);
    assert_eq!(cluster.leader(), Some(2));
    cluster.run(50);
    assert_eq!(cluster.serving(), [2]);
}

#[test]
fn a_leader_that_cannot_receive_blocks_elections_unless_it_steps_down() {
    let _disabled = Rule::StepDown.disable();
    let mut cluster = cluster_with_leader();
    cluster.cut_links.extend([(2, 1), (3, 1)]);
    cluster.run(3000);
    cluster.permit(2, 2, &[], false);
    cluster.run(3000);
    assert_eq!(cluster.leader(), Some(1));
    assert!(cluster.serving().is_empty());
}

#[test]
fn a_leader_without_renewals_stops_serving_and_then_steps_down() {
    let mut cluster = cluster_with_leader();
    cluster.grant_leases = false;
    let took = cluster.run_until("lease ends", 9000, |c| c.serving().is_empty());
    assert!(took > ms(7500) && took <= ms(7800), "{took:?}");
    assert_eq!(cluster.replica(1).role(), Role::Leader);
    let took = cluster.run_until("steps down", 1500, |c| c.replica(1).role() == Role::Follower);
    assert!(took >= ms(900) && took <= ms(1100), "{took:?}");
    assert!(!cluster.replica(1).report(cluster.now).resigned_for_fence);
}

#[test]
fn read_index_mode_serves_without_observers_after_the_first_lease() {
    let mut cluster = Cluster::new(Mode::Governed, 3);
    cluster.observer_loss = ObserverLoss::ReadIndex;
    for id in 1..=3 {
        cluster.crash(id);
        cluster.start(id).unwrap();
    }
    cluster.permit(1, 1, &[], true);
    cluster.run(100);
    assert_eq!(cluster.serving(), [1]);
    cluster.grant_leases = false;
    cluster.run(20_000);
    assert_eq!(cluster.serving(), [1]);
    cluster.crash(1);
    cluster.permit(2, 2, &[LeadershipEnd::Dead { replica: ReplicaId(1), incarnation: Incarnation(2) }], true);
    cluster.run(900);
    assert_eq!((cluster.leader(), cluster.serving().len()), (Some(2), 0));
    cluster.run(200);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn a_lease_refused_as_superseded_ends_the_leadership_at_once() {
    let mut cluster = cluster_with_leader();
    let term = cluster.replica(1).term();
    cluster.with_replica(1, |r, now, out| r.on_lease_superseded(now, Term(term.0 - 1), out));
    assert_eq!(cluster.serving(), [1], "about another term");
    cluster.with_replica(1, |r, now, out| r.on_lease_superseded(now, term, out));
    assert_eq!((cluster.leader(), cluster.serving().len()), (None, 0));
}

#[test]
fn the_published_deadline_stays_within_the_fence_and_is_zeroed_first() {
    let mut cluster = cluster_with_leader();
    for _ in 0..300 {
        cluster.run(10);
        let published = cluster.replica(1).serve_until();
        assert!(published > cluster.now, "it serves without a break");
        assert!(published <= cluster.now + ms(1200));
    }
    cluster.take_effects(1);
    cluster.with_replica(1, |r, now, out| r.release(now, "test", out));
    let effects = cluster.take_effects(1);
    assert!(matches!(effects[0], ReplicaEffect::ServeUntil(BootTime::ZERO)));
    let changed = effects.iter().position(|e| matches!(e, ReplicaEffect::RoleChanged { .. }));
    assert!(changed.is_some_and(|at| at > 0));
}

#[test]
fn a_suspended_leader_serves_only_after_it_is_resumed() {
    let mut cluster = cluster_with_leader();
    cluster.with_replica(1, |r, now, out| r.suspend_serving(now, true, out));
    cluster.run(100);
    assert!(cluster.serving().is_empty());
    assert_eq!(cluster.replica(1).serve_until(), BootTime::ZERO);
    cluster.with_replica(1, |r, now, out| r.suspend_serving(now, false, out));
    assert_eq!(cluster.serving(), [1]);
}

#[test]
fn a_poisoned_wal_releases_and_persists_nothing_more() {
    let mut cluster = cluster_with_leader();
    cluster.take_effects(1);
    cluster.with_replica(1, |r, now, out| r.on_wal_failed(now, out));
    let effects = cluster.take_effects(1);
    assert!(effects.iter().any(|e| matches!(e, ReplicaEffect::Released { .. })));
    cluster.deliver();
    cluster.run(2000);
    let effects = cluster.take_effects(1);
    assert!(effects.is_empty(), "{effects:?}");
    cluster.permit(2, 2, &[], false);
    assert_eq!(cluster.leader(), Some(2), "the release reached the others");
}

#[test]
fn a_deposed_leaders_term_is_released_too() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let term = cluster.replica(1).term();
    cluster.isolate(1);
    cluster.with_replica(2, |r, _, _| assert_eq!(r.role(), Role::Follower));
    let dead = LeadershipEnd::Released { replica: ReplicaId(1), term };
    cluster.permit(2, 2, &[dead], false);
    assert_eq!(cluster.replica(2).role(), Role::Leader);
    cluster.take_effects(1);
    cluster.cut_links.clear();
    cluster.run(300);
    let effects = cluster.take_effects(1);
    assert!(effects.iter().any(|e| matches!(e, ReplicaEffect::Released { term: t, for_fence: false } if *t == term)));
    assert_eq!(cluster.replica(1).leader(), Some(ReplicaId(2)));
}

#[test]
fn leader_silence_and_a_broken_connection_are_reported_at_once() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.take_effects(2);
    cluster.with_replica(2, |r, now, out| r.on_peer_disconnected(now, ReplicaId(1), out));
    let reports = |effects: &[ReplicaEffect]| effects.iter().filter(|e| matches!(e, ReplicaEffect::ReportNow)).count();
    assert_eq!(reports(&cluster.take_effects(2)), 1);
    cluster.crash(1);
    cluster.run_until("silence", 1500, |c| c.replica(2).report(c.now).leader_silent);
    assert_eq!(reports(&cluster.take_effects(2)), 1);
    assert!(!cluster.replica(2).report(cluster.now).hears_quorum);
}
