//! B2, V1d: a log that may have lost flushed entries.

use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId, Term};
use raft::eraftpb::{Entry, Message, MessageType};

use super::election::{dead, released};
use super::harness::{cluster_with_leader, Cluster, GROUP};
use crate::envelope::Envelope;
use crate::policy::Production;

#[test]
fn a_suspect_log_only_vetoes() {
    let mut cluster = cluster_with_leader::<Production>();
    cluster.run(500);
    cluster.crash(2);
    cluster.nodes.get_mut(&2).unwrap().suspect = true;
    cluster.start(2).unwrap();
    cluster.run(2000);
    cluster.crash(1);
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.run(1000);
    assert_eq!(cluster.leader(), None);
    assert!(cluster.vetoes(2).contains(&"suspect"));
    assert!(cluster.replica(2).report(cluster.now).suspect_log);
}

/// Replica 1 led and is gone, 2 started again with a suspect log.
fn with_a_suspect_log() -> Cluster<Production> {
    let mut cluster = cluster_with_leader::<Production>();
    cluster.propose(1, "a");
    cluster.run(500);
    cluster.crash(1);
    cluster.crash(2);
    cluster.nodes.get_mut(&2).unwrap().suspect = true;
    cluster.start(2).unwrap();
    cluster
}

/// A leader that was elected since sends its log in pieces, with the commit index that it knew before. What was acknowledged last may lie
/// in a later piece.
#[test]
fn a_piece_of_the_new_leaders_log_clears_no_suspicion() {
    let mut cluster = with_a_suspect_log();
    cluster.crash(3);
    cluster.permit(2, 3, &[dead(1)], true);
    let (old, end) = cluster.replica(2).rejoin_position().1;
    let append = |at: u64, before: Term, term: Term| {
        let mut message = Message { from: 3, to: 2, term: old.0 + 1, commit: end.0, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        (message.index, message.log_term) = (at, before.0);
        message.entries.push(Entry { index: at + 1, term: term.0, ..Entry::default() });
        Envelope { won_epoch: PermitEpoch(2), ..Envelope::new(GROUP, Incarnation(1), message) }
    };
    let suspect_after = |cluster: &mut Cluster<Production>, envelope| {
        cluster.with_replica(2, |r, now, out| r.receive(now, envelope, out));
        cluster.run(50);
        cluster.replica(2).report(cluster.now).suspect_log
    };
    assert!(suspect_after(&mut cluster, append(end.0, old, old)));
    assert_eq!(cluster.replica(2).last_index().0, end.0 + 1, "it was taken");
    assert!(!suspect_after(&mut cluster, append(end.0 + 1, old, old.next())));
}

#[test]
fn the_first_leader_after_a_suspect_start_clears_the_suspicion_if_it_was_permitted_since() {
    let mut cluster = with_a_suspect_log();
    cluster.start(1).unwrap();
    assert!(cluster.replica(2).report(cluster.now).suspect_log);
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.run_until("replica 3 leads", 3_000, |c| c.serving() == [3]);
    cluster.propose(3, "b");
    cluster.run(300);
    assert!(!cluster.replica(2).report(cluster.now).suspect_log, "no second change of the leader is needed");
}

#[test]
fn a_suspect_log_of_a_partition_at_rest_becomes_sound_too() {
    let mut cluster = with_a_suspect_log();
    cluster.start(1).unwrap();
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.run_until("replica 3 is elected", 3_000, |c| c.leader() == Some(3));
    // The suspect one completes the majority for the leader's first entry, and nothing follows.
    cluster.crash(1);
    cluster.run(1_000);
    assert!(!cluster.replica(2).report(cluster.now).suspect_log);
}

#[test]
fn a_suspect_log_is_sound_again_once_it_caught_up_with_a_leader_elected_since() {
    let mut cluster = cluster_with_leader::<Production>();
    cluster.propose(1, "a");
    cluster.run(500);
    cluster.crash(2);
    cluster.nodes.get_mut(&2).unwrap().suspect = true;
    cluster.start(2).unwrap();
    for n in 0..3 {
        cluster.propose(1, &format!("under the same leader {n}"));
        cluster.run(500);
    }
    assert!(cluster.replica(2).report(cluster.now).suspect_log, "the same leader never probes the end of its log");
    let term = cluster.replica(1).term();
    cluster.permit(2, 3, &[released(1, term)], false);
    assert_eq!(cluster.leader(), Some(1), "it is not released, and 2 may not vote");
    cluster.with_replica(1, |r, now, out| r.release(now, "test", out));
    cluster.deliver();
    cluster.run(100);
    assert_eq!(cluster.leader(), Some(3));
    assert!(!cluster.replica(2).report(cluster.now).suspect_log);
}

#[test]
fn the_only_replica_that_is_left_leads_alone_and_its_log_says_so() {
    let mut cluster = cluster_with_leader::<Production>();
    cluster.propose(1, "kept");
    cluster.run(500);
    cluster.crash(1);
    cluster.crash(3);
    cluster.permit(2, 2, &[], false);
    cluster.run(3_000);
    assert_eq!(cluster.leader(), None, "an ordinary permit needs a majority");
    let permit = Permit { kind: PermitKind::SoleSurvivor, ..cluster.make_permit(3, 2, &[], false) };
    cluster.push_permit(&permit);
    cluster.run_until("it leads alone", 200, |c| c.serving() == [2]);
    cluster.with_replica(2, |r, now, out| r.advance_membership_change(now, None, false, out));
    cluster.propose(2, "more");
    cluster.run(100);
    assert_eq!(cluster.values(2), ["kept", "more"]);

    cluster.crash(2);
    cluster.start(2).unwrap();
    cluster.run(100);
    assert_eq!(cluster.replica(2).voters(), [ReplicaId(2)], "by its log, without any permit");
}
