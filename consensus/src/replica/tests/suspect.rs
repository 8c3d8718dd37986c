//! Suspect logs, which may have lost flushed entries (protocol B2, V1d).

use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId, Term};
use raft::eraftpb::{Entry, Message, MessageType};

use super::election::{dead, released};
use super::harness::{cluster_with_leader, Cluster, GROUP};
use crate::envelope::Envelope;

#[test]
fn a_suspect_log_only_vetoes() {
    let mut cluster = cluster_with_leader();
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

/// The leader, replica 1, has crashed. Replica 2 has restarted with a suspect log.
fn with_a_suspect_log() -> Cluster {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "a");
    cluster.run(500);
    cluster.crash(1);
    cluster.crash(2);
    cluster.nodes.get_mut(&2).unwrap().suspect = true;
    cluster.start(2).unwrap();
    cluster
}

/// A new leader sends its log in several appends, with a commit index from before its election. The last acknowledged
/// entry may be in a later append.
#[test]
fn a_partial_catch_up_does_not_clear_the_suspicion() {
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
    let suspect_after = |cluster: &mut Cluster, envelope| {
        cluster.with_replica(2, |r, now, out| r.receive(now, envelope, out));
        cluster.run(50);
        cluster.replica(2).report(cluster.now).suspect_log
    };
    assert!(suspect_after(&mut cluster, append(end.0, old, old)));
    assert_eq!(cluster.replica(2).last_index().0, end.0 + 1, "the entry was appended");
    assert!(!suspect_after(&mut cluster, append(end.0 + 1, old, old.next())));
}

#[test]
fn a_leader_permitted_after_the_restart_clears_the_suspicion() {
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
fn a_suspect_log_recovers_in_an_idle_partition() {
    let mut cluster = with_a_suspect_log();
    cluster.start(1).unwrap();
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.run_until("replica 3 is elected", 3_000, |c| c.leader() == Some(3));
    // The suspect replica completes the majority for the leader's no-op, and no other entry follows.
    cluster.crash(1);
    cluster.run(1_000);
    assert!(!cluster.replica(2).report(cluster.now).suspect_log);
}

#[test]
fn a_suspect_log_recovers_only_under_a_newly_elected_leader() {
    let mut cluster = cluster_with_leader();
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
fn a_sole_survivor_leads_alone_and_logs_that_membership() {
    let mut cluster = cluster_with_leader();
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
    assert_eq!(cluster.replica(2).voters(), [ReplicaId(2)], "recovered from its log, without a permit");
}
