//! The self-electing mode: the observers' own group.

use quorate_proto::control::Role;
use quorate_proto::ids::{LogIndex, ReplicaId};

use super::harness::Cluster;
use crate::effect::ReplicaEffect;
use crate::replica::Mode;

fn elected(size: u64) -> Cluster {
    let mut cluster = Cluster::new(Mode::SelfElecting, size);
    cluster.run_until("a leader", 5000, |c| c.leader().is_some());
    cluster
}

#[test]
fn a_leader_is_elected_even_with_equal_first_timeouts() {
    let mut cluster = elected(3);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "a");
    cluster.run(200);
    for id in 1..=3 {
        assert_eq!(cluster.values(id), ["a"]);
        assert_eq!(cluster.replica(id).leader(), Some(ReplicaId(leader)));
    }
    let effects = cluster.take_effects(leader);
    assert!(!effects.iter().any(|e| matches!(e, ReplicaEffect::RequestPermit | ReplicaEffect::Released { .. })));
}

#[test]
fn a_lost_leader_is_replaced_within_the_election_timeout() {
    for seed in 0..20_u64 {
        let mut cluster = elected(3);
        cluster.run(seed * 30 + 500);
        let leader = cluster.leader().unwrap();
        cluster.crash(leader);
        let took = cluster.run_until("another leader", 4000, |c| c.leader().is_some_and(|l| l != leader));
        assert!(took <= std::time::Duration::from_millis(1700), "{took:?}");
    }
}

#[test]
fn an_isolated_leader_loses_quorum_contact_and_fails_its_reads() {
    let mut cluster = elected(3);
    cluster.run(500);
    let leader = cluster.leader().unwrap();
    assert!(cluster.replica(leader).has_quorum_contact(cluster.now));
    cluster.read(leader, 1);
    assert_eq!(cluster.reads(leader).len(), 1);
    cluster.isolate(leader);
    cluster.run(900);
    assert!(!cluster.replica(leader).has_quorum_contact(cluster.now));
    cluster.read(leader, 2);
    cluster.run_until("check-quorum ends it", 3000, |c| c.replica(leader).role() != Role::Leader);
    assert_eq!(cluster.reads(leader).last(), Some(&(2, None)));
}

#[test]
fn a_single_member_leads_alone() {
    let mut cluster = elected(1);
    assert_eq!(cluster.leader(), Some(1));
    cluster.propose(1, "a");
    cluster.read(1, 1);
    assert_eq!((cluster.values(1).len(), cluster.reads(1).len()), (1, 1));
}

/// A leader's message from before the data loss can arrive late. A replica that trusted it could help to elect a
/// leader that lacks a committed entry.
#[test]
fn a_replica_stays_suspect_until_it_reaches_the_barrier_position() {
    let mut cluster = elected(3);
    cluster.run(500);
    let leader = cluster.leader().unwrap();
    let other = leader % 3 + 1;
    cluster.crash(other);
    cluster.nodes.get_mut(&other).unwrap().suspect = true;
    cluster.start(other).unwrap();
    let (term, (_, last)) = cluster.replica(leader).rejoin_position();
    cluster.with_replica(other, |r, _, _| r.rejoin(term, (term, LogIndex(last.0 + 2))));
    cluster.propose(leader, "first");
    cluster.run(500);
    assert_eq!(cluster.values(other), ["first"]);
    assert!(cluster.replica(other).is_suspect());
    cluster.propose(leader, "second");
    cluster.run(500);
    assert!(!cluster.replica(other).is_suspect());
}
