//! Elections with permits and the vote gate (protocol P1, P2, V1–V4, M3).

use quorate_proto::control::{LeadershipEnd, Role};
use quorate_proto::ids::{Incarnation, PermitEpoch, RaftGroupId, ReplicaId, Term};
use raft::eraftpb::MessageType;

use super::harness::{cluster_with_leader, ms, Cluster};
use crate::effect::{Note, ReplicaEffect};
use crate::replica::Mode;
use crate::rule::Rule;

pub(super) fn released(replica: u64, term: Term) -> LeadershipEnd {
    LeadershipEnd::Released { replica: ReplicaId(replica), term }
}

pub(super) fn dead(replica: u64) -> LeadershipEnd {
    LeadershipEnd::Dead { replica: ReplicaId(replica), incarnation: Incarnation(1) }
}

#[test]
fn an_election_timeout_requests_a_permit_and_never_campaigns() {
    let mut cluster = Cluster::new(Mode::Governed, 3);
    cluster.run(40_000);
    for id in 1..=3 {
        assert_eq!(cluster.replica(id).role(), Role::Follower);
        assert_eq!(cluster.replica(id).term(), Term(1));
        assert!(cluster.replica(id).report(cluster.now).wants_permit);
        let asked = cluster.take_effects(id).iter().filter(|e| matches!(e, ReplicaEffect::RequestPermit)).count();
        assert!((2..=3).contains(&asked), "every 12 to 15 s: {asked}");
    }
}

#[test]
fn a_permit_holder_serves_after_its_no_op_and_its_lease() {
    let mut cluster = Cluster::new(Mode::Governed, 3);
    cluster.grant_leases = false;
    cluster.permit(1, 2, &[], true);
    assert_eq!(cluster.leader(), Some(2));
    assert_eq!(cluster.replica(2).won_epoch(), PermitEpoch(1));
    assert!(cluster.serving().is_empty(), "no lease yet");
    cluster.grant();
    assert_eq!(cluster.serving(), [2]);
    cluster.run(300);
    assert_eq!(cluster.replica(3).leader(), Some(ReplicaId(2)));
    assert_eq!(cluster.replica(3).won_epoch(), PermitEpoch(1));
}

#[test]
fn a_dead_leader_is_replaced_at_once_and_a_silent_one_later() {
    let mut cluster = cluster_with_leader();
    cluster.run(1000);
    cluster.crash(1);
    cluster.permit(2, 2, &[dead(1)], true);
    assert_eq!(cluster.leader(), Some(2));

    let mut cluster = cluster_with_leader();
    cluster.run(1000);
    cluster.crash(1);
    cluster.permit(2, 2, &[], false);
    assert_eq!(cluster.leader(), None);
    let took = cluster.run_until("the next leader", 3000, |c| c.leader() == Some(2));
    assert!(took > ms(1100) && took < ms(1400), "{took:?}");
    assert!(cluster.vetoes(2).contains(&"silence"));
}

#[test]
fn the_candidates_own_vote_passes_the_same_gate() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    // Replica 3 has not heard the leader and would vote. Replica 2 hears it, and so must not campaign.
    cluster.cut_link(1, 3);
    cluster.run(2000);
    cluster.take_effects(2);
    cluster.permit(2, 2, &[], false);
    cluster.run(1000);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.replica(2).role(), Role::Follower);
    assert!(cluster.vetoes(2).iter().all(|rule| *rule == "silence"));
    assert!(!cluster.vetoes(2).is_empty());
    assert_eq!(cluster.replica(3).term(), cluster.replica(1).term());
}

#[test]
fn a_voter_that_hears_the_leader_vetoes_without_a_term_change() {
    let mut cluster = cluster_with_leader();
    let term = cluster.replica(1).term();
    cluster.cut_link(1, 3);
    cluster.run(2000);
    cluster.permit(2, 3, &[], false);
    cluster.run(1000);
    assert_eq!(cluster.serving(), [1]);
    assert!((1..=3).all(|id| cluster.replica(id).term() == term));
    assert!(cluster.vetoes(2).contains(&"silence"));
    assert!(cluster.vetoes(1).is_empty(), "it is cut off from the candidate");
    cluster.cut_links.clear();
    cluster.run(200);
    assert_eq!(cluster.serving(), [1]);
}

#[test]
fn a_voter_with_a_longer_log_reports_the_losing_candidate() {
    let mut cluster = cluster_with_leader();
    cluster.cut_link(1, 2);
    cluster.propose(1, "only 3 has it");
    cluster.crash(1);
    cluster.take_effects(3);
    let dead = LeadershipEnd::Dead { replica: ReplicaId(1), incarnation: Incarnation(1) };
    cluster.permit(2, 2, &[dead], true);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.replica(3).report(cluster.now).refused_epoch, PermitEpoch(2));
    let announced =
        |effects: &[ReplicaEffect]| effects.iter().filter(|e| matches!(e, ReplicaEffect::ReportNow)).count();
    assert!(announced(&cluster.take_effects(3)) > 0);
    cluster.run(200);
    assert_eq!(announced(&cluster.take_effects(3)), 0, "reported once, however often the candidate asks");
    cluster.permit(3, 3, &[dead], true);
    cluster.run_until("the longer log leads", 100, |c| c.leader() == Some(3));
}

#[test]
fn a_leader_vetoes_with_contact_and_steps_down_to_vote_without() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let mut request = vote_request(&cluster, 3, 2, MessageType::MsgRequestPreVote);
    cluster.take_effects(1);
    cluster.deliver_one(request.clone());
    assert_eq!(cluster.vetoes(1), ["serving"]);
    let reject = cluster.wire.iter().find(|e| e.message.get_msg_type() == MessageType::MsgRequestPreVoteResponse);
    let reject = reject.expect("a vetoed pre-vote is answered");
    assert!(reject.message.reject && reject.veto_wait.is_some_and(|w| w <= ms(1200)));

    cluster.wire.clear();
    cluster.isolate(1);
    cluster.run(1300);
    assert_eq!(cluster.replica(1).role(), Role::Leader, "fenced, but within R");
    cluster.take_effects(1);
    cluster.cut_links.clear();
    request.stamp = Some(cluster.now);
    cluster.deliver_one(request);
    let effects = cluster.take_effects(1);
    let at = |f: &dyn Fn(&ReplicaEffect) -> bool| effects.iter().position(f).expect("it is there");
    let stopped = at(&|e| matches!(e, ReplicaEffect::ServeUntil(until) if until.0 == 0));
    let announced = at(&|e| matches!(e, ReplicaEffect::Released { for_fence: true, .. }));
    let voted = at(&|e| {
        matches!(e, ReplicaEffect::Send { envelope, .. }
            if envelope.message.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !envelope.message.reject)
    });
    assert!(stopped < announced && announced < voted);
}

pub(super) fn vote_request(cluster: &Cluster, from: u64, epoch: u64, kind: MessageType) -> crate::envelope::Envelope {
    let replica = cluster.replica(from);
    let mut message = raft::eraftpb::Message::default();
    message.set_msg_type(kind);
    message.from = from;
    message.to = 1;
    message.term = replica.term().0 + 1;
    message.index = replica.last_index().0;
    message.log_term = replica.term_at(replica.last_index()).unwrap().0;
    crate::envelope::Envelope {
        probe: None,
        stamp: Some(cluster.now),
        permit: Some(Box::new(cluster.make_permit(epoch, from, &[], false))),
        ..crate::envelope::Envelope::new(super::harness::GROUP, Incarnation(1), message)
    }
}

#[test]
fn a_permit_elects_at_most_one_leader() {
    fn resigned() -> Cluster {
        let mut cluster = Cluster::new(Mode::Governed, 3);
        cluster.permit(1, 1, &[], true);
        cluster.run(100);
        cluster.with_replica(1, |r, now, out| r.release(now, "test", out));
        cluster.deliver();
        cluster.run(1000);
        cluster
    }
    assert_eq!(resigned().leader(), None);
    let _disabled = Rule::PermitSingleUse.disable();
    assert_eq!(resigned().leader(), Some(1), "the mutant must break this");
}

#[test]
fn a_spent_epoch_is_vetoed_even_without_seeing_the_permit() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let mut request = vote_request(&cluster, 3, 1, MessageType::MsgRequestPreVote);
    request.to = ReplicaId(2);
    request.message.to = 2;
    cluster.take_effects(2);
    cluster.deliver_one(request);
    assert_eq!(cluster.vetoes(2), ["spent"]);
}

#[test]
fn a_permit_expires_five_seconds_after_its_first_receipt() {
    let mut cluster = cluster_with_leader();
    cluster.isolate(2);
    cluster.crash(1);
    cluster.permit(2, 2, &[dead(1)], true);
    cluster.run(4000);
    let again = cluster.make_permit(2, 2, &[dead(1)], true);
    cluster.with_replica(2, |r, now, out| r.on_permit(now, again, out));
    cluster.run(1100);
    cluster.cut_links.clear();
    cluster.run(1000);
    assert_eq!(cluster.leader(), None);
    cluster.permit(3, 2, &[dead(1)], true);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_permit_is_valid_only_for_its_replica_and_incarnation() {
    let mut cluster = cluster_with_leader();
    cluster.crash(1);
    let mut other = cluster.make_permit(2, 2, &[dead(1)], true);
    other.candidate_incarnation = Incarnation(9);
    cluster.with_replica(2, |r, now, out| r.on_permit(now, other, out));
    cluster.run(500);
    assert_eq!(cluster.leader(), None);
    let mut request = vote_request(&cluster, 3, 3, MessageType::MsgRequestPreVote);
    request.permit = Some(Box::new(cluster.make_permit(3, 2, &[dead(1)], true)));
    request.to = ReplicaId(2);
    request.message.to = 2;
    cluster.take_effects(2);
    cluster.deliver_one(request);
    assert_eq!(cluster.vetoes(2), ["permit"]);
}

#[test]
fn a_lost_vote_request_is_resent_in_the_same_term() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.crash(1);
    cluster.intercept = Some(MessageType::MsgRequestVote);
    cluster.permit(2, 2, &[dead(1)], true);
    assert_eq!(cluster.intercepted.len(), 2, "one vote request to each");
    let term = cluster.replica(2).term();
    cluster.intercept = None;
    cluster.run(60);
    assert_eq!(cluster.leader(), Some(2));
    assert_eq!(cluster.replica(2).term(), term, "repeated, not a new term");
}

#[test]
fn a_slow_vote_flush_does_not_raise_the_term() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.crash(1);
    cluster.nodes.get_mut(&2).unwrap().hold_flush = true;
    cluster.permit(2, 2, &[dead(1)], true);
    cluster.run(1000);
    assert_eq!(cluster.replica(2).role(), Role::Candidate);
    let term = cluster.replica(2).term();
    cluster.nodes.get_mut(&2).unwrap().hold_flush = false;
    cluster.flush(2);
    cluster.deliver();
    assert_eq!((cluster.leader(), cluster.replica(2).term()), (Some(2), term));
}

#[test]
fn a_vote_granted_counts_as_acknowledging_the_winner() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.crash(1);
    cluster.intercept = Some(MessageType::MsgRequestVoteResponse);
    cluster.permit(2, 2, &[dead(1)], true);
    cluster.intercept = None;
    // Replica 3's vote for replica 2 is in flight, so replica 3 must not vote for itself.
    cluster.isolate(2);
    cluster.take_effects(3);
    cluster.permit(3, 3, &[dead(1)], true);
    cluster.run(300);
    assert!(cluster.vetoes(3).contains(&"silence"));
}

#[test]
fn the_winner_counts_contact_from_the_vote_request_it_sent() {
    let mut cluster = Cluster::new(Mode::Governed, 3);
    cluster.intercept = Some(MessageType::MsgRequestVoteResponse);
    cluster.permit(1, 1, &[], true);
    cluster.intercept = None;
    let sent = cluster.now;
    cluster.run(100);
    let answers = std::mem::take(&mut cluster.intercepted);
    cluster.cut_links.extend([(2, 1), (3, 1)]);
    let contact_before = cluster.replica(1).quorum_contact(cluster.now);
    assert_eq!(contact_before, None);
    cluster.cut_links.clear();
    cluster.intercept = Some(MessageType::MsgAppend);
    cluster.deliver_one(answers[0].clone());
    let contact = cluster.replica(1).quorum_contact(cluster.now).expect("it leads");
    assert!(contact <= sent, "{contact} is not after {sent}");
}

#[test]
fn a_leader_elected_by_stale_votes_serves_only_after_fresh_contact() {
    let mut cluster = Cluster::new(Mode::Governed, 3);
    for id in [2, 3] {
        cluster.nodes.get_mut(&id).unwrap().hold_flush = true;
    }
    cluster.permit(1, 1, &[], true);
    cluster.run(250);
    cluster.intercept = Some(MessageType::MsgRequestVoteResponse);
    for id in [2, 3] {
        cluster.nodes.get_mut(&id).unwrap().hold_flush = false;
        cluster.flush(id);
    }
    cluster.deliver();
    let answers = std::mem::take(&mut cluster.intercepted);
    cluster.intercept = Some(MessageType::MsgRequestPreVote);
    cluster.now += ms(2000);
    for answer in answers {
        cluster.deliver_one(answer);
    }
    assert_eq!(cluster.leader(), Some(1));
    cluster.with_replica(1, |r, now, out| r.tick(now, out));
    assert!(cluster.serving().is_empty());
    assert_eq!(cluster.leader(), Some(1), "the leader gets time to make contact");
    cluster.deliver();
    cluster.run(100);
    assert_eq!(cluster.serving(), [1]);
}

#[test]
fn a_vetoed_candidate_does_not_flood_the_observers_with_reports() {
    let mut cluster = cluster_with_leader();
    cluster.cut_link(1, 3);
    cluster.run(2000);
    cluster.take_effects(3);
    cluster.permit(2, 3, &[], false);
    cluster.run(2000);
    assert!(cluster.vetoes(2).len() > 20);
    let reports = cluster.take_effects(3).iter().filter(|e| matches!(e, ReplicaEffect::ReportNow)).count();
    assert!(reports <= 2, "{reports}");
}

#[test]
fn misaddressed_and_unexpected_messages_are_dropped() {
    let mut cluster = cluster_with_leader();
    cluster.run(100);
    let sound = vote_request(&cluster, 3, 2, MessageType::MsgHeartbeatResponse);
    let mut wrong_group = sound.clone();
    wrong_group.group = RaftGroupId(8);
    let mut wrong_replica = sound.clone();
    wrong_replica.to = ReplicaId(9);
    let mut forged = sound.clone();
    forged.message.from = 2;
    let mut proposal = sound.clone();
    proposal.message.set_msg_type(MessageType::MsgPropose);
    let mut read = sound.clone();
    read.message.set_msg_type(MessageType::MsgReadIndex);
    let mut time_out = sound.clone();
    time_out.message.set_msg_type(MessageType::MsgTimeoutNow);
    let mut newer = sound.clone();
    newer.from_incarnation = Incarnation(5);
    let all = [wrong_group, wrong_replica, forged, proposal, read, time_out, newer, sound];
    cluster.take_effects(1);
    for envelope in all {
        cluster.with_replica(1, |r, now, out| r.receive(now, envelope, out));
    }
    let dropped = |e| match e {
        ReplicaEffect::Note(Note::Dropped(why)) => Some(why),
        _ => None,
    };
    let dropped: Vec<_> = cluster.take_effects(1).into_iter().filter_map(dropped).collect();
    assert_eq!(dropped, ["group", "replica", "sender", "kind", "kind", "time-out-now", "incarnation"]);
}
