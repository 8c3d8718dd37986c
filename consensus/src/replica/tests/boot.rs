//! V1c: a process that has just started does not remember whom it acknowledged.

use quorate_proto::control::Role;
use quorate_proto::ids::{PermitEpoch, ReplicaId};
use raft::eraftpb::MessageType;

use super::election::{dead, released, vote_request};
use super::harness::{cluster_with_leader, Cluster};
use crate::effect::ReplicaEffect;
use crate::policy::{Policy, Production};

/// Replica 1 leads with 2 alone, and 2 has just started again: it does not remember whom it acknowledged.
fn restarted<P: Policy>() -> Cluster<P> {
    let mut cluster = cluster_with_leader::<P>();
    cluster.cut_link(1, 3);
    cluster.run(2000);
    assert_eq!(cluster.serving(), [1]);
    cluster.crash(2);
    cluster.run(20);
    cluster.start(2).unwrap();
    cluster
}

/// Replica 3 asks it for its vote.
fn restarted_voter<P: Policy>(clear: bool) -> Cluster<P> {
    let mut cluster = restarted::<P>();
    cluster.cut_link(1, 2);
    cluster.permit(2, 3, &[], clear);
    cluster.run(200);
    cluster
}

#[derive(Clone, Copy, Debug, Default)]
struct NoBootWait;
impl Policy for NoBootWait {
    fn enforces(rule: crate::policy::Rule) -> bool {
        rule != crate::policy::Rule::BootWait
    }
}

#[test]
fn a_restarted_voters_empty_memory_proves_nothing() {
    let mut cluster = restarted_voter::<Production>(false);
    assert_eq!(cluster.serving(), [1]);
    assert!(cluster.vetoes(2).contains(&"boot"));
    cluster.run_until("the boot wait ends", 2000, |c| c.serving() == [3]);

    let cluster = restarted_voter::<NoBootWait>(false);
    assert_eq!(cluster.serving(), [1, 3], "the rule is what prevents this");
}

#[test]
fn a_clear_permit_makes_the_boot_wait_needless() {
    let mut cluster = cluster_with_leader::<Production>();
    for id in 1..=3 {
        cluster.crash(id);
    }
    for id in 1..=3 {
        cluster.start(id).unwrap();
    }
    cluster.permit(2, 2, &[dead(1)], true);
    assert_eq!(cluster.leader(), Some(2));
}

/// It gets the next permit itself. The leader's own is not known to be over.
fn restarted_candidate<P: Policy>(reaches_leader: bool) -> Cluster<P> {
    let mut cluster = restarted::<P>();
    if !reaches_leader {
        cluster.cut_link(1, 2);
    }
    cluster.open_permit(2, 2, &[], &[1]);
    cluster.run(200);
    cluster
}

#[test]
fn a_restarted_candidate_waits_for_an_earlier_holder_that_does_not_answer() {
    let mut cluster = restarted_candidate::<Production>(false);
    assert_eq!(cluster.serving(), [1], "3 stood down, but it was not the one in question");
    assert!(cluster.vetoes(2).contains(&"boot"));
    cluster.run_until("the boot wait ends", 2000, |c| c.serving() == [2]);
    assert_eq!(restarted_candidate::<NoBootWait>(false).serving(), [1, 2], "the rule is what prevents this");
}

#[test]
fn a_leader_in_contact_does_not_stand_down() {
    assert_eq!(restarted_candidate::<Production>(true).serving(), [1]);
}

#[test]
fn a_restarted_candidate_leads_at_once_if_the_earlier_holders_stood_down() {
    let mut cluster = cluster_with_leader::<Production>();
    cluster.run(500);
    cluster.crash(3);
    cluster.start(3).unwrap();
    cluster.run(20);
    cluster.crash(1);
    cluster.open_permit(2, 3, &[dead(1)], &[2]);
    assert_eq!(cluster.leader(), Some(3));

    // Both others must have answered, whoever is first.
    let mut cluster = cluster_with_leader::<Production>();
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

/// What replica 2 says to the pre-vote request of a newer permit's holder.
fn answer(cluster: &mut Cluster<Production>) -> PermitEpoch {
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
fn a_candidate_whose_vote_requests_are_out_does_not_stand_down() {
    let mut cluster = cluster_with_leader::<Production>();
    cluster.run(500);
    cluster.crash(1);
    assert_eq!(answer(&mut cluster), PermitEpoch(3), "it only follows");

    let mut cluster = cluster_with_leader::<Production>();
    cluster.run(500);
    cluster.crash(1);
    cluster.intercept = Some(MessageType::MsgRequestVote);
    cluster.permit(2, 2, &[dead(1)], true);
    assert_eq!(cluster.replica(2).role(), Role::Candidate);
    assert_eq!(answer(&mut cluster), PermitEpoch::ZERO);
}
