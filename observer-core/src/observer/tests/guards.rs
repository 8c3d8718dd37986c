//! Tests of the checks that protect every caller: operation IDs, plans, the object store and node removals.

use quorate_proto::access::{AclRule, PolicyChange, Resource, ResourcePattern, Right};
use quorate_proto::refusal::Refusal;
use quorate_proto::settings::OBJECT_STORE_ID;
use quorate_proto::v1::AuditChain;

use super::harness::DELETED_RETENTION;
use super::*;
use crate::observer::event::{AdminRequest, Caller, Confirmation};
use crate::observer::ObserverCore;

const NAME: &str = "default/t";

fn core(cluster: &TestCluster) -> &ObserverCore {
    &cluster.cores[&cluster.leader().expect("led")]
}

fn call_as(cluster: &mut TestCluster, principal: &str, operation: u128, request: AdminRequest) -> Result<(), Refusal> {
    let ticket = cluster.ticket();
    let caller = Caller { principal: principal.to_owned(), ..Caller::default() };
    let request = AdminRequest::Idempotent { operation: OperationId(operation), request: Box::new(request) };
    cluster.send(cluster.leader().expect("led"), ObserverEvent::Admin { ticket, caller, request });
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    cluster.admin[&ticket].clone().map(drop)
}

fn call(cluster: &mut TestCluster, request: AdminRequest) -> Result<(), Refusal> {
    call_as(cluster, "ops", 0, request)
}

fn alter(change: RetentionChange, confirmation: Confirmation) -> AdminRequest {
    AdminRequest::AlterTopic { name: NAME.to_owned(), change, confirmation, operation: OperationId::NONE }
}

fn create(name: &str, id: u128, retention: Retention) -> AdminRequest {
    AdminRequest::CreateTopic {
        name: name.to_owned(),
        partitions: 1,
        operation: OperationId::NONE,
        topic_id: TopicId(id),
        retention,
        partitioner: Default::default(),
        recovery: None,
    }
}

fn size_limit(bytes: u64) -> RetentionChange {
    RetentionChange { bytes: Some(Some(bytes)), ..RetentionChange::default() }
}

fn enforced_size(cluster: &TestCluster) -> Option<u64> {
    cluster.directory().assignments_for(NodeId(1)).replicas[0].retention.bytes
}

#[test]
fn an_operation_id_belongs_to_one_principal_and_one_request() {
    let mut cluster = TestCluster::serving(1);
    let rules = vec![AclRule::new("kim".parse().unwrap(), Right::Operate, ResourcePattern::cluster()).unwrap()];
    let grant = AdminRequest::Access(PolicyChange::Grant(rules.clone()));
    let revoke = AdminRequest::Access(PolicyChange::Revoke(rules));
    let has_right = |cluster: &TestCluster| {
        cluster.directory().access_policy().allows(&"kim".parse().unwrap(), Right::Operate, Resource::Cluster)
    };
    call_as(&mut cluster, "ann", 7, grant.clone()).expect("granted");
    for other in
        [revoke.clone(), alter(size_limit(1 << 20), Confirmation::None), create("default/u", 9, Retention::default())]
    {
        assert_eq!(
            call_as(&mut cluster, "ann", 7, other).expect_err("another request").reason,
            Reason::InvalidArgument
        );
    }
    assert!(has_right(&cluster));
    cluster.run_until("the refusals are audited", |w| w.audit(AuditChain::Denials).len() == 3);

    call_as(&mut cluster, "bob", 7, revoke).expect("another principal has its own IDs");
    assert!(!has_right(&cluster));
    call_as(&mut cluster, "ann", 7, grant).expect("a retry");
    assert!(!has_right(&cluster), "a late retry is not executed again");
}

#[test]
fn a_smaller_limit_needs_its_own_plan_or_waits_for_the_grace_period() {
    let mut cluster = TestCluster::serving(1);
    call(&mut cluster, alter(size_limit(9 << 20), Confirmation::None)).expect("recorded");
    cluster.run(DELETED_RETENTION - MS(500));
    assert_eq!(enforced_size(&cluster), None);
    cluster.run(MS(1_000));
    assert_eq!(enforced_size(&cluster), Some(9 << 20));

    let token = core(&cluster).change_plan(cluster.now, NAME, size_limit(5 << 20)).expect("a plan").token;
    let refusal = call(&mut cluster, alter(size_limit(1 << 20), Confirmation::Plan(token.clone())));
    assert_eq!(refusal.expect_err("another change").reason, Reason::PlanStale);
    call(&mut cluster, alter(size_limit(5 << 20), Confirmation::Plan(token))).expect("confirmed");
    assert_eq!(enforced_size(&cluster), Some(5 << 20));
}

#[test]
fn a_topic_counts_as_unused_only_by_reports_that_follow_the_call() {
    let mut cluster = TestCluster::serving(1);
    let called_at = cluster.now + MS(1);
    let is_unused =
        |cluster: &TestCluster| core(cluster).tightens_unused_topic(NAME, size_limit(1 << 20), Some(called_at));
    assert!(!is_unused(&cluster));
    cluster.run(MS(600));
    assert!(is_unused(&cluster));
    cluster.nodes.values_mut().flat_map(|node| node.reports.values_mut()).for_each(|r| r.high_watermark = Offset(1));
    cluster.run(MS(600));
    assert!(!is_unused(&cluster));
}

#[test]
fn tiering_needs_one_store_on_all_nodes_and_the_first_one_stays_the_clusters() {
    use ObjectStoreId::{Known, NotConfigured};
    let mut cluster = TestCluster::serving(1);
    let report = |cluster: &mut TestCluster, stores: [ObjectStoreId; 3]| {
        cluster.nodes.values_mut().zip(stores).for_each(|(node, store)| node.object_store = store);
        cluster.run(MS(700));
    };
    let recorded = |cluster: &TestCluster| cluster.directory().settings().number(OBJECT_STORE_ID);
    let tier = alter(RetentionChange { tiered: Some(true), ..RetentionChange::default() }, Confirmation::None);
    for stray in [NotConfigured, Known(6)] {
        report(&mut cluster, [Known(5), stray, Known(5)]);
        for request in [tier.clone(), create("default/u", 9, Retention { tiered: true, ..Retention::default() })] {
            let refusal = call(&mut cluster, request).expect_err("n2 differs");
            assert!(refusal.reason == Reason::RefusedUnsafe && refusal.message.starts_with("n2 "), "{refusal}");
        }
    }
    assert_eq!(recorded(&cluster), None, "no topic needs the store");
    report(&mut cluster, [Known(5); 3]);
    call(&mut cluster, tier).expect("all agree");
    cluster.run_until("the store is recorded", |w| recorded(w) == Some(5));
    assert!(core(&cluster).node_remarks(cluster.now).is_empty());

    report(&mut cluster, [Known(6); 3]);
    assert_eq!((recorded(&cluster), core(&cluster).node_remarks(cluster.now).len()), (Some(5), 3));
}

#[test]
fn a_removal_that_could_not_finish_is_refused_with_its_partitions() {
    let mut cluster = TestCluster::serving(1);
    cluster.connect(NodeId(4));
    cluster.run(MS(1_000));
    let preview =
        |cluster: &TestCluster, node: &str| core(cluster).scaling_layout(cluster.now, &[node.to_owned()]).map(drop);
    let kill = |cluster: &mut TestCluster, node| {
        cluster.disconnect(NodeId(node), true);
        cluster.run(MS(3_000));
    };
    kill(&mut cluster, 3);
    preview(&cluster, "n3").expect("a dead node can be removed");
    let refusal = preview(&cluster, "n1").expect_err("n4 cannot replace both n1 and n3");
    assert!(refusal.message.contains("too few healthy nodes"), "{refusal}");
    kill(&mut cluster, 2);
    let refusal = preview(&cluster, "n3").expect_err("only n1 is left");
    assert!(refusal.message.contains("no healthy majority (1): default/t/0"), "{refusal}");
    assert!(refusal.action.contains("keep the nodes' disks"), "{refusal}");
}

#[test]
fn dead_letter_topics_reserve_only_the_keys_that_they_use_and_a_purge_frees_them() {
    let mut cluster = TestCluster::serving(1);
    cluster.nodes.values_mut().for_each(|node| node.keys_max = 2_500_000);
    cluster.run(MS(600));
    for id in 10..20 {
        call(&mut cluster, create(&format!("dlq/g{id}"), id, Retention::default())).expect("it reserves nothing");
    }
    cluster.run_until("leaders", TestCluster::all_led);
    let group = cluster.directory().topic_by_name("dlq/g10").expect("created").groups[0];
    cluster.nodes.get_mut(&NodeId(1)).unwrap().reports.get_mut(&group).unwrap().high_watermark = Offset(600_000);
    cluster.run(MS(600));
    let other = create("default/u", 9, Retention::default());
    assert!(call(&mut cluster, other.clone()).expect_err("too many keys").message.contains("1600000 for other topics"));

    let name = "dlq/g10".to_owned();
    assert!(core(&cluster).purge_plan(cluster.now, &name, None).is_err(), "only a deleted topic can be purged");
    let plan = core(&cluster).deletion_plan(cluster.now, &name).expect("a plan").token;
    let delete = AdminRequest::DeleteTopic { name: name.clone(), plan: plan.clone(), operation: OperationId::NONE };
    call(&mut cluster, delete).expect("deleted");
    let purge = |plan| AdminRequest::PurgeTopic { name: name.clone(), id: None, plan };
    assert_eq!(call(&mut cluster, purge(plan)).expect_err("the plan of the deletion").reason, Reason::PlanStale);
    let plan = core(&cluster).purge_plan(cluster.now, &name, None).expect("a plan").token;
    call(&mut cluster, purge(plan)).expect("purged");
    assert_eq!(cluster.last_change().operation, "topic purge");
    call(&mut cluster, other).expect("the keys are free");
}
