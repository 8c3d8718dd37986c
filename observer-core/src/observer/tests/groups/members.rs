//! Tests of sessions and rebalances (protocol G5, G6).

use super::*;
use crate::observer::{GroupEventKind, RemovalCause};

/// A topic with four partitions, of which `m1` owns 0 and 1, and `m2` owns 2 and 3.
fn two_members() -> (TestCluster, TestMember, TestMember) {
    let mut cluster = TestCluster::serving(4);
    let (first, second) = (TestMember::join(&mut cluster, 1), TestMember::join(&mut cluster, 2));
    first.confirm(&mut cluster);
    assert_eq!((first.partitions(&cluster), second.partitions(&cluster)), (vec![0, 1], vec![2, 3]));
    cluster.group_events.clear();
    (cluster, first, second)
}

fn events(cluster: &TestCluster) -> Vec<(&str, GroupEventKind)> {
    cluster.group_events.iter().map(|event| (event.member.as_str(), event.kind)).collect()
}

#[test]
fn only_the_first_use_of_a_topic_changes_the_directory_version() {
    let mut cluster = TestCluster::serving(2);
    let first = TestMember::join(&mut cluster, 1);
    assert_eq!(first.partitions(&cluster), [0, 1]);
    assert_eq!(cluster.directives(), vec![vec![GroupDirective::new(GROUP.parse().unwrap())]; 2]);
    let version = cluster.directory().version();
    let mut second = TestMember::join(&mut cluster, 2);
    first.confirm(&mut cluster);
    second.close(&mut cluster, false);
    assert_eq!((cluster.member_names(), cluster.directory().version()), (vec!["m1".to_owned()], version));
}

#[test]
fn a_partition_moves_only_after_its_release() {
    let mut cluster = TestCluster::serving(4);
    let first = TestMember::join(&mut cluster, 1);
    let before = first.assignment(&cluster).unwrap();
    let second = TestMember::join(&mut cluster, 2);
    let revoking = first.assignment(&cluster).unwrap();
    assert_eq!(revoking.grants, before.grants[..2], "the other partitions keep their grants");
    // A heartbeat that predates the revocation releases nothing. Nor does one that still holds the grants.
    first.send(&mut cluster, MemberHeartbeat { group_epoch: before.group_epoch, ..Default::default() });
    let group_epoch = revoking.group_epoch;
    first.send(&mut cluster, MemberHeartbeat { group_epoch, held: before.grants.clone(), ..Default::default() });
    assert_eq!(second.grants(&cluster), []);
    let group = cluster.describe_group().unwrap();
    assert_eq!((group.state(), &group.members[0].revoking[..]), (v1::GroupState::Rebalancing, &[2, 3][..]));
    first.send(&mut cluster, MemberHeartbeat { group_epoch, held: before.grants[..3].to_vec(), ..Default::default() });
    assert_eq!(second.partitions(&cluster), [3]);
    first.confirm(&mut cluster);
    assert_eq!(second.partitions(&cluster), [2, 3]);
    assert!(second.grants(&cluster).iter().all(|grant| grant.epoch > before.grants[0].epoch));
    assert_eq!(cluster.describe_group().unwrap().state(), v1::GroupState::Stable);
}

#[test]
fn an_unreleased_partition_moves_after_the_revoke_timeout() {
    let mut cluster = TestCluster::serving(2);
    let mut first = TestMember::new(1);
    first.identity.revoke_timeout_ms = 4_000;
    first.connect(&mut cluster);
    let second = TestMember::join(&mut cluster, 2);
    cluster.run_with(&[&first, &second], MS(3_900));
    assert_eq!(second.grants(&cluster), []);
    cluster.run_with(&[&first, &second], MS(300));
    assert_eq!((first.partitions(&cluster), second.partitions(&cluster)), (vec![0], vec![1]));
    assert_eq!(events(&cluster)[2..], [("m1", GroupEventKind::RevokeTimedOut(PartitionNo(1)))]);
}

#[test]
fn a_closed_stream_moves_the_partitions_in_one_command() {
    let (mut cluster, mut first, second) = two_members();
    let applied = cluster.directory().applied().0;
    first.close(&mut cluster, false);
    assert_eq!(second.partitions(&cluster), [0, 1, 2, 3]);
    assert_eq!(cluster.directory().applied().0, applied.next());
    assert_eq!(events(&cluster), [("m1", GroupEventKind::Removed(RemovalCause::StreamClosed))]);
    assert_eq!(first.error(&cluster), Some(Reason::StaleMember), "the last response confirms the removal");
}

#[test]
fn a_silent_member_is_replaced_after_the_session_timeout_and_can_rejoin() {
    let (mut cluster, mut first, second) = two_members();
    cluster.run_with(&[&second], MS(2_900));
    assert_eq!(cluster.describe_group().unwrap().members[0].silent_ms, 2_900);
    cluster.run_with(&[&second], MS(200));
    assert_eq!((first.error(&cluster), second.partitions(&cluster)), (Some(Reason::StaleMember), vec![0, 1, 2, 3]));
    first.send(&mut cluster, MemberHeartbeat::default());
    assert_eq!(events(&cluster), [("m1", GroupEventKind::Removed(RemovalCause::SessionTimeout))]);
    first.connect(&mut cluster);
    second.confirm(&mut cluster);
    assert_eq!(first.partitions(&cluster), [2, 3]);
}

#[test]
fn a_timed_out_connection_leaves_the_member_its_session() {
    let (mut cluster, mut first, second) = two_members();
    let grants = first.grants(&cluster);
    first.close(&mut cluster, true);
    assert_eq!(first.error(&cluster), Some(Reason::Busy));
    cluster.run_with(&[&second], MS(2_500));
    first.connect(&mut cluster);
    assert_eq!(first.grants(&cluster), grants);
    first.close(&mut cluster, true);
    cluster.run_with(&[&second], MS(3_100));
    assert_eq!(events(&cluster), [("m1", GroupEventKind::Removed(RemovalCause::SessionTimeout))]);
}

#[test]
fn a_lost_grant_is_replaced_once() {
    let (mut cluster, first, _) = two_members();
    let before = first.grants(&cluster);
    first.send(&mut cluster, MemberHeartbeat { lost: vec![before[1]], ..Default::default() });
    let after = first.grants(&cluster);
    assert!(after[0] == before[0] && after[1].partition == 1 && after[1].epoch > before[1].epoch, "{after:?}");
    first.send(&mut cluster, MemberHeartbeat { lost: vec![before[1]], ..Default::default() });
    assert_eq!(first.grants(&cluster), after);
}

#[test]
fn a_member_cannot_end_the_grant_of_another() {
    let (mut cluster, first, second) = two_members();
    let lost = second.grants(&cluster);
    first.send(&mut cluster, MemberHeartbeat { lost: lost.clone(), ..Default::default() });
    assert_eq!(second.grants(&cluster), lost);
}

#[test]
fn a_heartbeat_is_echoed_and_its_slow_deliveries_are_described() {
    let (mut cluster, first, _) = two_members();
    let slow = vec![v1::SlowDelivery { partition: 1, offset: 7, elapsed_ms: 61_000 }; 20];
    first.send(&mut cluster, MemberHeartbeat { sequence: 9, slow: slow.clone(), ..Default::default() });
    assert_eq!(first.assignment(&cluster).unwrap().heartbeat_sequence, 9);
    assert_eq!(cluster.describe_group().unwrap().members[0].slow, slow[..16]);
}

#[test]
fn a_replaced_stream_removes_nothing() {
    let (mut cluster, mut old, _) = two_members();
    let new = TestMember::join(&mut cluster, 1);
    assert_eq!((old.error(&cluster), new.grants(&cluster)), (Some(Reason::Busy), old.grants(&cluster)));
    old.send(&mut cluster, MemberHeartbeat::default());
    old.close(&mut cluster, false);
    assert_eq!((new.error(&cluster), events(&cluster)), (None, vec![]));
}

#[test]
fn nothing_is_sent_before_the_commit_and_an_abandoned_join_is_removed_afterwards() {
    let mut cluster = TestCluster::serving(2);
    cluster.hold_commits(true);
    let (mut first, second) = (TestMember::join(&mut cluster, 1), TestMember::join(&mut cluster, 2));
    cluster.run(MS(200));
    assert!(cluster.responses.is_empty());
    first.close(&mut cluster, false);
    cluster.hold_commits(false);
    assert_eq!((cluster.member_names(), second.partitions(&cluster)), (vec!["m2".to_owned()], vec![0, 1]));
}

#[test]
fn a_new_leader_moves_nothing_and_gives_a_full_session_timeout() {
    let (mut cluster, mut first, _) = two_members();
    let (old, before) = (cluster.leader().unwrap(), first.grants(&cluster));
    cluster.run(MS(1_000));
    cluster.cut_links.extend(cluster.cores.keys().map(|other| (old, *other)).collect::<Vec<_>>());
    cluster.run_until("another leader", |w| w.cores.iter().any(|(id, core)| *id != old && core.is_leading()));
    cluster.run(MS(2_800));
    assert!(matches!(first.error(&cluster), Some(Reason::NoLeader | Reason::NotLeader)));
    first.close(&mut cluster, false);
    first.connect(&mut cluster);
    assert_eq!((first.grants(&cluster), events(&cluster)), (before, vec![]));
    cluster.run(MS(400));
    assert_eq!(events(&cluster), [("m2", GroupEventKind::Removed(RemovalCause::SessionTimeout))]);
}

#[test]
fn a_new_leader_finishes_a_revocation() {
    let mut cluster = TestCluster::serving(2);
    let (mut first, mut second) = (TestMember::join(&mut cluster, 1), TestMember::join(&mut cluster, 2));
    cluster.kill(cluster.leader().unwrap().get());
    cluster.run_until("another leader", |w| w.leader().is_some());
    first.connect(&mut cluster);
    second.connect(&mut cluster);
    assert_eq!(second.grants(&cluster), []);
    first.confirm(&mut cluster);
    assert_eq!(second.partitions(&cluster), [1]);
}

#[test]
fn a_pause_of_the_observers_removes_no_member() {
    let (mut cluster, mut first, second) = two_members();
    let leader = cluster.leader();
    cluster.now += MS(10_000);
    // The member gave up on its connection during the pause.
    first.close(&mut cluster, false);
    cluster.run(MS(2_000));
    assert_eq!((cluster.leader(), events(&cluster)), (leader, vec![]));
    cluster.run_with(&[&second], MS(1_200));
    assert_eq!(cluster.member_names(), ["m2"]);
}

#[test]
fn a_follower_sends_members_to_the_leader() {
    let mut cluster = TestCluster::serving(1);
    let follower = *cluster.cores.keys().find(|id| Some(**id) != cluster.leader()).unwrap();
    let mut member = TestMember::new(1);
    member.open(&mut cluster, follower);
    member.send(&mut cluster, MemberHeartbeat::default());
    assert_eq!((member.error(&cluster), member.responses(&cluster).len()), (Some(Reason::NotLeader), 1));
    assert_eq!(cluster.cores[&follower].list_groups().unwrap_err().reason, Reason::NotLeader);
}

#[test]
fn a_stream_without_a_heartbeat_times_out() {
    let mut cluster = TestCluster::serving(1);
    let (mut member, leader) = (TestMember::new(1), cluster.leader().unwrap());
    member.open(&mut cluster, leader);
    cluster.run(MS(3_100));
    assert_eq!(member.error(&cluster), Some(Reason::Busy));
}

#[test]
fn an_invalid_identity_is_refused_and_changes_nothing() {
    type Spoil = fn(&mut MemberIdentity);
    let mut cluster = TestCluster::serving(1);
    let applied = cluster.directory().applied();
    let cases: [(Spoil, Reason); 10] = [
        (|id| id.group = "_dlq".to_owned(), Reason::InvalidArgument),
        (|id| id.name = "a\nb".to_owned(), Reason::InvalidArgument),
        (|id| id.member_id = vec![0; 16].into(), Reason::InvalidArgument),
        (|id| id.member_id = vec![1; 15].into(), Reason::InvalidArgument),
        (|id| id.revoke_timeout_ms = 300_001, Reason::InvalidArgument),
        (|id| id.topic = "a b".to_owned(), Reason::InvalidArgument),
        (|id| id.topic_id = vec![1; 3].into(), Reason::InvalidArgument),
        (|id| id.topic = "other".to_owned(), Reason::UnknownTopic),
        (|id| id.topic_id = vec![1; 16].into(), Reason::StaleIncarnation),
        (|id| id.cluster_id = ClusterId(1).to_string(), Reason::ClusterMismatch),
    ];
    for (spoil, reason) in cases {
        let mut member = TestMember::new(1);
        spoil(&mut member.identity);
        member.connect(&mut cluster);
        assert_eq!(member.error(&cluster), Some(reason), "{:?}", member.identity);
    }
    assert_eq!((cluster.describe_group(), cluster.directory().applied()), (Err(Reason::UnknownGroup), applied));
}

#[test]
fn members_of_one_group_can_consume_different_topics() {
    let (mut cluster, first, _) = two_members();
    cluster.create_topic("default/u", 1, OperationId(2));
    let on_other_topic = |id| TestMember {
        identity: MemberIdentity { topic: "u".to_owned(), ..TestMember::new(id).identity },
        ..TestMember::new(id)
    };
    let (mut third, mut impostor) = (on_other_topic(3), on_other_topic(1));
    third.connect(&mut cluster);
    impostor.connect(&mut cluster);
    assert_eq!((third.partitions(&cluster), first.partitions(&cluster)), (vec![0], vec![0, 1]));
    assert_eq!((impostor.error(&cluster), first.error(&cluster)), (Some(Reason::InvalidArgument), None));
    let listed = cluster.cores[&cluster.leader().unwrap()].list_groups().unwrap().groups;
    assert_eq!((listed[0].members, listed[0].topics.join(" ")), (3, "default/t default/u".to_owned()));
}

#[test]
fn a_group_has_either_native_members_or_one_kafka_coordinator() {
    let mut cluster = TestCluster::serving(2);
    cluster.create_topic("default/u", 1, OperationId(2));
    let join = |cluster: &mut TestCluster, id, node, topic: &str| {
        let mut member = TestMember::new(id);
        (member.identity.kafka_coordinator, member.identity.topic) = (node, topic.to_owned());
        member.connect(cluster);
        member
    };
    let (mut first, mut second) = (join(&mut cluster, 1, 2, "t"), join(&mut cluster, 2, 2, "u"));
    assert_eq!((first.partitions(&cluster), second.partitions(&cluster)), (vec![0, 1], vec![0]));
    for (id, node) in [(3, 0), (4, 2), (5, 3)] {
        assert_eq!(join(&mut cluster, id, node, "t").error(&cluster), Some(Reason::GroupActive));
    }
    let client = v1::MemberDescription { name: "billing".to_owned(), ..Default::default() };
    first.send(&mut cluster, MemberHeartbeat { kafka_members: vec![client], ..Default::default() });
    assert_eq!(cluster.member_names(), ["billing", "m2"]);

    first.close(&mut cluster, false);
    second.close(&mut cluster, false);
    assert_eq!(join(&mut cluster, 6, 0, "t").partitions(&cluster), [0, 1]);
    assert_eq!(join(&mut cluster, 7, 2, "u").error(&cluster), Some(Reason::GroupActive));
}

#[test]
fn a_join_that_exceeds_a_limit_only_at_apply_is_refused() {
    let mut cluster = TestCluster::serving(1);
    // Without data nodes, the test does not send a directory to each of them for every group.
    (1..=3).for_each(|node| cluster.disconnect(NodeId(node), true));
    let mut members = Vec::new();
    cluster.hold_commits(true);
    for group in 0..=quorate_proto::groups::TOPIC_GROUPS_MAX {
        let mut member = TestMember::new(1);
        member.identity.group = format!("g{group}");
        member.connect(&mut cluster);
        members.push(member);
    }
    cluster.hold_commits(false);
    assert_eq!(members.pop().unwrap().error(&cluster), Some(Reason::LimitExceeded));
    assert!(members.iter().all(|member| member.partitions(&cluster) == [0]));
}

#[test]
fn deleting_a_topic_ends_its_members() {
    let (mut cluster, first, second) = two_members();
    cluster.delete_topic();
    cluster.run(MS(100));
    assert_eq!([first.error(&cluster), second.error(&cluster)], [Some(Reason::UnknownTopic); 2]);
    assert_eq!(events(&cluster)[0], ("m1", GroupEventKind::Removed(RemovalCause::TopicDeleted)));
    let group = cluster.describe_group().unwrap();
    assert_eq!((group.state(), group.topics), (v1::GroupState::Empty, vec![]));
}

#[test]
fn another_principal_cannot_take_over_a_member_id() {
    let (mut cluster, first, _) = two_members();
    let (observer, stream) = (first.observer, cluster.ticket());
    cluster.send(observer, ObserverEvent::MemberStreamOpened { stream, principal: "mallory".to_owned() });
    TestMember { observer, stream, ..TestMember::new(1) }.send(&mut cluster, MemberHeartbeat::default());
    let [v1::JoinResponse { kind: Some(Kind::Error(error)) }] = &cluster.responses[&stream][..] else { panic!() };
    assert_eq!(error.reason(), Reason::Forbidden);
    cluster.send(observer, ObserverEvent::MemberStreamClosed { stream, timed_out: false });
    first.confirm(&mut cluster);
    assert_eq!((first.partitions(&cluster), events(&cluster)), (vec![0, 1], vec![]));
}
