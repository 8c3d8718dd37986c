//! An implausible message from a peer is dropped and logged, and does not affect the partition (protocol M3).

use quorate_consensus::effect::Note;
use quorate_consensus::envelope::Envelope;
use quorate_proto::control::{LeadershipEnd, Role};
use quorate_proto::ids::{Incarnation, NodeId, PermitEpoch, ReplicaId, Term};
use raft::eraftpb::{Entry, Message, MessageType};

use super::harness::{batch, Cluster, GROUP};
use crate::node::NodeEvent;

/// Sends a heartbeat of the leader (node 1), or an acknowledgement to it, after `change` has falsified it.
fn send_falsified(cluster: &mut Cluster, (from, to): (u64, u64), change: fn(&mut Envelope)) {
    let leader = cluster.report(1);
    let mut message = Message { from: 10 + from, to: 10 + to, term: leader.term.get(), ..Message::default() };
    message.set_msg_type(if from == 1 { MessageType::MsgHeartbeat } else { MessageType::MsgAppendResponse });
    message.index = leader.last_index.get();
    message.log_term = leader.term.get();
    let mut envelope = Envelope { won_epoch: leader.won_epoch, ..Envelope::new(GROUP, Incarnation(1), message) };
    change(&mut envelope);
    cluster.event(to, NodeEvent::Peer { from: NodeId(from), envelope: Box::new(envelope) });
}

/// The leader still commits on all replicas, and another replica can be elected.
fn assert_unharmed(mut cluster: Cluster, case: &str) {
    let term = cluster.report(1).term;
    cluster.advance(3_000);
    let ticket = cluster.publish(1, batch(0, 0, 1));
    cluster.advance(300);
    assert!(cluster.answer(1, ticket).is_some_and(|answer| answer.is_ok()), "{case}");
    for id in [2, 3] {
        let report = cluster.report(id);
        assert_eq!((report.role, report.term, report.high_watermark.get()), (Role::Follower, term, 1), "{case}");
    }
    cluster.plan_handoff(1, 2);
    cluster.advance(300);
    assert!(cluster.serving(2), "{case}");
}

fn append(envelope: &mut Envelope, index: u64, term: u64) {
    envelope.message.set_msg_type(MessageType::MsgAppend);
    envelope.message.entries.push(Entry { index, term, ..Entry::default() });
}

#[test]
fn an_implausible_message_is_refused_and_logged() {
    type Case = (&'static str, u64, fn(&mut Envelope));
    let cases: [Case; 10] = [
        ("commit index", 1, |e| e.message.commit = 1_000_000_000),
        ("commit index", 1, |e| e.message.commit = 1_000),
        ("term", 1, |e| e.message.term = u64::MAX),
        ("incarnation", 1, |e| e.from_incarnation = Incarnation(1 << 62)),
        ("permit epoch", 1, |e| e.won_epoch = PermitEpoch(1 << 62)),
        ("second epoch of one term", 1, |e| e.won_epoch = PermitEpoch(1_000)),
        ("released term", 1, |e| e.ended = vec![LeadershipEnd::Released { replica: ReplicaId(11), term: Term(1_000) }]),
        ("order of entries", 1, |e| append(e, e.message.index + 2, e.message.term)),
        ("term of an entry", 1, |e| append(e, e.message.index + 1, e.message.term + 1)),
        ("acknowledged index", 2, |e| e.message.index = 1_000),
    ];
    for (field, from, change) in cases {
        let mut cluster = Cluster::with_leader();
        for to in if from == 1 { vec![2, 3] } else { vec![1] } {
            send_falsified(&mut cluster, (from, to), change);
            let note = Note::Implausible { from: ReplicaId(10 + from), field };
            assert!(cluster.nodes[&to].notes.contains(&note), "{field}: {:?}", cluster.nodes[&to].notes);
        }
        assert_unharmed(cluster, field);
    }
}

#[test]
fn a_forged_incarnation_locks_the_real_peer_out_only_briefly() {
    let mut cluster = Cluster::with_leader();
    for to in [2, 3] {
        send_falsified(&mut cluster, (1, to), |e| e.from_incarnation = Incarnation(2));
    }
    assert_unharmed(cluster, "the next incarnation");
}
