//! Topics after their creation.

use std::time::Duration;

use quorate_proto::control::RetentionChange;

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);
const OPERATOR: &str = "anonymous@127.0.0.1";

impl Machine {
    fn order(&mut self, command: TopicCommand) -> Result<Applied, quorate_proto::refusal::Refusal> {
        self.apply(CommandKind::Topic(command)).result
    }

    fn delete(&mut self, topic: TopicId) {
        let (principal, effect) = (OPERATOR.to_owned(), "everything".to_owned());
        let done = self.order(TopicCommand::Delete { topic, keep: 72 * HOUR, principal, effect });
        assert_eq!(done, Ok(Applied::Altered));
    }

    fn restore(&mut self, topic: TopicId) -> Result<Applied, quorate_proto::refusal::Refusal> {
        self.order(TopicCommand::Restore { topic, principal: OPERATOR.to_owned() })
    }

    fn id(&self, name: &str) -> TopicId {
        self.0.topic_named(name).expect("a topic").id
    }

    fn hosted_by(&self, node: u64) -> Vec<(GroupId, bool)> {
        self.0.assignments_for(NodeId(node)).replicas.iter().map(|a| (a.group, a.deleted)).collect()
    }

    /// The directory after a round trip through a snapshot.
    fn stored(&self) -> Directory {
        Directory::decode(&self.0.encode()).expect("readable")
    }
}

fn with_topic() -> (Machine, TopicId) {
    let mut machine = Machine::new();
    machine.cluster();
    machine.topic("default/t", 1).result.expect("made");
    let id = machine.id("default/t");
    (machine, id)
}

#[test]
fn a_node_promises_to_remember_so_many_keys_and_no_more() {
    let mut machine = Machine::new();
    machine.cluster();
    let check = |machine: &Machine, name: &str, partitions: usize, least: u32| {
        let holders = [1, 2, 3].map(NodeId).repeat(partitions);
        machine.0.check_key_room(name, holders, least, |_| 200_000_000)
    };
    assert_eq!(check(&machine, "default/t", 200, 1_000_000), Ok(()));
    let refusal = check(&machine, "default/t", 201, 1_000_000).expect_err("one too many");
    assert_eq!(refusal.reason, Reason::InvalidArgument);
    assert!(refusal.what.contains("201000000") && refusal.action.contains("--keys 995024"), "{refusal}");
    machine.topic("default/t", 150).result.expect("made");
    machine.delete(machine.id("default/t"));
    let refusal = check(&machine, "default/other", 100, 1_000_000).expect_err("the deleted one may come back");
    assert!(refusal.action.contains("--keys 500000"), "{refusal}");
    assert_eq!(check(&machine, "default/other", 100, 500_000), Ok(()));
    let deleted = machine.0.deleted_topics().next().expect("one").id;
    machine.restore(deleted).expect("restored");
    assert_eq!(check(&machine, "default/t", 150, 1_333_333), Ok(()), "its own promise is the one that changes");
    // What is advised fits on every node, not only on the fullest.
    let holders = [1, 2, 3].map(NodeId).into_iter().chain([9; 3].map(NodeId));
    let refusal =
        machine.0.check_key_room("default/other", holders, 80_000_000, |_| 200_000_000).expect_err("far too many");
    assert!(refusal.action.contains("--keys 50000000"), "{refusal}");
    let refusal = check(&machine, "default/other", 6_000, 1_000_000).expect_err("far too many");
    assert!(refusal.action.contains("fewer partitions") && !refusal.action.contains("fits"), "{refusal}");
}

#[test]
fn other_settings_reach_the_nodes_and_leave_a_record() {
    let (mut machine, topic) = with_topic();
    assert!(machine.0.assignments_for(NodeId(1)).replicas[0].retention.is_forever());
    let change = RetentionChange { age: Some(Some(24 * HOUR)), bytes: None, keys: None };
    let before = machine.0.topology();
    machine.order(TopicCommand::Alter { topic, change, principal: OPERATOR.to_owned() }).expect("altered");
    assert!(machine.0.topology() > before, "nodes are told");
    let change = RetentionChange { age: None, bytes: Some(Some(1 << 30)), keys: None };
    machine.order(TopicCommand::Alter { topic, change, principal: OPERATOR.to_owned() }).expect("altered");
    let kept = machine.0.assignments_for(NodeId(1)).replicas[0].retention;
    assert_eq!(kept, Retention { age: Some(24 * HOUR), bytes: Some(1 << 30), keys: None });
    let record = machine.0.audit().back().expect("audited");
    assert_eq!((record.verb.as_str(), record.principal.as_str()), ("topic alter", OPERATOR));
    assert!(record.effect.contains("1 GiB") && record.effect.contains("before: for 1 d"), "{}", record.effect);
}

#[test]
fn a_deleted_topic_has_no_name_and_keeps_its_replicas_and_comes_back_as_it_was() {
    let (mut machine, old) = with_topic();
    machine.delete(old);
    assert!(machine.0.topic_named("default/t").is_none() && machine.0.topics().next().is_none());
    assert_eq!(machine.hosted_by(1), [(GroupId(2), true)]);
    assert!(machine.0.is_deleted(GroupId(2)));
    machine.topic("default/t", 1).result.expect("the name is free");
    let new = machine.id("default/t");
    assert_eq!(machine.hosted_by(1), [(GroupId(2), true), (GroupId(3), false)], "a new incarnation beside the old one");
    assert_eq!(machine.restore(old).expect_err("the name is taken").reason, Reason::AlreadyExists);
    machine.delete(new);
    assert_eq!(machine.0.deleted_named("default/t", None).expect_err("two").reason, Reason::InvalidArgument);
    assert_eq!(machine.0.deleted_named("default/t", Some(old)).expect("named").id, old);
    machine.restore(old).expect("restored");
    assert_eq!(machine.hosted_by(1), [(GroupId(2), false), (GroupId(3), true)]);
    assert_eq!(machine.id("default/t"), old);
    assert_eq!(machine.stored(), machine.0);
}

#[test]
fn the_data_go_when_no_time_is_left_and_a_node_that_was_away_hears_of_it() {
    let (mut machine, topic) = with_topic();
    machine.delete(topic);
    machine.order(TopicCommand::Age { topic, by: 71 * HOUR }).expect("aged");
    assert_eq!(machine.0.topic(topic).and_then(|t| t.deleted).map(|d| d.left), Some(HOUR));
    assert_eq!(machine.hosted_by(2).len(), 1);
    let replica = machine.replica(2);
    machine.order(TopicCommand::Age { topic, by: HOUR }).expect("aged");
    let told = machine.0.assignments_for(NodeId(2));
    assert_eq!((told.replicas.len(), told.retired), (0, vec![(GroupId(2), replica)]));
    assert!(machine.0.partitions().is_empty());
    assert_eq!(machine.restore(topic).expect_err("too late").reason, Reason::UnknownTopic);
    assert_eq!(machine.stored(), machine.0);
    // Its disk was replaced: nothing of it is left there.
    let mut empty = hello(2, 2);
    (empty.disk, empty.fresh) = (DiskId(99), true);
    machine.register(empty).result.expect("registers");
    assert!(machine.0.assignments_for(NodeId(2)).retired.is_empty());
}

#[test]
fn a_late_copy_of_a_call_changes_nothing() {
    let mut machine = Machine::new();
    machine.cluster();
    let make = || CommandKind::CreateTopic {
        name: "default/t".to_owned(),
        topic: TopicId(9),
        partitions: vec![[NodeId(1), NodeId(2), NodeId(3)]],
        retention: Retention::default(),
    };
    machine.apply_as(OperationId(1), make()).result.expect("made");
    let (principal, effect) = (OPERATOR.to_owned(), String::new());
    let delete = TopicCommand::Delete { topic: TopicId(9), keep: HOUR, principal, effect };
    let delete = CommandKind::Topic(delete);
    machine.apply_as(OperationId(2), delete.clone()).result.expect("deleted");
    let late = machine.apply_as(OperationId(1), make());
    assert_eq!((late.changed, late.result.expect_err("not made again").reason), (false, Reason::InvalidArgument));
    machine.restore(TopicId(9)).expect("restored");
    assert_eq!(machine.apply_as(OperationId(2), delete).result, Ok(Applied::Unchanged));
    assert!(machine.0.topic_named("default/t").is_some());
}
