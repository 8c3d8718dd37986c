//! The WAL window: many partitions share one disk that is slower than their producers.

use quorate_proto::batch::{BatchIdentity, Priority};
use quorate_proto::control::{Assignment, Assignments, OverloadLevel, Permit, SessionDown};
use quorate_proto::ids::{ProducerId, RaftGroupId, Ticket};

use super::harness::{assignment, assignments, sized_batch, Cluster, GROUP};
use super::host::DiskJob;
use crate::node::{NodeEvent, NodeLimits};

const PARTITIONS: u64 = 40;
const LARGE: usize = 10_000;
/// The window, in bytes. It fits three large records.
const WINDOW: u64 = 30_000;

fn group(number: u64) -> RaftGroupId {
    RaftGroupId(GROUP.get() + number)
}

/// Node 1 leads all partitions.
fn cluster_with_window(window: u64) -> Cluster {
    let mut cluster = Cluster::with_limits(&NodeLimits { node_unflushed_bytes: window, ..NodeLimits::default() });
    for id in 1..=3 {
        let replicas = (0..PARTITIONS).map(|n| Assignment { group: group(n), ..assignment(id) }).collect();
        cluster.observer_sends(id, SessionDown::Assignments(Assignments { replicas, ..assignments(id, 2) }));
    }
    cluster.advance(100);
    let permits: Vec<Permit> =
        (0..PARTITIONS).map(|n| Permit { group: group(n), ..cluster.next_permit(1, None) }).collect();
    for id in 1..=3 {
        cluster.observer_sends(id, SessionDown::Permits(permits.clone()));
    }
    cluster.advance(100);
    assert_eq!(leaders(&cluster), PARTITIONS);
    cluster
}

fn leaders(cluster: &Cluster) -> u64 {
    cluster.nodes[&1].core.status(cluster.now).leaders as u64
}

fn publish(cluster: &mut Cluster, partition: u64, producer: u128, size: usize) -> Ticket {
    let identity = BatchIdentity { producer: ProducerId(producer), ..BatchIdentity::default() };
    let (ticket, mut event) = cluster.publish_event(sized_batch(Priority::Normal, identity, 1, size));
    if let NodeEvent::Publish(publish) = &mut event {
        publish.group = group(partition);
    }
    cluster.event(1, event);
    ticket
}

/// Partitions whose entries wait for the leader's disk.
fn unflushed_groups(cluster: &Cluster) -> Vec<RaftGroupId> {
    let of = |job: &DiskJob| match job {
        DiskJob::Write(write) if !write.entries.is_empty() => Some(write.group),
        _ => None,
    };
    cluster.nodes[&1].disk.iter().filter_map(of).collect()
}

/// Advances time while each disk finishes one write per 50 ms.
fn advance_with_slow_disks(cluster: &mut Cluster, millis: u64) {
    cluster.nodes.values_mut().for_each(|node| node.disk_stalled = true);
    for _ in 0..millis / 50 {
        cluster.advance(50);
        for id in 1..=3 {
            while matches!(cluster.nodes[&id].disk.front(), Some(DiskJob::Token(_) | DiskJob::Canary)) {
                cluster.finish_disk_job(id);
            }
            cluster.finish_disk_job(id);
        }
    }
}

#[test]
fn a_busy_disk_keeps_its_leaderships_and_serves_partitions_in_order() {
    let flooded = |window| {
        let mut cluster = cluster_with_window(window);
        let tickets: Vec<Ticket> = (0..PARTITIONS).map(|n| publish(&mut cluster, n, 1, LARGE)).collect();
        advance_with_slow_disks(&mut cluster, 2_500);
        (cluster, tickets)
    };
    let (cluster, tickets) = flooded(WINDOW);
    assert_eq!(leaders(&cluster), PARTITIONS);
    let served = cluster.nodes[&1].answers.iter().filter(|(_, result)| result.is_ok()).map(|(ticket, _)| *ticket);
    assert_eq!(served.collect::<Vec<_>>(), tickets);
    assert_eq!(leaders(&flooded(u64::MAX).0), 0, "without a window the WAL's queue looks like a stall (B4)");
}

#[test]
fn a_partition_within_its_share_bypasses_the_queue() {
    let mut cluster = cluster_with_window(WINDOW);
    for partition in 1..PARTITIONS {
        publish(&mut cluster, partition, 1, LARGE);
    }
    publish(&mut cluster, 0, 1, 100);
    assert_eq!(unflushed_groups(&cluster), [1, 2, 3, 0].map(group));
}

#[test]
fn a_long_wait_for_the_window_sheds_load_until_it_ends() {
    let mut cluster = cluster_with_window(WINDOW);
    for partition in 0..PARTITIONS {
        publish(&mut cluster, partition, 1, LARGE);
    }
    let overload = |cluster: &Cluster| {
        let last = cluster.nodes[&1].core.partition(group(PARTITIONS - 1), cluster.now);
        last.expect("hosted").report.overload
    };
    let levels = [300, 250, 450, 1_500].map(|millis| {
        advance_with_slow_disks(&mut cluster, millis);
        overload(&cluster)
    });
    assert_eq!(levels, [OverloadLevel::None, OverloadLevel::Low, OverloadLevel::Normal, OverloadLevel::None]);
}

#[test]
fn partitions_without_a_majority_hold_none_of_the_window() {
    let mut cluster = cluster_with_window(WINDOW);
    cluster.dropped_groups = (1..PARTITIONS).map(group).collect();
    let tickets: Vec<Ticket> = (0..PARTITIONS).rev().map(|n| publish(&mut cluster, n, 1, LARGE)).collect();
    cluster.settle();
    let answered: Vec<&Ticket> = tickets.iter().filter(|ticket| cluster.answer(1, **ticket).is_some()).collect();
    assert_eq!(answered, [tickets.last().expect("many")], "and no time has passed");
}

#[test]
fn a_handoff_while_queued_for_the_window_loses_no_publish() {
    let mut cluster = cluster_with_window(WINDOW);
    let tickets: Vec<Ticket> = (0..PARTITIONS).rev().map(|n| publish(&mut cluster, n, 1, LARGE)).collect();
    cluster.plan_handoff(1, 2);
    cluster.advance(100);
    assert_eq!(leaders(&cluster), PARTITIONS - 1);
    assert!(tickets.iter().all(|ticket| cluster.receipt(1, *ticket).count == 1));
}
