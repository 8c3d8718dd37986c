//! The log: persist before send, apply at the commit index, overwrites, catch-up, snapshots, quarantine.

use quorate_proto::control::{LeadershipEnd, Role};
use quorate_proto::ids::{Incarnation, LogIndex, ReplicaId};
use raft::eraftpb::MessageType;

use super::harness::{cluster_with_leader, Cluster};
use crate::effect::ReplicaEffect;
use crate::replica::Mode;
use crate::rule::Rule;

fn dead(replica: u64) -> LeadershipEnd {
    LeadershipEnd::Dead { replica: ReplicaId(replica), incarnation: Incarnation(1) }
}

#[test]
fn two_followers_commit_while_the_leaders_flush_is_stalled() {
    let mut cluster = cluster_with_leader();
    cluster.nodes.get_mut(&1).unwrap().hold_flush = true;
    let (_, index) = cluster.propose(1, "a");
    assert_eq!(cluster.values(1), ["a"]);
    assert_eq!(cluster.replica(1).committed(), index);
    assert!(cluster.replica(1).persisted_index() < index);
    cluster.nodes.get_mut(&1).unwrap().hold_flush = false;
    cluster.flush(1);
    assert_eq!(cluster.replica(1).persisted_index(), index);
}

#[test]
fn followers_that_have_not_flushed_do_not_count() {
    fn commits() -> bool {
        let mut cluster = cluster_with_leader();
        for id in [2, 3] {
            cluster.nodes.get_mut(&id).unwrap().hold_flush = true;
        }
        cluster.propose(1, "a");
        cluster.run(100);
        !cluster.values(1).is_empty()
    }
    assert!(!commits());
    let _disabled = Rule::FlushBeforeAck.disable();
    assert!(commits(), "the mutant must break this");
}

#[test]
fn an_unflushed_conflicting_suffix_is_overwritten() {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "kept");
    cluster.run(300);
    cluster.nodes.get_mut(&3).unwrap().hold_flush = true;
    cluster.cut_link(1, 2);
    cluster.cut_links.insert((3, 1));
    for n in 0..5 {
        cluster.propose(1, &format!("lost {n}"));
    }
    assert_eq!(cluster.replica(3).last_index(), cluster.replica(1).last_index(), "appended, not flushed");
    cluster.crash(1);
    cluster.cut_links.clear();
    cluster.crash(3);
    cluster.nodes.get_mut(&3).unwrap().hold_flush = false;
    cluster.start(3).unwrap();
    cluster.permit(2, 2, &[dead(1)], true);
    cluster.propose(2, "new 0");
    cluster.propose(2, "new 1");
    cluster.start(1).unwrap();
    cluster.run(1000);
    for id in 1..=3 {
        assert_eq!(cluster.values(id), ["kept", "new 0", "new 1"], "replica {id}");
    }
}

#[test]
fn a_follower_with_a_longer_unflushed_log_blocks_a_shorter_candidate() {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "kept");
    cluster.run(300);
    cluster.cut_link(1, 2);
    cluster.cut_links.insert((3, 1));
    cluster.nodes.get_mut(&3).unwrap().hold_flush = true;
    for n in 0..5 {
        cluster.propose(1, &format!("lost {n}"));
    }
    cluster.cut_links.clear();
    cluster.crash(1);
    // Replica 3 has the longer log, though unflushed: it must not vote for 2, but may win itself once flushed.
    cluster.permit(2, 2, &[dead(1)], true);
    cluster.run(300);
    assert_eq!(cluster.leader(), None);
    cluster.permit(3, 3, &[dead(1)], true);
    cluster.nodes.get_mut(&3).unwrap().hold_flush = false;
    cluster.flush(3);
    cluster.run(300);
    assert_eq!(cluster.leader(), Some(3));
    cluster.start(1).unwrap();
    cluster.run(1000);
    let expected = ["kept", "lost 0", "lost 1", "lost 2", "lost 3", "lost 4"];
    for id in 1..=3 {
        assert_eq!(cluster.values(id), expected, "replica {id}");
    }
}

#[test]
fn committed_entries_survive_a_restart_without_commit_index_writes() {
    let mut cluster = cluster_with_leader();
    for n in 0..20 {
        cluster.propose(1, &format!("{n}"));
    }
    cluster.take_effects(2);
    cluster.run(1000);
    let writes = cluster.take_effects(2).iter().filter(|e| matches!(e, ReplicaEffect::Persist(_))).count();
    assert_eq!(writes, 0, "an idle group writes nothing");
    for id in 1..=3 {
        cluster.crash(id);
    }
    for id in 1..=3 {
        cluster.start(id).unwrap();
    }
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.run(300);
    for id in 1..=3 {
        assert_eq!(cluster.values(id).len(), 20, "replica {id}");
    }
}

#[test]
fn a_checkpoint_compacts_the_log_and_a_restart_resumes_from_it() {
    let mut cluster = cluster_with_leader();
    for n in 0..10 {
        cluster.propose(1, &format!("{n}"));
    }
    cluster.run(300);
    cluster.checkpoint(2);
    let start = cluster.replica(2).applied_index();
    assert!(cluster.nodes[&2].disk.entries.is_empty());
    cluster.propose(1, "after");
    cluster.crash(2);
    cluster.start(2).unwrap();
    assert_eq!(cluster.replica(2).applied_index(), start);
    cluster.run(500);
    assert_eq!(cluster.values(2), cluster.values(1));
}

#[test]
fn an_older_checkpoint_does_not_replace_a_newer_one() {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "a");
    cluster.run(300);
    let old = cluster.replica(2).applied_index();
    cluster.propose(1, "b");
    cluster.run(300);
    cluster.checkpoint(2);
    let written = cluster.with_replica(2, |r, now, out| r.compact(now, old, vec![], out));
    assert_eq!(written, None);
}

#[test]
fn a_follower_behind_the_cache_is_served_from_the_wal() {
    let mut cluster = Cluster::new(Mode::Governed, 3);
    cluster.cache_bytes = 0;
    for id in 1..=3 {
        cluster.crash(id);
        cluster.start(id).unwrap();
    }
    cluster.permit(1, 1, &[], true);
    cluster.run(100);
    cluster.isolate(3);
    for n in 0..50 {
        cluster.propose(1, &format!("{n}"));
    }
    cluster.take_effects(1);
    cluster.cut_links.clear();
    cluster.run(1000);
    assert_eq!(cluster.values(3), cluster.values(1));
    let effects = cluster.take_effects(1);
    assert!(effects.iter().any(|e| matches!(e, ReplicaEffect::Fetch { .. })));
    assert!(!effects.iter().any(|e| matches!(e, ReplicaEffect::BuildSnapshot { .. })));
}

/// Replica 3 misses a part of the log that is compacted meanwhile.
fn behind() -> Cluster {
    let mut cluster = cluster_with_leader();
    cluster.isolate(3);
    for n in 0..10 {
        cluster.propose(1, &format!("{n}"));
    }
    cluster.run(300);
    cluster.checkpoint(1);
    cluster.checkpoint(2);
    cluster
}

#[test]
fn a_follower_behind_the_log_catches_up_from_a_snapshot() {
    let mut cluster = behind();
    cluster.cut_links.clear();
    cluster.run(1000);
    assert_eq!(cluster.values(3), cluster.values(1));
    cluster.propose(1, "after");
    cluster.run(300);
    assert_eq!(cluster.values(3), cluster.values(1));
    cluster.crash(3);
    cluster.start(3).unwrap();
    cluster.run(500);
    assert_eq!(cluster.values(3), cluster.values(1), "the snapshot is durable");
}

#[test]
fn the_log_is_retained_from_the_index_of_a_sent_snapshot() {
    let mut cluster = behind();
    assert_eq!(
        cluster.replica(1).oldest_follower_position(cluster.now),
        Some(cluster.replica(1).last_index()),
        "the position of replica 2"
    );
    cluster.nodes.get_mut(&3).unwrap().hold_restore = true;
    cluster.cut_links.clear();
    cluster.run(1000);
    let at = cluster.replica(1).log_start();
    for n in 0..10 {
        cluster.propose(1, &format!("meanwhile {n}"));
    }
    cluster.run(300);
    assert_eq!(
        cluster.replica(1).oldest_follower_position(cluster.now),
        Some(at),
        "the follower is installing the snapshot"
    );
    cluster.isolate(3);
    cluster.run(100_000);
    assert!(cluster.replica(1).oldest_follower_position(cluster.now) > Some(at), "a silent follower retains no log");
}

#[test]
fn a_replica_neither_writes_nor_campaigns_while_installing_a_snapshot() {
    let mut cluster = behind();
    cluster.nodes.get_mut(&3).unwrap().hold_restore = true;
    cluster.cut_links.clear();
    let start = cluster.nodes[&3].disk.clone();
    cluster.run(1000);
    let asked = cluster.nodes[&3].effects.iter().find_map(|e| match e {
        ReplicaEffect::Restore { index, data, .. } => Some((*index, data.clone())),
        _ => None,
    });
    let (index, data) = asked.expect("a snapshot came");
    cluster.propose(1, "meanwhile");
    cluster.crash(1);
    cluster.permit(2, 3, &[dead(1)], true);
    cluster.run(30_000);
    assert_eq!(cluster.replica(3).role(), Role::Follower);
    assert_eq!(cluster.nodes[&3].disk.entries, start.entries);
    assert_eq!(cluster.nodes[&3].disk.meta, start.meta);
    cluster.with_replica(3, |r, now, out| r.on_restored(now, index, vec![("machine", data)], out));
    assert_eq!(cluster.replica(3).applied_index(), index);
    cluster.permit(3, 2, &[dead(1)], true);
    cluster.run(500);
    assert_eq!(cluster.leader(), Some(2));
    assert_eq!(cluster.values(3), cluster.values(2));
}

#[test]
fn a_crash_before_a_snapshot_is_installed_keeps_the_old_log() {
    let mut cluster = behind();
    cluster.nodes.get_mut(&3).unwrap().hold_restore = true;
    cluster.cut_links.clear();
    cluster.run(1000);
    cluster.crash(3);
    cluster.nodes.get_mut(&3).unwrap().hold_restore = false;
    cluster.start(3).unwrap();
    assert!(cluster.values(3).is_empty());
    cluster.run(2000);
    assert_eq!(cluster.values(3), cluster.values(1));
}

#[test]
fn a_heartbeat_beyond_the_log_quarantines_instead_of_crashing() {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "a");
    cluster.propose(1, "b");
    cluster.run(300);
    cluster.crash(2);
    // The log loses its flushed tail, undetected.
    let disk = &mut cluster.nodes.get_mut(&2).unwrap().disk;
    disk.entries.pop_last();
    let last = *disk.entries.keys().next_back().unwrap();
    disk.hard_state.as_mut().unwrap().commit = last.min(disk.hard_state.as_ref().unwrap().commit);
    cluster.start(2).unwrap();
    cluster.run(1000);
    assert_eq!(cluster.replica(2).role(), Role::Quarantined);
    let quarantines = cluster.take_effects(2).iter().filter(|e| matches!(e, ReplicaEffect::Quarantine(_))).count();
    assert_eq!(quarantines, 1);
    cluster.run(500);
    assert!(cluster.take_effects(2).is_empty(), "a quarantined replica does nothing");
    assert_eq!(cluster.serving(), [1]);
}

/// Break-glass made a shorter log authoritative.
#[test]
fn a_replica_whose_committed_entry_differs_from_the_leaders_is_quarantined() {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "a");
    cluster.propose(1, "b");
    cluster.run(300);
    cluster.isolate(3);
    for id in [1, 2] {
        cluster.crash(id);
        let disk = &mut cluster.nodes.get_mut(&id).unwrap().disk;
        disk.entries.pop_last();
        let last = *disk.entries.keys().next_back().unwrap();
        disk.hard_state.as_mut().unwrap().commit = last;
        cluster.start(id).unwrap();
    }
    cluster.permit(2, 2, &[dead(1)], true);
    cluster.run(300);
    assert_eq!(cluster.leader(), Some(2));
    cluster.propose(2, "c");
    cluster.cut_links.clear();
    cluster.run(1500);
    assert_eq!(cluster.replica(3).role(), Role::Quarantined);
    assert_eq!(cluster.values(1), ["a", "c"]);
}

#[test]
fn an_inconsistent_log_is_quarantined_at_start() {
    let mut cluster = cluster_with_leader();
    for n in 0..5 {
        cluster.propose(1, &format!("{n}"));
    }
    cluster.run(300);
    cluster.checkpoint(2);
    cluster.propose(1, "x");
    cluster.propose(1, "y");
    cluster.crash(2);
    let sound = cluster.nodes[&2].disk.clone();
    let refused = |cluster: &mut Cluster, what: &str, f: &dyn Fn(&mut super::harness::Disk)| {
        let mut disk = sound.clone();
        f(&mut disk);
        cluster.nodes.get_mut(&2).unwrap().disk = disk;
        let result = cluster.start(2);
        assert!(result.is_err(), "{what}");
        cluster.crash(2);
    };
    refused(&mut cluster, "commit beyond the log", &|d| d.hard_state.as_mut().unwrap().commit = 99);
    refused(&mut cluster, "a gap", &|d| drop(d.entries.pop_first()));
    refused(&mut cluster, "a term older than the entries", &|d| d.hard_state.as_mut().unwrap().term = 1);
    refused(&mut cluster, "no hard state", &|d| d.hard_state = None);
    refused(&mut cluster, "an unreadable record", &|d| d.meta = Some(d.meta.as_ref().unwrap().slice(..20)));
    cluster.nodes.get_mut(&2).unwrap().disk = sound.clone();
    assert!(cluster.start(2).is_ok());
}

#[test]
fn a_crash_loses_only_what_was_not_flushed() {
    let mut cluster = cluster_with_leader();
    cluster.propose(1, "a");
    cluster.nodes.get_mut(&2).unwrap().hold_flush = true;
    cluster.propose(1, "b");
    cluster.run(300);
    cluster.crash(2);
    cluster.nodes.get_mut(&2).unwrap().hold_flush = false;
    cluster.start(2).unwrap();
    cluster.run(500);
    assert_eq!(cluster.values(2), ["a", "b"]);
    assert_eq!(cluster.replica(2).role(), Role::Follower);
}

#[test]
fn a_follower_refuses_a_proposal_and_names_the_leader() {
    let mut cluster = cluster_with_leader();
    cluster.run(300);
    let refused = cluster.with_replica(2, |r, now, out| r.propose(now, "x".into(), out));
    assert_eq!(refused, Err(crate::replica::ProposeError::NotLeader { leader: Some(ReplicaId(1)) }));
    let kept = cluster.wire.iter().any(|e| e.message.get_msg_type() == MessageType::MsgPropose);
    assert!(!kept, "nothing is forwarded");
    assert_eq!(cluster.replica(2).membership_at(LogIndex(5)).voters, [1, 2, 3]);
}
