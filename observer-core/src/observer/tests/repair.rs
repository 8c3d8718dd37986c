//! Tests of replacing lost members (protocol M1, M2), which happens only when it is safe (protocol M4).

use quorate_proto::control::{ChangePhase, ChangeReport, Role};

use super::*;
use crate::observer::event::AdminRequest;

const REPAIR_AFTER: Duration = Duration::from_secs(30);

fn kill(cluster: &mut TestCluster, node: u64) {
    cluster.disconnect(NodeId(node), true);
    let ticket = cluster.exit_notice(NodeId(node), SECRET);
    cluster.run_until("the death is logged", |w| w.exits.contains_key(&ticket));
}

/// Reconnects the node with an empty disk.
fn wipe(cluster: &mut TestCluster, node: u64, incarnation: u64) {
    let data = cluster.nodes.get_mut(&NodeId(node)).expect("known");
    data.hello.incarnation = Incarnation(incarnation);
    data.hello.disk = DiskId(u128::from(node) + 1_000);
    data.hello.fresh = true;
    data.reports.clear();
    cluster.connect(NodeId(node));
}

fn follower(cluster: &TestCluster, group: RaftGroupId) -> NodeId {
    let leader = led_by(cluster, group);
    *cluster.nodes.keys().find(|node| **node != leader).expect("three nodes")
}

/// Makes the partition leader report its progress on the membership change.
fn report_change(
    cluster: &mut TestCluster,
    group: RaftGroupId,
    change: impl Fn(&quorate_proto::control::MembershipChange, &mut ChangeReport),
) {
    let leader = led_by(cluster, group);
    let Some(wanted) = cluster.directory().partition(group).and_then(|p| p.change) else { return };
    let members = cluster.directory().partition(group).expect("there").replicas.clone();
    let mut report = ChangeReport {
        task: wanted.task,
        phase: wanted.phase,
        voters: members.iter().map(|(replica, _)| *replica).collect(),
        ..ChangeReport::default()
    };
    change(&wanted, &mut report);
    let data = cluster.nodes.get_mut(&leader).expect("known");
    data.reports.get_mut(&group).expect("it leads").change = Some(report);
    cluster.send_heartbeat(leader);
    cluster.deliver_all();
}

#[test]
fn a_new_disk_needs_the_old_process_dead_and_a_higher_incarnation() {
    let mut cluster = TestCluster::serving(1);
    let mut other = hello(2, 9);
    other.disk = DiskId(77);
    other.fresh = true;
    let leader = cluster.leader().expect("led");
    let turned_away = |cluster: &mut TestCluster, hello: &Hello| {
        let session = cluster.ticket();
        cluster.send(leader, ObserverEvent::SessionOpened { session });
        let mut out = Vec::new();
        let now = cluster.now;
        let event = ObserverEvent::Session { session, message: Box::new(SessionUp::Hello(hello.clone())) };
        cluster.cores.get_mut(&leader).expect("known").handle(now, event, &mut out);
        out.into_iter().find_map(|effect| match effect {
            ObserverEffect::Session { message, .. } => match *message {
                SessionDown::Refused { fatal, raise_above, .. } => Some((fatal, raise_above)),
                _ => None,
            },
            _ => None,
        })
    };
    assert_eq!(turned_away(&mut cluster, &other), Some((false, None)), "another process of that node runs");
    kill(&mut cluster, 2);
    other.incarnation = Incarnation(1);
    assert_eq!(turned_away(&mut cluster, &other), Some((false, Some(Incarnation(1)))), "the incarnation is too low");
    other.incarnation = Incarnation(2);
    assert_eq!(turned_away(&mut cluster, &other), None);
}

#[test]
fn a_wiped_node_is_repaired_in_place_after_thirty_seconds() {
    let mut cluster = TestCluster::serving(1);
    let lost = follower(&cluster, group());
    let old = cluster.directory().partition(group()).and_then(|p| p.replica_on(lost)).expect("hosted");
    kill(&mut cluster, lost.get());
    wipe(&mut cluster, lost.get(), 2);
    cluster.run_until("the disk is known as lost", |w| {
        w.directory().partition(group()).is_some_and(|p| p.lost.contains(&old))
    });
    cluster.run(REPAIR_AFTER - Duration::from_secs(2));
    assert_eq!(cluster.directory().partition(group()).and_then(|p| p.change), None, "not yet");
    cluster.run(Duration::from_secs(3));
    let change =
        cluster.directory().partition(group()).and_then(|p| p.change).expect("the repair begins automatically");
    assert_eq!((change.remove, change.node, change.phase), (old, lost, ChangePhase::Learn));
    // The partition leader reports its progress.
    report_change(&mut cluster, group(), |wanted, report| report.learners = vec![wanted.add]);
    cluster.run(Duration::from_secs(2));
    let phase = |cluster: &TestCluster| cluster.directory().partition(group()).and_then(|p| p.change).map(|c| c.phase);
    assert_eq!(phase(&cluster), Some(ChangePhase::Learn), "it has not caught up");
    report_change(&mut cluster, group(), |wanted, report| {
        report.learners = vec![wanted.add];
        report.caught_up = true;
    });
    cluster.run_until("promotion", |w| phase(w) == Some(ChangePhase::Promote));
    report_change(&mut cluster, group(), |wanted, report| {
        report.voters.retain(|replica| *replica != wanted.remove);
        report.voters.push(wanted.add);
    });
    cluster.run_until("the end", |w| phase(w).is_none());
    let partition = cluster.directory().partition(group()).expect("there");
    assert_eq!(partition.replica_on(lost), Some(change.add));
    assert!(partition.lost.is_empty());
}

#[test]
fn nothing_is_repaired_while_another_member_is_not_healthy() {
    let mut cluster = TestCluster::serving(1);
    let lost = follower(&cluster, group());
    let leader = led_by(&cluster, group());
    let other = *cluster.nodes.keys().find(|node| **node != lost && **node != leader).expect("the third");
    cluster.nodes.get_mut(&other).expect("known").reports.get_mut(&group()).expect("hosted").suspect_log = true;
    kill(&mut cluster, lost.get());
    wipe(&mut cluster, lost.get(), 2);
    cluster.run(REPAIR_AFTER * 3);
    assert_eq!(cluster.directory().partition(group()).and_then(|p| p.change), None, "M4");
}

#[test]
fn a_quarantined_replica_is_repaired_but_a_dead_one_needs_a_spare() {
    let mut cluster = TestCluster::serving(1);
    let victim = follower(&cluster, group());
    kill(&mut cluster, victim.get());
    cluster.run(REPAIR_AFTER * 2);
    assert_eq!(cluster.directory().partition(group()).and_then(|p| p.change), None, "there is no spare node");
    let mut cluster = TestCluster::serving(1);
    let victim = follower(&cluster, group());
    cluster.nodes.get_mut(&victim).expect("known").reports.get_mut(&group()).expect("hosted").role = Role::Quarantined;
    cluster.run(REPAIR_AFTER + Duration::from_secs(2));
    let change = cluster.directory().partition(group()).and_then(|p| p.change).expect("repaired");
    assert_eq!(change.node, victim);
}

#[test]
fn a_change_is_cancelled_if_its_new_replica_loses_its_disk() {
    let mut cluster = TestCluster::serving(1);
    let lost = follower(&cluster, group());
    kill(&mut cluster, lost.get());
    wipe(&mut cluster, lost.get(), 2);
    cluster.run(REPAIR_AFTER + Duration::from_secs(2));
    let change =
        cluster.directory().partition(group()).and_then(|p| p.change).expect("the repair begins automatically");
    kill(&mut cluster, lost.get());
    let data = cluster.nodes.get_mut(&lost).expect("known");
    data.hello.disk = DiskId(4_000);
    data.hello.incarnation = Incarnation(3);
    data.reports.clear();
    cluster.connect(lost);
    cluster.run_until("the cancellation", |w| {
        let change = w.directory().partition(group()).and_then(|p| p.change);
        change.is_none_or(|c| c.phase == ChangePhase::Cancel)
    });
    report_change(&mut cluster, group(), |_, _| {});
    cluster.run_until("its end", |w| w.directory().task(change.task).is_some_and(|task| task.ended_at.is_some()));
    cluster.run(REPAIR_AFTER + Duration::from_secs(2));
    let again = cluster.directory().partition(group()).and_then(|p| p.change).expect("the next repair");
    assert!(again.task > change.task && again.add > change.add);
}

#[test]
fn a_member_that_is_being_removed_gets_no_permit() {
    let mut cluster = TestCluster::serving(1);
    let victim = follower(&cluster, group());
    cluster.nodes.get_mut(&victim).expect("known").reports.get_mut(&group()).expect("hosted").role = Role::Quarantined;
    cluster.run(REPAIR_AFTER + Duration::from_secs(2));
    report_change(&mut cluster, group(), |wanted, report| {
        report.learners = vec![wanted.add];
        report.caught_up = true;
    });
    let phase = |cluster: &TestCluster| cluster.directory().partition(group()).and_then(|p| p.change).map(|c| c.phase);
    cluster.run_until("promotion", |w| phase(w) == Some(ChangePhase::Promote));
    let change = cluster.directory().partition(group()).and_then(|p| p.change).expect("in progress");
    let since = cluster.now;
    let leader = led_by(&cluster, group()).get();
    kill(&mut cluster, leader);
    cluster.run(Duration::from_secs(5));
    let permits = cluster.permits(since);
    assert!(!permits.is_empty());
    assert!(permits.iter().all(|(_, _, permit)| permit.candidate != change.remove), "{permits:?}");
}

/// During a replacement in place the old replica is closed. With another lost member, a majority would be missing.
#[test]
fn a_requested_replacement_is_cancelled_when_another_member_is_lost() {
    let mut cluster = TestCluster::serving(1);
    let (leader, replaced) = (led_by(&cluster, group()), follower(&cluster, group()));
    let old = cluster.directory().partition(group()).and_then(|p| p.replica_on(replaced)).expect("hosted");
    let place = replaced.get().to_string();
    let (topic, partition) = ("default/t".to_owned(), PartitionNo(0));
    let ticket = cluster.send_admin(&AdminRequest::ReplaceReplica { topic, partition, from: place.clone(), to: place });
    cluster.run_until("it begins", |w| w.admin.contains_key(&ticket));
    let change = cluster.directory().partition(group()).and_then(|p| p.change).expect("asked for");
    let report = cluster.nodes.get_mut(&leader).and_then(|node| node.reports.get_mut(&group())).expect("hosted");
    (report.role, report.serving) = (Role::Quarantined, false);
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    cluster.run(REPAIR_AFTER - Duration::from_secs(2));
    assert_eq!(cluster.directory().partition(group()).and_then(|p| p.change), Some(change), "not yet");
    cluster.run_until("its end, without a leader", |w| {
        w.directory().task(change.task).is_some_and(|t| t.ended_at.is_some())
    });
    let partition = cluster.directory().partition(group()).expect("there");
    assert_eq!(partition.replica_on(replaced), Some(old), "the old replica is assigned again");
    assert!(!cluster.directory().task(change.task).expect("kept").cancel_reason.is_empty());
}

/// Cancelling a replacement in place restarts the node, which briefly stops its other replicas (protocol M4).
#[test]
fn cancelling_in_place_is_refused_while_another_partition_needs_the_node() {
    let mut cluster = TestCluster::serving(2);
    let place = follower(&cluster, group()).get().to_string();
    let (topic, partition) = ("default/t".to_owned(), PartitionNo(0));
    let ticket =
        cluster.send_admin(&AdminRequest::ReplaceReplica { topic, partition, from: place.clone(), to: place.clone() });
    cluster.run_until("it begins", |w| w.admin.contains_key(&ticket));
    let change = cluster.directory().partition(group()).and_then(|p| p.change).expect("asked for");
    let other = RaftGroupId(group().get() + 1);
    let third =
        (1..=3).map(NodeId).find(|n| n.get().to_string() != place && *n != led_by(&cluster, other)).expect("three");
    let suspect = |cluster: &mut TestCluster, suspect: bool| {
        cluster.nodes.get_mut(&third).and_then(|n| n.reports.get_mut(&other)).expect("hosted").suspect_log = suspect;
        cluster.send_heartbeat(third);
        cluster.deliver_all();
    };
    suspect(&mut cluster, true);
    let ticket = cluster.send_admin(&AdminRequest::CancelTask(change.task));
    let refusal = cluster.admin[&ticket].clone().expect_err("refused");
    assert!(refusal.message.contains("cannot spare"), "{refusal}");
    suspect(&mut cluster, false);
    let ticket = cluster.send_admin(&AdminRequest::CancelTask(change.task));
    cluster.run_until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{:?}", cluster.admin[&ticket]);
}

#[test]
fn a_change_is_cancelled_if_its_new_replica_has_a_suspect_log() {
    let mut cluster = TestCluster::serving(1);
    let victim = follower(&cluster, group());
    cluster.nodes.get_mut(&victim).expect("known").reports.get_mut(&group()).expect("hosted").role = Role::Quarantined;
    cluster.run(REPAIR_AFTER + Duration::from_secs(2));
    let change = cluster.directory().partition(group()).and_then(|p| p.change).expect("repaired");
    report_change(&mut cluster, group(), |wanted, report| report.learners = vec![wanted.add]);
    cluster.nodes.get_mut(&victim).expect("known").reports.get_mut(&group()).expect("hosted").suspect_log = true;
    cluster.run(REPAIR_AFTER + Duration::from_secs(2));
    let phase = cluster.directory().task(change.task).expect("kept").phase;
    assert_eq!(phase, ChangePhase::Cancel);
}
