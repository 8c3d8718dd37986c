//! Tests of altering, deleting, restoring and purging topics.

use std::time::Duration;

use quorate_proto::control::RetentionChange;
use quorate_proto::groups::TOPIC_GROUPS_MAX;

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

impl Fixture {
    fn apply_topic_command(&mut self, command: TopicCommand) -> Result<Applied, quorate_proto::refusal::Refusal> {
        self.apply(CommandKind::Topic(command)).result
    }

    fn delete(&mut self, topic: TopicId) {
        let done = self.apply_topic_command(TopicCommand::Delete { topic, grace_period: 72 * HOUR });
        assert_eq!(done, Ok(Applied::TopicChanged));
    }

    fn restore(&mut self, topic: TopicId) -> Result<Applied, quorate_proto::refusal::Refusal> {
        self.apply_topic_command(TopicCommand::Restore { topic })
    }

    fn id(&self, name: &str) -> TopicId {
        self.0.topic_by_name(name).expect("a topic").id
    }

    fn hosted_by(&self, node: u64) -> Vec<(RaftGroupId, bool)> {
        self.0.assignments_for(NodeId(node)).replicas.iter().map(|a| (a.group, a.deleted)).collect()
    }

    /// The directory after a round trip through a snapshot.
    fn round_trip(&self) -> Directory {
        Directory::decode(&self.0.encode()).expect("readable")
    }
}

fn with_topic() -> (Fixture, TopicId) {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/t", 1).result.expect("made");
    let id = fixture.id("default/t");
    (fixture, id)
}

#[test]
fn key_minimums_are_limited_by_each_nodes_capacity() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    let check = |fixture: &Fixture, name: &str, partitions: usize, min_keys: u32| {
        let holders = [1, 2, 3].map(NodeId).repeat(partitions);
        fixture.0.check_key_capacity(name, holders, min_keys, |_| 200_000_000, |_| 1_000_000)
    };
    assert_eq!(check(&fixture, "default/t", 200, 1_000_000), Ok(()));
    let refusal = check(&fixture, "default/t", 201, 1_000_000).expect_err("one too many");
    assert_eq!(refusal.reason, Reason::InvalidArgument);
    assert!(refusal.message.contains("201000000") && refusal.action.contains("--keys 995024"), "{refusal}");
    fixture.topic("default/t", 150).result.expect("made");
    fixture.delete(fixture.id("default/t"));
    let refusal = check(&fixture, "default/other", 100, 1_000_000).expect_err("the deleted topic can be restored");
    assert!(refusal.action.contains("--keys 500000"), "{refusal}");
    assert_eq!(check(&fixture, "default/other", 100, 500_000), Ok(()));
    let deleted = fixture.0.deleted_topics().next().expect("one").id;
    fixture.restore(deleted).expect("restored");
    assert_eq!(check(&fixture, "default/t", 150, 1_333_333), Ok(()), "the topic's own old minimum does not count");
    // The suggested number must fit on every node, not only on the fullest.
    let holders = [1, 2, 3].map(NodeId).into_iter().chain([9; 3].map(NodeId));
    let refusal = fixture
        .0
        .check_key_capacity("default/other", holders, 80_000_000, |_| 200_000_000, |_| 1_000_000)
        .expect_err("far too many");
    assert!(refusal.action.contains("--keys 50000000"), "{refusal}");
    let refusal = check(&fixture, "default/other", 6_000, 1_000_000).expect_err("far too many");
    assert!(refusal.action.contains("fewer partitions") && !refusal.action.contains("fits"), "{refusal}");
}

#[test]
fn altered_settings_reach_the_assignments_and_are_audited() {
    let (mut fixture, topic) = with_topic();
    assert!(fixture.0.assignments_for(NodeId(1)).replicas[0].retention.is_unlimited());
    let change = RetentionChange { age: Some(Some(24 * HOUR)), ..RetentionChange::default() };
    let before = fixture.0.topology_version();
    fixture.apply_topic_command(TopicCommand::Alter { topic, change, grace_period: Duration::ZERO }).expect("altered");
    assert!(fixture.0.topology_version() > before, "nodes get new assignments");
    let change = RetentionChange { bytes: Some(Some(1 << 30)), ..RetentionChange::default() };
    fixture.apply_topic_command(TopicCommand::Alter { topic, change, grace_period: Duration::ZERO }).expect("altered");
    let kept = fixture.0.assignments_for(NodeId(1)).replicas[0].retention;
    assert_eq!(kept, Retention { age: Some(24 * HOUR), bytes: Some(1 << 30), ..Retention::default() });
    let record = fixture.0.audit().records().last().expect("audited");
    assert_eq!((record.result.as_str(), record.at_us), ("OK", 5));
    assert!(record.effect.contains("1 GiB") && record.effect.contains("before: for 1 d"), "{}", record.effect);

    let change = RetentionChange { until_consumed: Some(true), trace_bytes: Some(0), ..RetentionChange::default() };
    fixture.apply_topic_command(TopicCommand::Alter { topic, change, grace_period: Duration::ZERO }).expect("altered");
    let expected = Retention { until_consumed: true, trace_bytes: Some(0), ..kept };
    assert_eq!(fixture.0.assignments_for(NodeId(1)).replicas[0].retention, expected);
    let effect = &fixture.0.audit().records().last().expect("audited").effect;
    let changed = "retain until consumed: true (before: false); trace history: off (before: 1 MiB per partition)";
    assert!(effect.ends_with(changed), "{effect}");
}

#[test]
fn a_deleted_topic_frees_its_name_keeps_its_replicas_and_is_restorable() {
    let (mut fixture, old) = with_topic();
    fixture.delete(old);
    assert!(fixture.0.topic_by_name("default/t").is_none() && fixture.0.topics().next().is_none());
    assert_eq!(fixture.hosted_by(1), [(RaftGroupId(2), true)]);
    assert!(fixture.0.is_deleted(RaftGroupId(2)));
    fixture.topic("default/t", 1).result.expect("the name is free");
    let new = fixture.id("default/t");
    assert_eq!(
        fixture.hosted_by(1),
        [(RaftGroupId(2), true), (RaftGroupId(3), false)],
        "the new topic has a new group ID"
    );
    assert_eq!(fixture.restore(old).expect_err("the name is taken").reason, Reason::AlreadyExists);
    fixture.delete(new);
    assert_eq!(fixture.0.deleted_topic_by_name("default/t", None).expect_err("two").reason, Reason::InvalidArgument);
    assert_eq!(fixture.0.deleted_topic_by_name("default/t", Some(old)).expect("named").id, old);
    fixture.restore(old).expect("restored");
    assert_eq!(fixture.hosted_by(1), [(RaftGroupId(2), false), (RaftGroupId(3), true)]);
    assert_eq!(fixture.id("default/t"), old);
    assert_eq!(fixture.round_trip(), fixture.0);
}

#[test]
fn a_topic_is_purged_after_its_grace_period_and_its_replicas_retired() {
    let (mut fixture, topic) = with_topic();
    fixture.delete(topic);
    fixture
        .apply_topic_command(TopicCommand::AdvanceGracePeriod { topic, started: LogTime(5), elapsed: 71 * HOUR })
        .expect("aged");
    assert_eq!(fixture.0.topic(topic).and_then(|t| t.deleted).map(|d| d.remaining), Some(HOUR));
    assert_eq!(fixture.hosted_by(2).len(), 1);
    let replica = fixture.replica(2);
    fixture
        .apply_topic_command(TopicCommand::AdvanceGracePeriod { topic, started: LogTime(5), elapsed: HOUR })
        .expect("aged");
    let assignments = fixture.0.assignments_for(NodeId(2));
    assert_eq!((assignments.replicas.len(), assignments.retired), (0, vec![(RaftGroupId(2), replica)]));
    assert!(fixture.0.partitions().is_empty());
    assert_eq!(fixture.restore(topic).expect_err("too late").reason, Reason::UnknownTopic);
    assert_eq!(fixture.round_trip(), fixture.0);
    // A replaced disk has no data left to delete.
    let mut empty = hello(2, 2);
    (empty.disk, empty.fresh) = (DiskId(99), true);
    fixture.register(empty).result.expect("registers");
    assert!(fixture.0.assignments_for(NodeId(2)).retired.is_empty());
}

#[test]
fn a_late_duplicate_of_a_topic_operation_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    let make = || CommandKind::CreateTopic {
        partitioner: Default::default(),
        recovery: None,
        name: "default/t".to_owned(),
        topic: TopicId(9),
        partitions: vec![[NodeId(1), NodeId(2), NodeId(3)]],
        retention: Retention::default(),
    };
    fixture.apply_as(OperationId(1), make()).result.expect("made");
    let delete = TopicCommand::Delete { topic: TopicId(9), grace_period: HOUR };
    let delete = CommandKind::Topic(delete);
    fixture.apply_as(OperationId(2), delete.clone()).result.expect("deleted");
    let late = fixture.apply_as(OperationId(1), make());
    assert_eq!((late.changed, late.result.expect_err("not re-created").reason), (false, Reason::InvalidArgument));
    fixture.restore(TopicId(9)).expect("restored");
    assert_eq!(fixture.apply_as(OperationId(2), delete).result, Ok(Applied::Unchanged));
    assert!(fixture.0.topic_by_name("default/t").is_some());
}

/// Recovers a topic of two partitions with the consumer groups `g0`, `g1` and so on.
fn recover(fixture: &mut Fixture, topic: TopicId, groups: usize) -> Result<Applied, Reason> {
    let command = CommandKind::CreateTopic {
        name: "default/recovered".to_owned(),
        topic,
        partitions: vec![[NodeId(1), NodeId(2), NodeId(3)]; 2],
        retention: Retention { tiered: true, local_age: Some(HOUR), ..Retention::default() },
        partitioner: Default::default(),
        recovery: Some(quorate_proto::tiering::Recovery {
            origin: TopicId(77),
            groups: (0..groups).map(|n| format!("g{n}").parse().expect("a name")).collect(),
        }),
    };
    fixture.apply(command).result.map_err(|refusal| refusal.reason)
}

#[test]
fn a_recovered_topic_is_created_with_all_its_groups_or_not_at_all() {
    let (mut fixture, _) = with_topic();
    assert_eq!(recover(&mut fixture, TopicId(9), TOPIC_GROUPS_MAX + 1), Err(Reason::LimitExceeded));
    assert_eq!((fixture.0.consumer_groups().iter().count(), fixture.0.partitions().len()), (0, 1));
    assert_eq!(recover(&mut fixture, TopicId(9), 2), Ok(Applied::TopicCreated(TopicId(9))));
    let replicas = fixture.0.assignments_for(NodeId(1)).replicas;
    let assigned: Vec<_> =
        replicas.iter().map(|one| (one.recovered_from == Some(TopicId(77)), one.consumer_groups.len())).collect();
    assert_eq!(assigned, [(false, 0), (true, 2), (true, 2)]);
    assert!(replicas.iter().map(|one| one.lost_through > LogTime::ZERO).eq([false, true, true]));
    assert_eq!(fixture.round_trip(), fixture.0);
}

#[test]
fn a_topic_is_listed_as_purged_only_after_its_grace_period_and_its_id_is_not_reused() {
    let (mut fixture, topic) = with_topic();
    fixture.delete(topic);
    assert_eq!(fixture.0.purged_topics().count(), 0, "it can still be restored");
    fixture
        .apply_topic_command(TopicCommand::AdvanceGracePeriod { topic, started: LogTime(5), elapsed: 72 * HOUR })
        .expect("aged");
    assert_eq!(fixture.round_trip().purged_topics().collect::<Vec<_>>(), [topic]);
    assert_eq!(recover(&mut fixture, topic, 0), Err(Reason::InvalidArgument), "its folder is being deleted");
}

#[test]
fn a_setting_that_keeps_less_is_enforced_only_after_its_grace_period() {
    let none = RetentionChange::default();
    let generous = RetentionChange { age: Some(Some(24 * HOUR)), until_consumed: Some(true), ..none };
    for change in [
        RetentionChange { age: Some(Some(HOUR)), ..none },
        RetentionChange { bytes: Some(Some(1 << 20)), ..none },
        RetentionChange { keys: Some(10_000), ..none },
        RetentionChange { until_consumed: Some(false), ..none },
        RetentionChange { trace_bytes: Some(0), ..none },
    ] {
        let (mut fixture, topic) = with_topic();
        let enforced = |fixture: &Fixture| fixture.0.assignments_for(NodeId(1)).replicas[0].retention;
        let advance = |started, elapsed| TopicCommand::AdvanceGracePeriod { topic, started: LogTime(started), elapsed };
        let confirmed = |change| TopicCommand::Alter { topic, change, grace_period: Duration::ZERO };
        fixture.apply_topic_command(confirmed(generous)).expect("altered");
        let before = enforced(&fixture);
        fixture.apply_topic_command(TopicCommand::Alter { topic, change, grace_period: 72 * HOUR }).expect("altered");
        assert!(fixture.0.audit().records().last().expect("audited").effect.contains("enforced in 72 h"));
        assert_eq!(Directory::decode(&fixture.0.encode()).as_ref(), Ok(&fixture.0));
        for command in
            [advance(5, 71 * HOUR), advance(4, HOUR), confirmed(RetentionChange { tiered: Some(false), ..none })]
        {
            fixture.apply_topic_command(command).expect("applied");
            assert_eq!(enforced(&fixture), before, "{change:?}");
        }
        let version = fixture.0.topology_version();
        fixture.apply_topic_command(advance(5, HOUR)).expect("aged");
        assert_eq!(enforced(&fixture), change.apply_to(before));
        assert!(fixture.0.topology_version() > version, "nodes get new assignments");
    }
}

#[test]
fn the_old_value_cancels_a_pending_setting_and_a_stricter_one_restarts_its_grace_period() {
    let (mut fixture, topic) = with_topic();
    let mut remaining_after = |age| {
        let change = RetentionChange { age: Some(age), ..RetentionChange::default() };
        fixture.apply_topic_command(TopicCommand::Alter { topic, change, grace_period: 72 * HOUR }).expect("altered");
        let advance = TopicCommand::AdvanceGracePeriod { topic, started: LogTime(5), elapsed: HOUR };
        fixture.apply_topic_command(advance).expect("aged");
        let topic = fixture.0.topic(topic).expect("it exists");
        assert_eq!((topic.retention.age, topic.requested_settings().age), (None, age));
        topic.grace_period().map(|period| period.remaining)
    };
    assert_eq!(remaining_after(Some(2 * HOUR)), Some(71 * HOUR));
    assert_eq!(remaining_after(Some(3 * HOUR)), Some(70 * HOUR));
    assert_eq!(remaining_after(Some(HOUR)), Some(71 * HOUR));
    assert_eq!(remaining_after(None), None);
}

#[test]
fn a_concurrent_call_that_reuses_an_operation_id_is_refused_at_apply() {
    let (mut fixture, topic) = with_topic();
    let delete = CommandKind::Topic(TopicCommand::Delete { topic, grace_period: HOUR });
    fixture.apply_as(crate::directory::operation_id(7, 1), delete).result.expect("deleted");
    let restore = CommandKind::Topic(TopicCommand::Restore { topic });
    let refusal = fixture.apply_as(crate::directory::operation_id(7, 2), restore).result.expect_err("another request");
    assert_eq!((refusal.reason, fixture.0.topics().count()), (Reason::InvalidArgument, 0));
}
