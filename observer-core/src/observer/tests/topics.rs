//! Tests of deleting, restoring and purging topics, and of the capacity for idempotency keys.

use super::harness::DELETED_RETENTION;
use super::*;
use crate::observer::event::{AdminRequest, Confirmation};

const NAME: &str = "default/t";

fn delete(
    cluster: &mut TestCluster,
    plan: &str,
    operation: u128,
) -> Result<DirectoryVersion, quorate_proto::refusal::Refusal> {
    let (name, plan) = (NAME.to_owned(), plan.to_owned());
    let request = AdminRequest::DeleteTopic { name, plan, operation: OperationId(operation) };
    let ticket = cluster.send_admin(&request);
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    cluster.admin[&ticket].clone()
}

fn plan(cluster: &TestCluster) -> crate::observer::TopicPlan {
    let leader = cluster.leader().expect("led");
    cluster.cores[&leader].deletion_plan(cluster.now, NAME).expect("a plan")
}

/// The node's latest assignments: the hosted groups, each with its `deleted` flag, and the retired groups.
fn last_assignments(cluster: &TestCluster, node: u64) -> (Vec<(RaftGroupId, bool)>, Vec<RaftGroupId>) {
    let said = cluster.sent.iter().rev().filter(|(_, _, to, _)| *to == NodeId(node));
    let newest = said.filter_map(|(.., message)| match message {
        SessionDown::Assignments(all) => Some(all),
        _ => None,
    });
    let all = newest.max_by_key(|all| all.version).expect("the node has assignments");
    let hosted = all.replicas.iter().map(|one| (one.group, one.deleted)).collect();
    (hosted, all.retired.iter().map(|(group, _)| *group).collect())
}

#[test]
fn a_topic_is_deleted_by_a_plan_and_audited() {
    let mut cluster = TestCluster::serving(1);
    let shown = plan(&cluster);
    assert!(shown.effect.iter().any(|line| line.contains("n1, n2, n3")), "{:?}", shown.effect);
    assert!(cluster.directory().topic_by_name(NAME).is_some(), "a plan does nothing");
    assert_eq!(delete(&mut cluster, "0000-00", 5).expect_err("no such plan").reason, Reason::PlanStale);
    delete(&mut cluster, &shown.token, 6).expect("deleted");
    assert!(cluster.directory().topic_by_name(NAME).is_none());
    let record = cluster.last_change().clone();
    assert_eq!((record.operation.as_str(), record.subject.as_str()), ("topic delete", NAME));
    assert!(record.effect.starts_with(&shown.effect.join(" ")), "{}", record.effect);
    delete(&mut cluster, &shown.token, 6).expect("a retry gets the same answer");
    assert_eq!(delete(&mut cluster, &shown.token, 7).expect_err("another one").reason, Reason::UnknownTopic);
    assert_eq!(last_assignments(&cluster, 2).0, [(group(), true)]);
    // The plan does not apply to a re-created topic with the same name.
    let made = cluster.create_topic(NAME, 1, OperationId(8));
    cluster.run_until("the re-created topic", |w| w.admin.contains_key(&made));
    assert_eq!(delete(&mut cluster, &shown.token, 9).expect_err("another topic").reason, Reason::PlanStale);
}

#[test]
fn only_a_recovered_topic_may_have_a_local_limit_without_tiering() {
    let mut cluster = TestCluster::serving(1);
    let recovery = quorate_proto::tiering::Recovery { origin: TopicId(77), groups: Vec::new() };
    for (id, recovery, expected) in [(51, None, Err(Reason::InvalidArgument)), (52, Some(recovery), Ok(()))] {
        let ticket = cluster.send_admin(&AdminRequest::CreateTopic {
            partitioner: Default::default(),
            recovery,
            name: "default/ledger".to_owned(),
            partitions: 1,
            operation: OperationId(id),
            topic_id: TopicId(id),
            retention: Retention { local_bytes: Some(1 << 20), ..Retention::default() },
        });
        cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
        assert_eq!(cluster.admin[&ticket].clone().map(drop).map_err(|refusal| refusal.reason), expected);
    }
}

/// Requests a topic with 300 partitions.
fn create_wide(
    cluster: &mut TestCluster,
    operation: u128,
    keys: Option<u32>,
) -> Result<(), quorate_proto::refusal::Refusal> {
    let ticket = cluster.send_admin(&AdminRequest::CreateTopic {
        partitioner: Default::default(),
        recovery: None,
        name: "default/wide".to_owned(),
        partitions: 300,
        operation: OperationId(operation),
        topic_id: TopicId(operation),
        retention: Retention { keys, ..Retention::default() },
    });
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    cluster.admin[&ticket].clone().map(drop)
}

#[test]
fn keys_must_fit_every_nodes_memory_and_unreserved_disk_space() {
    let mut cluster = TestCluster::serving(1);
    let report_capacity = |cluster: &mut TestCluster, keys_max, held| {
        let node = cluster.nodes.get_mut(&NodeId(2)).expect("known");
        (node.free_bytes, node.keys_max, node.promised_keys_held) = (650_000_000, keys_max, held);
        cluster.send_heartbeat(NodeId(2));
    };
    report_capacity(&mut cluster, 4_000_000, 1_000_000);
    let refusal = create_wide(&mut cluster, 51, Some(20_000)).expect_err("six million keys plus one million reserved");
    assert!(
        refusal.message.contains("`node_keys_max` is 4000000") && refusal.action.contains("--keys 10000`"),
        "{refusal}"
    );
    report_capacity(&mut cluster, 7_000_000, 0);
    let refusal = create_wide(&mut cluster, 52, Some(20_000)).expect_err("600 MB plus 100 MB reserved");
    assert!(refusal.message.contains("reserving 95 MiB"), "{refusal}");
    report_capacity(&mut cluster, 7_000_000, 1_000_000);
    create_wide(&mut cluster, 53, Some(20_000)).expect("the other topic's keys are already stored");
}

#[test]
fn a_topic_whose_keys_do_not_fit_is_refused_with_a_suggestion() {
    let ask = create_wide;
    let mut cluster = TestCluster::serving(1);
    let refusal = ask(&mut cluster, 53, None).expect_err("300 million keys on every node");
    assert!(refusal.action.contains("--keys 663333"), "{refusal}");
    let free = |cluster: &mut TestCluster, bytes| {
        cluster.nodes.values_mut().for_each(|node| node.free_bytes = bytes);
        [1, 2, 3].map(NodeId).into_iter().for_each(|node| cluster.send_heartbeat(node));
    };
    free(&mut cluster, 3 << 30);
    let refusal = ask(&mut cluster, 58, Some(400_000)).expect_err("12 GB on disks that have 3 GiB free");
    assert!(refusal.message.contains("3072 MiB free") && refusal.action.contains("--keys 107374"), "{refusal}");
    ask(&mut cluster, 56, Some(100_000)).expect("made");
    free(&mut cluster, 3 << 30);
    let wide = AdminRequest::AlterTopic {
        name: "default/wide".to_owned(),
        change: RetentionChange { keys: Some(400_000), ..RetentionChange::default() },
        confirmation: Confirmation::None,
        operation: OperationId(59),
    };
    let ticket = cluster.send_admin(&wide);
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    let refusal = cluster.admin[&ticket].clone().expect_err("9 GB more");
    assert!(refusal.action.contains("--keys 207374"), "the suggestion includes the reserved keys: {refusal}");
    free(&mut cluster, 1 << 50);
    let kept = |cluster: &TestCluster| cluster.directory().topic_by_name("default/wide").expect("made").retention.keys;
    assert_eq!(kept(&cluster), Some(100_000));
    let alter = |cluster: &mut TestCluster, operation, keys| {
        let change = RetentionChange { keys: Some(keys), ..RetentionChange::default() };
        let name = "default/wide".to_owned();
        let ticket = cluster.send_admin(&AdminRequest::AlterTopic {
            name,
            change,
            confirmation: Confirmation::None,
            operation: OperationId(operation),
        });
        cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
        cluster.admin[&ticket].clone()
    };
    alter(&mut cluster, 54, 1_000_000).expect_err("as many as were refused");
    alter(&mut cluster, 55, 500_000).expect("more than before");
    assert_eq!(kept(&cluster), Some(500_000));
    alter(&mut cluster, 57, 400_000).expect("less");
}

#[test]
fn a_deleted_topic_keeps_its_full_grace_period_across_leader_changes() {
    let mut cluster = TestCluster::serving(1);
    let token = plan(&cluster).token;
    delete(&mut cluster, &token, 5).expect("deleted");
    let deleted = cluster.now;
    cluster.run(DELETED_RETENTION / 2);
    // Time that the old observer leader counted but did not log is counted again.
    let old = cluster.leader().expect("led");
    for other in [101, 102, 103].map(NodeId).into_iter().filter(|other| *other != old) {
        cluster.cut_links.insert((old, other));
    }
    cluster.run_until("another leader", |w| w.cores.iter().any(|(node, core)| *node != old && core.is_leading()));
    cluster.cut_links.clear();
    cluster.run_until("one leader", |w| w.cores.values().filter(|core| core.is_leading()).count() == 1);
    cluster.run_until("the end", |w| w.directory().partitions().is_empty());
    assert!(cluster.now.since(deleted) >= DELETED_RETENTION, "{:?}", cluster.now.since(deleted));
    cluster.run(MS(200));
    for node in 1..=3 {
        assert_eq!(last_assignments(&cluster, node), (Vec::new(), vec![group()]), "node {node} deletes its replica");
    }
}

#[test]
fn a_restored_topic_keeps_its_leader() {
    let mut cluster = TestCluster::serving(1);
    let leader = led_by(&cluster, group());
    let token = plan(&cluster).token;
    delete(&mut cluster, &token, 5).expect("deleted");
    cluster.run(Duration::from_secs(3));
    assert_eq!(led_by(&cluster, group()), leader, "its leases are renewed meanwhile");
    let name = NAME.to_owned();
    let ticket = cluster.send_admin(&AdminRequest::RestoreTopic { name, id: None, operation: OperationId(6) });
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok());
    assert_eq!(cluster.directory().topic_by_name(NAME).map(|t| t.groups.clone()), Some(vec![group()]));
    assert_eq!(last_assignments(&cluster, 1).0, [(group(), false)]);
    cluster.run(DELETED_RETENTION + Duration::from_secs(1));
    assert!(cluster.directory().topic_by_name(NAME).is_some(), "the grace period has stopped");
}
