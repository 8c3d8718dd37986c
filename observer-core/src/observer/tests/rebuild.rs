//! Tests of rebuilding the directory after all observers lost their disks (protocol M5).

use std::time::Duration;

use quorate_proto::control::LogIntegrity;
use quorate_proto::ids::{DirectoryVersion, NodeId, OperationId, PermitEpoch};
use quorate_proto::refusal::Reason;

use super::groups::TestMember;
use super::harness::TestCluster;
use super::{group, led_by, MS};
use crate::observer::event::AdminRequest;

const OBSERVERS: [u64; 3] = [101, 102, 103];

/// Restarts all observers on empty disks, and reconnects the data nodes.
pub(super) fn wiped(cluster: &mut TestCluster) {
    for observer in OBSERVERS {
        cluster.kill(observer);
    }
    for observer in OBSERVERS {
        cluster.wipe(observer);
        cluster.disks.get_mut(&NodeId(observer)).expect("there").id += u128::from(observer);
        cluster.start_observer(observer, LogIntegrity::Empty);
    }
    cluster.run_until("an empty directory", |w| w.leader().is_some() && w.all_logs_intact());
    for node in 1..=3 {
        cluster.connect(NodeId(node));
    }
    cluster.run(MS(600));
}

pub(super) fn plan(cluster: &TestCluster) -> Result<crate::observer::RebuildPlan, Reason> {
    let leader = cluster.leader().expect("leads");
    cluster.cores[&leader].rebuild_plan(cluster.now).map_err(|refusal| refusal.reason)
}

pub(super) fn rebuild(cluster: &mut TestCluster, plan: &str) -> Result<(), Reason> {
    let request = AdminRequest::Rebuild { plan: plan.to_owned() };
    let ticket = cluster.send_admin(&request);
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    cluster.admin[&ticket].clone().map(|_| ()).map_err(|refusal| refusal.reason)
}

#[test]
fn an_intact_directory_is_not_rebuilt() {
    let mut cluster = TestCluster::serving(1);
    assert_eq!(plan(&cluster).expect_err("a directory is there"), Reason::RefusedUnsafe);
    assert_eq!(rebuild(&mut cluster, "0000-00"), Err(Reason::RefusedUnsafe));
}

#[test]
fn an_empty_directory_does_not_register_nodes_with_a_newer_copy() {
    let mut cluster = TestCluster::serving(2);
    wiped(&mut cluster);
    assert!(cluster.directory().nodes().is_empty(), "no node is registered");
    let leader = cluster.leader().expect("leads");
    assert_eq!(cluster.cores[&leader].observers(cluster.now).nodes_ahead, ["n1", "n2", "n3"]);
    let ticket = cluster.create_topic("default/other", 1, OperationId(9));
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    assert_eq!(cluster.admin[&ticket].as_ref().map_err(|refusal| refusal.reason), Err(Reason::NeedsOperator));
}

/// The version of a new directory grows too. It must not register the nodes when it reaches their cached version.
#[test]
fn a_new_directory_stays_unrelated_when_its_version_catches_up() {
    let mut cluster = TestCluster::serving(2);
    let created_at = cluster.directory().created_at();
    wiped(&mut cluster);
    assert_ne!(cluster.directory().created_at(), created_at, "the directory has a new creation time");
    for node in cluster.nodes.values_mut() {
        node.hello.cached_directory_version = DirectoryVersion(1);
    }
    let leader = cluster.leader().expect("leads");
    for node in 1..=3 {
        cluster.connect(NodeId(node));
    }
    cluster.run(MS(2_000));
    assert!(cluster.directory().version() >= DirectoryVersion(1));
    assert!(cluster.directory().nodes().is_empty(), "no node is registered");
    assert_eq!(cluster.cores[&leader].observers(cluster.now).nodes_ahead, ["n1", "n2", "n3"]);
}

#[test]
fn a_rebuild_waits_for_old_leases_and_fences_everything_older() {
    let mut cluster = TestCluster::serving(2);
    let (before, leader_before) = (cluster.directory().clone(), led_by(&cluster, group()));
    let lease = before.partition(group()).and_then(|p| p.lease).expect("a lease");
    wiped(&mut cluster);
    assert_eq!(plan(&cluster).expect_err("a lease may still be valid"), Reason::RefusedUnsafe);
    cluster.run(Duration::from_secs(14));
    for node in cluster.nodes.values_mut() {
        for report in node.reports.values_mut() {
            report.seen_epoch = PermitEpoch(77);
        }
    }
    cluster.run(MS(600));
    let shown = plan(&cluster).expect("a plan");
    assert!(shown.effect[0].contains("cached on n1, n2, n3"), "{:?}", shown.effect);
    assert!(shown.effect.iter().any(|line| line.contains("continues to lead")), "{:?}", shown.effect);
    assert_eq!(rebuild(&mut cluster, "0000-00"), Err(Reason::PlanStale));
    assert!(cluster.directory().nodes().is_empty(), "showing a plan does nothing");
    rebuild(&mut cluster, &shown.token).expect("done");
    cluster.run_until("all led", TestCluster::all_led);
    let after = cluster.directory().clone();
    assert_eq!(led_by(&cluster, group()), leader_before, "the current leader continues");
    let partition = after.partition(group()).expect("there");
    assert_eq!(partition.replicas, before.partition(group()).expect("there").replicas);
    assert!(partition.permit_epoch > PermitEpoch(77) && partition.lease.expect("leased").term >= lease.term);
    assert!(after.version() > before.version() && after.topology_version() > before.topology_version());
    assert!(partition.open_permits.len() >= 3, "earlier permits count as open");
    assert!(cluster.last_change().operation.contains("observer rebuild"));
    assert_eq!(rebuild(&mut cluster, &shown.token), Err(Reason::RefusedUnsafe), "a second rebuild is refused");
    // New IDs lie above any that the lost observers may have issued.
    let newest = before.partitions().keys().max().copied().expect("some");
    let ticket = cluster.create_topic("default/new", 1, OperationId(10));
    cluster.run_until("the topic", |w| w.admin.contains_key(&ticket));
    let made = cluster.directory().topic_by_name("default/new").expect("made").groups[0];
    assert!(made.get() > newest.get() + 1_000, "{made}");
    // Elections still work, because the new permits have the highest epochs.
    cluster.disconnect(leader_before, true);
    cluster.exit_notice(leader_before, super::SECRET);
    cluster.run_until("another leader", |w| w.all_led() && led_by(w, group()) != leader_before);
}

#[test]
fn a_rebuild_keeps_consumer_groups_and_raises_their_epochs() {
    let mut cluster = TestCluster::serving(2);
    let mut first = TestMember::join(&mut cluster, 1);
    first.close(&mut cluster, false);
    // The nodes' copy predates this grant.
    let mut member = TestMember::join(&mut cluster, 2);
    let old = member.grants(&cluster)[0].epoch;
    wiped(&mut cluster);
    member.connect(&mut cluster);
    assert_eq!(member.error(&cluster), Some(Reason::Busy), "the member must retry, and not give up");
    cluster.run(Duration::from_secs(15));
    let shown = plan(&cluster).expect("a plan");
    rebuild(&mut cluster, &shown.token).expect("done");
    let (_, group) = cluster.directory().consumer_groups().iter().next().expect("the group survives");
    assert!(group.members.is_empty());
    member.connect(&mut cluster);
    assert!(member.grants(&cluster).iter().map(|grant| grant.epoch > old).eq([true, true]));
}

#[test]
fn a_rebuild_with_too_few_nodes_is_refused() {
    let mut cluster = TestCluster::serving(1);
    for observer in OBSERVERS {
        cluster.kill(observer);
    }
    for observer in OBSERVERS {
        cluster.wipe(observer);
        cluster.disks.get_mut(&NodeId(observer)).expect("there").id += u128::from(observer);
        cluster.start_observer(observer, LogIntegrity::Empty);
    }
    cluster.run_until("an empty directory", |w| w.leader().is_some() && w.all_logs_intact());
    assert_eq!(plan(&cluster).expect_err("no node has sent its copy"), Reason::RefusedUnsafe);
    cluster.connect(NodeId(1));
    cluster.run(Duration::from_secs(15));
    assert_eq!(plan(&cluster).expect_err("one of three replicas"), Reason::RefusedUnsafe);
    cluster.connect(NodeId(2));
    cluster.run(MS(600));
    assert!(plan(&cluster).expect("two of three").effect.iter().any(|line| line.contains("not connected: n3")));
}

#[test]
fn a_partition_without_a_majority_does_not_block_the_rebuild() {
    let mut cluster = TestCluster::serving(2);
    let groups: Vec<_> = cluster.directory().partitions().keys().copied().collect();
    let other = groups.into_iter().find(|known| *known != group()).expect("two partitions");
    let before = cluster.directory().partition(other).expect("there").permit_epoch;
    wiped(&mut cluster);
    cluster.run(Duration::from_secs(14));
    for node in [1, 2] {
        cluster.nodes.get_mut(&NodeId(node)).expect("there").reports.remove(&other);
    }
    cluster.run(MS(600));
    let shown = plan(&cluster).expect("a plan");
    assert!(shown.effect[1].contains("only 1 of 3 replicas report"), "{:?}", shown.effect);
    rebuild(&mut cluster, &shown.token).expect("done");
    let led = |w: &TestCluster| w.directory().partition(group()).is_some_and(|p| p.lease.is_some());
    cluster.run_until("the other one is led", led);
    let after = cluster.directory().partition(other).expect("there").permit_epoch;
    assert!(after.get() > before.get() + (1 << 40), "the epoch exceeds every permit of the lost observers: {after}");
}
