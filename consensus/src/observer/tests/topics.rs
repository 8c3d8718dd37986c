//! Deletion by a plan, restoration, and the end of the data.

use super::harness::DELETED_KEPT;
use super::*;
use crate::observer::event::AdminRequest;

const NAME: &str = "default/t";

fn delete(world: &mut World, plan: &str, operation: u128) -> Result<DirectoryVersion, quorate_proto::refusal::Refusal> {
    let (name, plan, principal) = (NAME.to_owned(), plan.to_owned(), "anonymous@test".to_owned());
    let request = AdminRequest::DeleteTopic { name, plan, operation: OperationId(operation), principal };
    let ticket = world.ask_admin(&request);
    world.until("an answer", |w| w.admin.contains_key(&ticket));
    world.admin[&ticket].clone()
}

fn plan(world: &World) -> crate::observer::DeletionPlan {
    let leader = world.leader().expect("led");
    world.cores[&leader].deletion_plan(world.now, NAME).expect("a plan")
}

/// What the nodes were told last: replicas to host, those of deleted topics marked, and replicas whose data may go.
fn told(world: &World, node: u64) -> (Vec<(GroupId, bool)>, Vec<GroupId>) {
    let said = world.said.iter().rev().filter(|(_, _, to, _)| *to == NodeId(node));
    let newest = said.filter_map(|(.., message)| match message {
        SessionDown::Assignments(all) => Some(all),
        _ => None,
    });
    let all = newest.max_by_key(|all| all.version).expect("it was told");
    let hosted = all.replicas.iter().map(|one| (one.group, one.deleted)).collect();
    (hosted, all.retired.iter().map(|(group, _)| *group).collect())
}

#[test]
fn a_topic_is_deleted_by_a_plan_and_audited() {
    let mut world = World::serving(1);
    let shown = plan(&world);
    assert!(shown.effect.iter().any(|line| line.contains("n1, n2, n3")), "{:?}", shown.effect);
    assert!(world.directory().topic_named(NAME).is_some(), "a plan does nothing");
    assert_eq!(delete(&mut world, "0000-00", 5).expect_err("no such plan").reason, Reason::PlanStale);
    delete(&mut world, &shown.token, 6).expect("deleted");
    assert!(world.directory().topic_named(NAME).is_none());
    let record = world.directory().audit().back().expect("audited").clone();
    assert_eq!((record.verb.as_str(), record.subject.as_str()), ("topic delete", NAME));
    assert_eq!(record.effect, shown.effect.join(" "));
    delete(&mut world, &shown.token, 6).expect("a repeated call is answered as the first");
    assert_eq!(delete(&mut world, &shown.token, 7).expect_err("another one").reason, Reason::UnknownTopic);
    assert_eq!(told(&world, 2).0, [(group(), true)]);
    // The plan was for that topic, not for a namesake.
    let made = world.create_topic(NAME, 1, OperationId(8));
    world.until("the namesake", |w| w.admin.contains_key(&made));
    assert_eq!(delete(&mut world, &shown.token, 9).expect_err("another topic").reason, Reason::PlanStale);
}

/// Asks for a topic of 300 partitions.
fn create_wide(world: &mut World, operation: u128, keys: Option<u32>) -> Result<(), quorate_proto::refusal::Refusal> {
    let ticket = world.ask_admin(&AdminRequest::CreateTopic {
        name: "default/wide".to_owned(),
        partitions: 300,
        operation: OperationId(operation),
        topic_id: TopicId(operation),
        retention: Retention { keys, ..Retention::default() },
    });
    world.until("an answer", |w| w.admin.contains_key(&ticket));
    world.admin[&ticket].clone().map(drop)
}

#[test]
fn keys_must_fit_the_smallest_node_and_the_disk_beside_those_that_are_still_to_come() {
    let mut world = World::serving(1);
    let tell = |world: &mut World, keys_max, held| {
        let node = world.nodes.get_mut(&NodeId(2)).expect("known");
        (node.free_bytes, node.keys_max, node.promised_keys_held) = (650_000_000, keys_max, held);
        world.beat(NodeId(2));
    };
    tell(&mut world, 4_000_000, 1_000_000);
    let refusal = create_wide(&mut world, 51, Some(20_000)).expect_err("six million beside one");
    assert!(
        refusal.what.contains("`node_keys_max` is 4000000") && refusal.action.contains("--keys 10000`"),
        "{refusal}"
    );
    tell(&mut world, 7_000_000, 0);
    let refusal = create_wide(&mut world, 52, Some(20_000)).expect_err("600 MB beside 100");
    assert!(refusal.what.contains("beside 95 MiB"), "{refusal}");
    tell(&mut world, 7_000_000, 1_000_000);
    create_wide(&mut world, 53, Some(20_000)).expect("the others have their room already");
}

#[test]
fn a_topic_whose_keys_do_not_fit_is_refused_and_one_that_says_how_many_is_made() {
    let ask = create_wide;
    let mut world = World::serving(1);
    let refusal = ask(&mut world, 53, None).expect_err("300 million keys on every node");
    assert!(refusal.action.contains("--keys 663333"), "{refusal}");
    let free = |world: &mut World, bytes| {
        world.nodes.values_mut().for_each(|node| node.free_bytes = bytes);
        [1, 2, 3].map(NodeId).into_iter().for_each(|node| world.beat(node));
    };
    free(&mut world, 3 << 30);
    let refusal = ask(&mut world, 58, Some(400_000)).expect_err("12 GB on disks that have 3 GiB free");
    assert!(refusal.what.contains("3072 MiB free") && refusal.action.contains("--keys 107374"), "{refusal}");
    ask(&mut world, 56, Some(100_000)).expect("made");
    free(&mut world, 3 << 30);
    let wide = AdminRequest::AlterTopic {
        name: "default/wide".to_owned(),
        change: RetentionChange { keys: Some(400_000), ..RetentionChange::default() },
        operation: OperationId(59),
        principal: String::new(),
    };
    let ticket = world.ask_admin(&wide);
    world.until("an answer", |w| w.admin.contains_key(&ticket));
    let refusal = world.admin[&ticket].clone().expect_err("9 GB more");
    assert!(refusal.action.contains("--keys 207374"), "with those that are promised: {refusal}");
    free(&mut world, 1 << 50);
    let kept = |world: &World| world.directory().topic_named("default/wide").expect("made").retention.keys;
    assert_eq!(kept(&world), Some(100_000));
    let alter = |world: &mut World, operation, keys| {
        let change = RetentionChange { keys: Some(keys), ..RetentionChange::default() };
        let (name, principal) = ("default/wide".to_owned(), String::new());
        let ticket =
            world.ask_admin(&AdminRequest::AlterTopic { name, change, operation: OperationId(operation), principal });
        world.until("an answer", |w| w.admin.contains_key(&ticket));
        world.admin[&ticket].clone()
    };
    alter(&mut world, 54, 1_000_000).expect_err("as many as were refused");
    alter(&mut world, 55, 500_000).expect("more than before");
    assert_eq!(kept(&world), Some(500_000));
    alter(&mut world, 57, 400_000).expect("less");
}

#[test]
fn the_data_of_a_deleted_topic_stay_for_their_time_whoever_leads_and_then_go() {
    let mut world = World::serving(1);
    let token = plan(&world).token;
    delete(&mut world, &token, 5).expect("deleted");
    let deleted = world.now;
    world.run(DELETED_KEPT / 2);
    // What the old leader counted and did not log is counted again.
    let old = world.leader().expect("led");
    for other in [101, 102, 103].map(NodeId).into_iter().filter(|other| *other != old) {
        world.cut.insert((old, other));
    }
    world.until("another leader", |w| w.cores.iter().any(|(node, core)| *node != old && core.is_leading()));
    world.cut.clear();
    world.until("one leader", |w| w.cores.values().filter(|core| core.is_leading()).count() == 1);
    world.until("the end", |w| w.directory().partitions().is_empty());
    assert!(world.now.since(deleted) >= DELETED_KEPT, "{:?}", world.now.since(deleted));
    world.run(MS(200));
    for node in 1..=3 {
        assert_eq!(told(&world, node), (Vec::new(), vec![group()]), "node {node} deletes its replica");
    }
}

#[test]
fn a_restored_topic_is_served_by_the_leader_that_it_had() {
    let mut world = World::serving(1);
    let leader = led_by(&world, group());
    let token = plan(&world).token;
    delete(&mut world, &token, 5).expect("deleted");
    world.run(Duration::from_secs(3));
    assert_eq!(led_by(&world, group()), leader, "its leases are renewed meanwhile");
    let (name, principal) = (NAME.to_owned(), String::new());
    let ticket = world.ask_admin(&AdminRequest::RestoreTopic { name, id: None, operation: OperationId(6), principal });
    world.until("an answer", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_ok());
    assert_eq!(world.directory().topic_named(NAME).map(|t| t.groups.clone()), Some(vec![group()]));
    assert_eq!(told(&world, 1).0, [(group(), false)]);
    world.run(DELETED_KEPT + Duration::from_secs(1));
    assert!(world.directory().topic_named(NAME).is_some(), "no time runs for it any more");
}
