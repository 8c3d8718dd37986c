//! Tests of resets, undos and deletions (protocol G3).

use quorate_proto::v1::{PartitionReset, ResetGroupRequest};

use super::*;

/// A reset of both partitions, whose records are 0 to 99, with one `(before, after)` for each.
fn request(cluster: &TestCluster, offsets: [(Option<u64>, Option<u64>); 2]) -> ResetGroupRequest {
    let partition = |(partition, (before, after))| PartitionReset {
        partition,
        before,
        after,
        low_watermark: 0,
        high_watermark: 100,
        skip: None,
    };
    ResetGroupRequest {
        group: GROUP.to_owned(),
        topic: "t".to_owned(),
        topic_id: cluster.directory().topic_by_name(TOPIC).unwrap().id.to_bytes().to_vec().into(),
        target: "latest".to_owned(),
        partitions: (0..).zip(offsets).map(partition).collect(),
        ..ResetGroupRequest::default()
    }
}

fn forward(cluster: &TestCluster) -> ResetGroupRequest {
    request(cluster, [(Some(5), Some(50)), (None, Some(100))])
}

fn undo(cluster: &TestCluster) -> ResetGroupRequest {
    ResetGroupRequest { undo: true, ..request(cluster, [(Some(60), Some(5)), (Some(100), None)]) }
}

/// Returns the request with its plan's token.
fn preview(cluster: &mut TestCluster, request: ResetGroupRequest) -> Result<ResetGroupRequest, Reason> {
    let (leader, now) = (cluster.leader().unwrap(), cluster.now);
    let shown = cluster.cores.get_mut(&leader).unwrap().plan_group_reset(now, &request).map_err(|no| no.reason)?;
    Ok(ResetGroupRequest { plan: shown.plan, ..request })
}

fn planned(
    cluster: &mut TestCluster,
    make: fn(&TestCluster) -> ResetGroupRequest,
) -> Result<ResetGroupRequest, Reason> {
    preview(cluster, make(cluster))
}

fn admin_request(request: &ResetGroupRequest) -> AdminRequest {
    AdminRequest::ResetGroup(Box::new(request.clone()))
}

fn execute(cluster: &mut TestCluster, request: &ResetGroupRequest) -> Result<(), Reason> {
    cluster.execute_admin(0, admin_request(request))
}

fn delete() -> AdminRequest {
    AdminRequest::DeleteGroup(Box::new(v1::DeleteGroupRequest { group: GROUP.to_owned(), ..Default::default() }))
}

fn offsets(cluster: &TestCluster) -> Vec<Option<u64>> {
    cluster.directives().iter().map(|all| all[0].offset.map(Offset::get)).collect()
}

#[test]
fn a_reset_sets_the_previewed_offsets_and_is_audited_once() {
    let mut cluster = TestCluster::serving(2);
    let mut reset = planned(&mut cluster, forward).unwrap();
    assert_eq!(cluster.describe_group(), Err(Reason::UnknownGroup), "a preview changes nothing");
    let shown = reset.partitions.clone();
    // More records have arrived since the preview.
    (reset.partitions[1].after, reset.partitions[1].high_watermark) = (Some(120), 120);
    for _ in 0..2 {
        cluster.execute_admin(7, admin_request(&reset)).unwrap();
    }
    assert_eq!(offsets(&cluster), [Some(50), Some(100)]);
    assert_eq!(cluster.cores[&cluster.leader().unwrap()].executed_group_reset(&reset), shown);
    let audit: Vec<_> = cluster
        .audit(v1::AuditChain::Admin)
        .into_iter()
        .skip(1)
        .map(|r| [&*r.operation, &r.principal, &r.effect])
        .collect();
    assert_eq!(
        audit,
        [[
            "group reset",
            "ops",
            "offsets by partition: 0: 5 -> 50, 1: none -> 100 (old offsets as the caller read them)"
        ]]
    );
    assert_eq!(execute(&mut cluster, &reset), Err(Reason::PlanStale), "a plan is executed only once");
    let grant = TestMember::join(&mut cluster, 1).grants(&cluster)[0];
    assert!(grant.reset_epoch == cluster.directives()[0][0].reset_epoch.get() && grant.epoch > grant.reset_epoch);
}

#[test]
fn an_undo_reverses_the_latest_reset_once() {
    let mut cluster = TestCluster::serving(2);
    assert_eq!(planned(&mut cluster, undo), Err(Reason::UnknownGroup));
    TestMember::join(&mut cluster, 1).close(&mut cluster, false);
    assert_eq!(planned(&mut cluster, undo), Err(Reason::InvalidArgument));
    let reset = planned(&mut cluster, forward).unwrap();
    execute(&mut cluster, &reset).unwrap();
    let reset_epoch = cluster.directives()[0][0].reset_epoch;
    TestMember::join(&mut cluster, 1).close(&mut cluster, false);
    let mut elsewhere = undo(&cluster);
    elsewhere.partitions[0].after = Some(6);
    assert_eq!(preview(&mut cluster, elsewhere), Err(Reason::InvalidArgument));
    let reversal = planned(&mut cluster, undo).unwrap();
    execute(&mut cluster, &reversal).unwrap();
    let directive = &cluster.directives()[1][0];
    assert!(directive.undo && directive.previous_epoch == reset_epoch && directive.reset_epoch > reset_epoch);
    assert_eq!(offsets(&cluster), [Some(5), None]);
    assert_eq!(cluster.last_change().operation, "group undo");
    assert_eq!(planned(&mut cluster, undo), Err(Reason::InvalidArgument));
}

#[test]
fn a_reset_and_its_undo_leave_the_directives_of_other_partitions_as_they_are() {
    let mut cluster = TestCluster::serving(2);
    let reset = planned(&mut cluster, forward).unwrap();
    execute(&mut cluster, &reset).unwrap();
    let other = cluster.directives()[1].clone();
    for (undo, before, after) in [(false, Some(50), Some(51)), (true, Some(51), Some(50))] {
        let mut partial = ResetGroupRequest { undo, ..request(&cluster, [(before, after); 2]) };
        partial.partitions.truncate(1);
        let partial = preview(&mut cluster, partial).unwrap();
        execute(&mut cluster, &partial).unwrap();
        assert_eq!((offsets(&cluster)[0], &cluster.directives()[1]), (after, &other));
    }
}

#[test]
fn an_invalid_reset_is_refused() {
    type Spoil = fn(&mut ResetGroupRequest);
    let mut cluster = TestCluster::serving(2);
    let cases: [(Spoil, Reason); 12] = [
        (|r| r.group = "a/b".to_owned(), Reason::InvalidArgument),
        (|r| r.target = "x".repeat(101), Reason::InvalidArgument),
        (|r| r.topic_id.clear(), Reason::InvalidArgument),
        (|r| r.partitions.clear(), Reason::InvalidArgument),
        (|r| r.partitions[1].partition = 2, Reason::InvalidArgument),
        (|r| r.partitions[0].skip = Some(7), Reason::InvalidArgument),
        (|r| r.partitions.reverse(), Reason::InvalidArgument),
        (|r| r.partitions[0].after = None, Reason::InvalidArgument),
        (|r| r.partitions[1].after = Some(101), Reason::OffsetOutOfRange),
        (|r| r.partitions[0].low_watermark = 51, Reason::OffsetOutOfRange),
        (|r| r.topic = "other".to_owned(), Reason::UnknownTopic),
        (|r| r.topic_id = vec![1; 16].into(), Reason::StaleIncarnation),
    ];
    for (spoil, reason) in cases {
        let mut request = forward(&cluster);
        spoil(&mut request);
        assert_eq!(preview(&mut cluster, request.clone()), Err(reason), "{request:?}");
    }
}

#[test]
fn a_reset_may_leave_a_missing_or_trimmed_offset_as_it_is() {
    let mut cluster = TestCluster::serving(2);
    let mut reset = request(&cluster, [(Some(5), Some(5)), (None, None)]);
    reset.partitions[0].low_watermark = 10;
    let reset = preview(&mut cluster, reset).unwrap();
    execute(&mut cluster, &reset).unwrap();
    assert_eq!(offsets(&cluster), [Some(5), None]);
}

#[test]
fn a_plan_is_stale_when_its_basis_has_changed() {
    let mut cluster = TestCluster::serving(2);
    let reset = planned(&mut cluster, forward).unwrap();
    let changes: [fn(&mut ResetGroupRequest); 6] = [
        |r| r.partitions.truncate(1),
        |r| r.plan = "0000-00".to_owned(),
        |r| r.group = "other".to_owned(),
        |r| r.target = "earliest".to_owned(),
        |r| r.partitions[1].before = Some(0),
        |r| r.partitions[0].low_watermark = 51,
    ];
    for change in changes {
        let mut changed = reset.clone();
        change(&mut changed);
        assert_eq!(execute(&mut cluster, &changed), Err(Reason::PlanStale), "{changed:?}");
    }
    TestMember::join(&mut cluster, 1).close(&mut cluster, false);
    assert_eq!(execute(&mut cluster, &reset), Err(Reason::PlanStale));
    let reset = planned(&mut cluster, forward).unwrap();
    cluster.now += Duration::from_secs(600);
    assert_eq!(execute(&mut cluster, &reset), Err(Reason::PlanStale));
    assert_eq!(cluster.last_change().operation, "topic create");
}

#[test]
fn a_member_blocks_resets_and_deletions_even_if_its_join_is_in_flight() {
    let mut cluster = TestCluster::serving(2);
    TestMember::join(&mut cluster, 1).close(&mut cluster, false);
    let reset = planned(&mut cluster, forward).unwrap();
    cluster.hold_commits(true);
    TestMember::join(&mut cluster, 1);
    let tickets = [cluster.send_admin(&admin_request(&reset)), cluster.send_admin(&delete())];
    assert!(tickets.iter().all(|ticket| !cluster.admin.contains_key(ticket)), "both were proposed");
    cluster.hold_commits(false);
    assert_eq!(tickets.map(|ticket| cluster.admin[&ticket].clone().unwrap_err().reason), [Reason::GroupActive; 2]);
    assert_eq!(planned(&mut cluster, forward), Err(Reason::GroupActive));
    assert_eq!(offsets(&cluster), [None, None]);
}

#[test]
fn a_re_created_group_keeps_the_epoch_of_its_deletion() {
    let mut cluster = TestCluster::serving(2);
    assert_eq!(cluster.execute_admin(0, delete()), Err(Reason::UnknownGroup));
    let reset = planned(&mut cluster, forward).unwrap();
    execute(&mut cluster, &reset).unwrap();
    let reset_epoch = cluster.directives()[0][0].reset_epoch;
    cluster.execute_admin(7, delete()).unwrap();
    let tombstone = cluster.directives()[0][0].clone();
    assert!(tombstone.deleted && tombstone.offset.is_none() && tombstone.reset_epoch > reset_epoch);
    assert_eq!(cluster.last_change().effect, "deleted the group's offsets in default/t");
    assert_eq!(execute(&mut cluster, &reset), Err(Reason::PlanStale), "the plan predates the deletion");
    let mut member = TestMember::join(&mut cluster, 1);
    assert_eq!(member.grants(&cluster)[0].reset_epoch, tombstone.reset_epoch.get());
    member.close(&mut cluster, false);
    cluster.execute_admin(7, delete()).expect("a late retry succeeds, and deletes nothing");
    assert_eq!(cluster.directives()[0], [GroupDirective { deleted: false, ..tombstone }]);
}

#[test]
fn a_restored_topic_keeps_its_groups_and_a_re_created_one_starts_clean() {
    let mut cluster = TestCluster::serving(2);
    let reset = planned(&mut cluster, forward).unwrap();
    execute(&mut cluster, &reset).unwrap();
    let before = cluster.directives();
    cluster.delete_topic();
    let name = TOPIC.to_owned();
    let restore = AdminRequest::RestoreTopic { name, id: None, operation: OperationId::NONE };
    cluster.execute_admin(0, restore).unwrap();
    assert_eq!(cluster.directives(), before);
    cluster.delete_topic();
    cluster.create_topic(TOPIC, 2, OperationId(2));
    assert_eq!(TestMember::join(&mut cluster, 1).grants(&cluster)[0].reset_epoch, 0);
    cluster.run_until("the purge", |w| w.directory().deleted_topics().next().is_none());
    assert_eq!(cluster.directory().consumer_groups().iter().map(|(_, group)| group.topics.len()).sum::<usize>(), 1);
}
