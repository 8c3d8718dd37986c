//! Tests of stalled and nearly full disks (protocol B4, B5). An affected observer transfers its leadership without
//! disturbing the partitions. A data node that is low on space hands off its leaders.

use std::time::Duration;

use quorate_consensus::space::DiskSample;
use quorate_proto::control::{DiskSpace, LeaseVerdict};
use quorate_proto::ids::{NodeId, OperationId};
use quorate_proto::v1::Reason;

use super::harness::TestCluster;
use super::{group, led_by};
use crate::observer::ObserverEvent;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// Changes the directory, so that the observers have something to flush.
fn change_directory(cluster: &mut TestCluster, number: u128) {
    cluster.create_topic(&format!("default/t{number}"), 1, OperationId(number));
}

#[test]
fn an_observer_with_a_stalled_disk_transfers_leadership_and_stays_follower() {
    let mut cluster = TestCluster::serving(3);
    let sick = cluster.leader().expect("one leads");
    cluster.hung.insert(sick);
    let since = cluster.now;
    change_directory(&mut cluster, 900);
    cluster.run_until("another leader", |w| w.leader().is_some_and(|leader| leader != sick));
    assert!(cluster.now.since(since) <= MS(1_200), "took {:?}", cluster.now.since(since));
    assert!(!cluster.cores[&sick].disk_ok());
    let verdicts = cluster.verdicts(since);
    assert!(verdicts.iter().all(|(_, verdict)| *verdict == LeaseVerdict::Granted), "no lease was lost: {verdicts:?}");
    for number in 901..920 {
        change_directory(&mut cluster, number);
        cluster.run(MS(250));
        assert_ne!(cluster.leader(), Some(sick));
    }
    cluster.resume_flushes(sick);
    cluster.run(MS(1_000));
    assert!(cluster.cores[&sick].disk_ok());
    assert_eq!(cluster.cores[&sick].directory().version(), cluster.directory().version(), "it caught up");
}

#[test]
fn an_observer_whose_disk_hangs_is_not_elected_when_the_leader_dies() {
    let mut cluster = TestCluster::serving(1);
    let dead = cluster.leader().expect("one leads");
    let mut others = cluster.cores.keys().copied().filter(|node| *node != dead).collect::<Vec<NodeId>>();
    let (sick, sound) = (others.remove(0), others.remove(0));
    cluster.hung.insert(sick);
    change_directory(&mut cluster, 900);
    cluster.run(MS(1_500));
    cluster.cores.remove(&dead);
    cluster.run(MS(5_000));
    assert_eq!(cluster.leader(), None, "an election needs a flush on both remaining observers");
    cluster.resume_flushes(sick);
    cluster.run_until("a leader", |w| w.leader().is_some());
    assert!(cluster.leader() == Some(sound) || cluster.leader() == Some(sick));
}

fn report_free_space(cluster: &mut TestCluster, observer: NodeId, bytes: u64) {
    cluster
        .send(observer, ObserverEvent::DiskSpaceMeasured(vec![DiskSample { bytes, inodes: None, ballast: 256 << 20 }]));
}

#[test]
fn a_data_node_low_on_space_hands_off_its_leaders() {
    let mut cluster = TestCluster::serving(3);
    let scarce = led_by(&cluster, group());
    let since = cluster.now;
    cluster.nodes.get_mut(&scarce).expect("there").disk_space = DiskSpace::Low;
    cluster.send_heartbeat(scarce);
    cluster.run_until("another leader", |w| led_by(w, group()) != scarce);
    assert!(cluster.now.since(since) <= MS(200), "took {:?}", cluster.now.since(since));
    assert!(cluster.permits(since).iter().all(|(_, _, permit)| permit.handoff.is_some()), "no election");
    cluster.nodes.values_mut().for_each(|node| node.disk_space = DiskSpace::Full);
    // Until every node has reported its full disk, the last one looks like a valid target.
    cluster.run(MS(2_000));
    let since = cluster.now;
    cluster.run(MS(10_000));
    assert_eq!(cluster.permits(since), vec![], "leaders stay when every disk is full");
}

#[test]
fn an_observer_low_on_space_transfers_leadership_or_refuses_new_topics() {
    let mut cluster = TestCluster::serving(1);
    let scarce = cluster.leader().expect("one leads");
    let since = cluster.now;
    report_free_space(&mut cluster, scarce, 1 << 30);
    cluster.run_until("another leader", |w| w.leader().is_some_and(|leader| leader != scarce));
    assert!(cluster.now.since(since) <= MS(200), "took {:?}", cluster.now.since(since));
    for observer in cluster.cores.keys().copied().collect::<Vec<NodeId>>() {
        report_free_space(&mut cluster, observer, 1 << 30);
    }
    cluster.run(MS(3_000));
    let leader = cluster.leader().expect("there is still a leader");
    cluster.run(MS(3_000));
    assert_eq!(cluster.leader(), Some(leader), "the leadership does not rotate");
    let ticket = cluster.create_topic("default/more", 1, OperationId(77));
    let refusal = cluster.admin[&ticket].clone().expect_err("refused");
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::StorageFull, false));
    assert!(cluster.all_led());
    report_free_space(&mut cluster, leader, 10 << 30);
    let ticket = cluster.create_topic("default/more", 1, OperationId(78));
    cluster.run_until("the topic", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
}
