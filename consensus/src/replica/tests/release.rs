//! The effect of a release, and the messages from which it is accepted (protocol H1, F3).

use quorate_proto::ids::ReplicaId;
use raft::eraftpb::MessageType;

use super::election::{dead, released, vote_request};
use super::harness::cluster_with_leader;
use crate::effect::{Note, ReplicaEffect};

#[test]
fn releases_and_deaths_are_accepted_only_from_valid_sources() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let term = cluster.replica(1).term();
    let mut gossip = vote_request(&cluster, 3, 2, MessageType::MsgHeartbeatResponse);
    gossip.to = ReplicaId(2);
    gossip.message.to = 2;
    gossip.message.term = term.0;
    gossip.ended = vec![released(1, term), dead(1)];
    cluster.deliver_one(gossip.clone());
    assert_eq!(cluster.replica(2).leader(), Some(ReplicaId(1)), "a heartbeat response cannot relay a release");
    gossip.message.set_msg_type(MessageType::MsgRequestPreVote);
    gossip.message.term = term.0 + 1;
    gossip.ended = vec![dead(1)];
    cluster.deliver_one(gossip.clone());
    assert_eq!(cluster.replica(2).leader(), Some(ReplicaId(1)), "a death is accepted only from a permit");
    gossip.ended = vec![released(1, term)];
    cluster.deliver_one(gossip);
    assert_eq!(cluster.replica(2).leader(), None);
}

#[test]
fn late_messages_from_a_dead_leader_are_dropped() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    cluster.intercept = Some(MessageType::MsgHeartbeat);
    cluster.run(300);
    let late = cluster.intercepted.iter().find(|e| e.to.0 == 2).expect("a heartbeat to replica 2").clone();
    cluster.intercept = None;
    cluster.crash(1);
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.isolate(3);
    cluster.take_effects(2);
    cluster.with_replica(2, |r, now, out| r.receive(now, late, out));
    assert!(cluster.take_effects(2).contains_dropped("dead"));
    assert_ne!(cluster.replica(2).leader(), Some(ReplicaId(1)));
}

trait ContainsDropped {
    fn contains_dropped(&self, why: &str) -> bool;
}

impl ContainsDropped for Vec<ReplicaEffect> {
    fn contains_dropped(&self, why: &str) -> bool {
        self.iter().any(|e| matches!(e, ReplicaEffect::Note(Note::Dropped(reason)) if *reason == why))
    }
}

#[test]
fn timeout_now_with_a_release_and_permit_elects_without_pre_vote() {
    let mut cluster = cluster_with_leader();
    cluster.run(500);
    let term = cluster.replica(1).term();
    let permit = cluster.make_permit(2, 2, &[], false);
    let mut order = vote_request(&cluster, 3, 2, MessageType::MsgTimeoutNow);
    (order.from, order.message.from) = (ReplicaId(1), 1);
    (order.to, order.message.to) = (ReplicaId(2), 2);
    order.message.term = term.0;
    order.permit = Some(Box::new(permit));
    cluster.with_replica(1, |r, now, out| r.release(now, "handoff", out));
    cluster.wire.clear();
    let unreleased = order.clone();
    cluster.deliver_one(unreleased);
    assert_eq!(cluster.replica(2).term(), term, "no release, no election");
    order.ended = vec![released(1, term)];
    // Replica 2 learned the permit from the first message, so the release alone would start its campaign too.
    cluster.deliver_one(order);
    cluster.deliver();
    assert_eq!(cluster.leader(), Some(2));
}
