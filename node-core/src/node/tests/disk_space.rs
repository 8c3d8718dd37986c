//! The behaviour of nodes that are short of disk space, and of their peers (protocol B5).

use quorate_consensus::space::{DiskSample, DiskThresholds};
use quorate_proto::control::DiskSpace;
use quorate_proto::refusal::Reason;

use super::harness::{batch, Cluster};
use crate::node::{NodeEvent, NodeLimits};

const MIB: u64 = 1 << 20;

fn limits() -> NodeLimits {
    let thresholds = DiskThresholds {
        soft_bytes: 100 * MIB,
        hard_bytes: 50 * MIB,
        soft_inodes: 0,
        hard_inodes: 0,
        ballast_bytes: 0,
    };
    NodeLimits { disk_thresholds: thresholds, ..NodeLimits::default() }
}

fn set_free_space(cluster: &mut Cluster, id: u64, mib: u64) {
    cluster.event(id, NodeEvent::DiskSpaceMeasured(vec![DiskSample { bytes: mib * MIB, inodes: None, ballast: 0 }]));
}

/// After this long a full replica accepts no more records, and its leader knows that.
const DISK_FULL_PROPAGATION_MS: u64 = 1_500;

#[test]
fn a_leader_low_on_disk_space_refuses_only_new_publishes() {
    let mut cluster = Cluster::with_leader_and_limits(&limits());
    let before = cluster.publish(1, batch(0, 0, 1));
    cluster.nodes.get_mut(&1).expect("a node").sent_to_observers.clear();
    set_free_space(&mut cluster, 1, 99);
    let refused = cluster.publish(1, batch(0, 1, 1));
    let refusal = cluster.refusal(1, refused);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::StorageFull, false));
    assert!(refusal.retry_after.is_some(), "{refusal}");
    assert_eq!(
        cluster.heartbeats(1).last().map(|heartbeat| (heartbeat.disk_space, heartbeat.partial)),
        Some((DiskSpace::Low, true))
    );
    cluster.settle();
    cluster.receipt(1, before);
    let again = cluster.publish(1, batch(0, 0, 1));
    assert!(cluster.receipt(1, again).duplicate_batch, "a duplicate is still answered");
    let read = cluster.read(1);
    cluster.settle();
    assert!(cluster.read_answer(1, read).expect("answered").is_ok());
    cluster.plan_handoff(1, 2);
    cluster.advance(200);
    assert!(cluster.serving(2) && !cluster.serving(1), "the handoff succeeds");
    set_free_space(&mut cluster, 1, 1_000);
    assert_eq!(cluster.heartbeats(1).last().expect("a heartbeat").disk_space, DiskSpace::Sufficient);
}

#[test]
fn a_full_follower_takes_no_records_but_votes_and_catches_up_later() {
    let mut cluster = Cluster::with_leader_and_limits(&limits());
    set_free_space(&mut cluster, 3, 10);
    cluster.advance(DISK_FULL_PROPAGATION_MS);
    let at = cluster.report(3).last_index;
    for sequence in 0..20 {
        let ticket = cluster.publish(1, batch(0, sequence, 1));
        cluster.settle();
        assert_eq!(cluster.receipt(1, ticket).durable_on, [1, 2]);
    }
    cluster.advance(1_000);
    assert_eq!(cluster.report(3).last_index, at, "nothing was appended");
    assert!(!cluster.report(3).leader_silent && cluster.serving(1));
    // The follower votes. It accepts the new leader's no-op only after the records before it.
    cluster.plan_handoff(1, 2);
    cluster.advance(200);
    assert!(cluster.serving(2));
    assert_eq!(cluster.report(3).leader, cluster.report(2).leader);
    set_free_space(&mut cluster, 3, 1_000);
    cluster.advance(1_000);
    assert_eq!(cluster.report(3).last_index, cluster.report(2).last_index);
    assert_eq!(cluster.offsets(3), cluster.offsets(2));
    assert_eq!(cluster.digest(3), cluster.digest(2));
}

#[test]
fn a_majority_of_full_disks_refuses_publishes_as_not_applied() {
    let mut cluster = Cluster::with_leader_and_limits(&limits());
    let before = cluster.publish(1, batch(0, 0, 1));
    set_free_space(&mut cluster, 2, 10);
    set_free_space(&mut cluster, 3, 10);
    cluster.settle();
    cluster.receipt(1, before);
    cluster.advance(300);
    // The followers have reported their full disks, and are still within the grace period.
    let refused = cluster.publish(1, batch(0, 1, 1));
    let refusal = cluster.refusal(1, refused);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::StorageFull, false));
    cluster.advance(DISK_FULL_PROPAGATION_MS);
    assert!(cluster.serving(1), "reads are still served");
    // A new leader's no-op carries no records.
    cluster.plan_handoff(1, 2);
    cluster.advance(200);
    assert!(cluster.serving(2), "elections still work");
    let full = cluster.publish(2, batch(0, 1, 1));
    assert_eq!(cluster.refusal(2, full).reason, Reason::StorageFull);
    for id in 2..=3 {
        set_free_space(&mut cluster, id, 1_000);
    }
    cluster.advance(500);
    let after = cluster.publish(2, batch(0, 1, 1));
    cluster.settle();
    assert_eq!(cluster.receipt(2, after).base_offset, 1);
    // The next heartbeat carries the commit index.
    cluster.advance(300);
    assert_eq!(cluster.offsets(2), cluster.offsets(3));
}

#[test]
fn a_restarted_cluster_with_full_disks_elects_and_serves_reads() {
    let mut cluster = Cluster::with_leader_and_limits(&limits());
    let ticket = cluster.publish(1, batch(0, 0, 2));
    cluster.settle();
    cluster.receipt(1, ticket);
    for id in 1..=3 {
        set_free_space(&mut cluster, id, 10);
    }
    cluster.advance(DISK_FULL_PROPAGATION_MS);
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
        set_free_space(&mut cluster, id, 10);
    }
    cluster.advance(DISK_FULL_PROPAGATION_MS);
    cluster.elect(3);
    assert!(cluster.serving(3));
    let read = cluster.read(3);
    cluster.settle();
    let (end, _) = cluster.read_answer(3, read).expect("answered").expect("served");
    assert_eq!(end.get(), 2);
}
