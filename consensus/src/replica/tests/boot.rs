//! The boot wait (protocol V1c): a restarted process does not remember which leaders it acknowledged.

use quorate_proto::control::Role;
use quorate_proto::ids::{PermitEpoch, ReplicaId};
use raft::eraftpb::MessageType;

use super::election::{dead, released, vote_request};
use super::harness::{cluster_with_leader, Cluster};
use crate::effect::ReplicaEffect;
use crate::rule::Rule;

/// Replica 1 leads with only replica 2 in contact, and replica 2 has just restarted.
fn restarted() -> Cluster {
    let mut cluster = cluster_with_leader();
    cluster.cut_link(1, 3);
    cluster.run(2000);
    assert_eq!(cluster.serving(), [1]);
    cluster.crash(2);
    cluster.run(20);
    cluster.start(2).unwrap();
    cluster
}

/// Replica 3 asks the restarted replica for its vote.
fn restarted_voter(clear: bool) -> Cluster {
    let mut cluster = restarted();
    cluster.cut_link(1, 2);
    cluster.permit(2, 3, &[], clear);
    cluster.run(200);
    cluster
}

#[test]
fn a_restarted_voter_vetoes_during_the_boot_wait() {
    let mut cluster = restarted_voter(false);
    assert_eq!(cluster.serving(), [1]);
    assert!(cluster.vetoes(2).contains(&"boot"));
    cluster.run_until("the boot wait ends", 2000, |c| c.serving() == [3]);

    let _disabled = Rule::BootWait.disable();
    let cluster = restarted_voter(false);
    assert_eq!(cluster.serving(), [1, 3], "the mutant must break this");
}

#[test]
fn a_clear_permit_skips_the_boot_wait() {
    let mut cluster = cluster_with_leader();
    for id in 1..=3 {
        cluster.crash(id);
    }
    for id in 1..=3 {
        cluster.start(id).unwrap();
    }
    cluster.permit(2, 2, &[dead(1)], true);
    assert_eq!(cluster.leader(), Some(2));
}

/// The restarted replica gets the next permit. The old leadership is not known to have ended.
fn restarted_candidate(reaches_leader: bool) -> Cluster {
    let mut cluster = restarted();
    if !reaches_leader {
        cluster.cut_link(1, 2);
    }
    cluster.open_permit(2, 2, &[], &[1]);
    cluster.run(200);
    cluster
}

#[test]
fn a_restarted_candidate_waits_for_an_unreachable_earlier_holder() {
    let mut cluster = restarted_candidate(false);
    assert_eq!(cluster.serving(), [1], "replica 3 stood down, but is not the earlier holder");
    assert!(cluster.vetoes(2).contains(&"boot"));
    cluster.run_until("the boot wait ends", 2000, |c| c.serving() == [2]);
    let _disabled = Rule::BootWait.disable();
    assert_eq!(restarted_candidate(false).serving(), [1, 2], "the mutant must break this");
}

#[test]
fn a_leader_in_contact_does_not_stand_down() {
    assert_eq!(restarted_candidate(true).serving(), [1]);
}

#[test]
fn a_restarted_candidate_leads_at_once_if_earlier_holders_stood_down() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.crash(3);
    cluster.start(3).unwrap();
    cluster.run(20);
    cluster.crash(1);
    cluster.open_permit(2, 3, &[dead(1)], &[2]);
    assert_eq!(cluster.leader(), Some(3));

    // Both earlier holders must answer, in any order.
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let over = released(1, cluster.replica(1).term());
    cluster.with_replica(1, |r, now, out| r.release(now, "test", out));
    cluster.deliver();
    cluster.crash(3);
    cluster.start(3).unwrap();
    cluster.open_permit(2, 3, &[over], &[1, 2]);
    cluster.run(10);
    assert_eq!(cluster.leader(), Some(3));
}

/// The `stood_down` field of replica 2's response to a pre-vote under a newer permit.
fn answer(cluster: &mut Cluster) -> PermitEpoch {
    let mut request = vote_request(cluster, 3, 3, MessageType::MsgRequestPreVote);
    request.permit = Some(Box::new(cluster.make_permit(3, 3, &[dead(1)], true)));
    (request.to, request.message.to, request.message.term) = (ReplicaId(2), 2, cluster.replica(2).term().0 + 1);
    cluster.take_effects(2);
    cluster.deliver_one(request);
    let sent = cluster.take_effects(2).into_iter().find_map(|effect| match effect {
        ReplicaEffect::Send { envelope, .. } => Some(envelope),
        _ => None,
    });
    sent.expect("it answers").stood_down
}

#[test]
fn a_candidate_with_vote_requests_in_flight_does_not_stand_down() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.crash(1);
    assert_eq!(answer(&mut cluster), PermitEpoch(3), "a follower stands down");

    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.crash(1);
    cluster.intercept = Some(MessageType::MsgRequestVote);
    cluster.permit(2, 2, &[dead(1)], true);
    assert_eq!(cluster.replica(2).role(), Role::Candidate);
    assert_eq!(answer(&mut cluster), PermitEpoch::ZERO);
}
