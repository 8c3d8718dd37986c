//! The finalized feature level: a new cluster begins at what everybody understands, an old one waits for its operator.

use quorate_proto::entry::FIRST_LEVEL;

use super::harness::{hello, World};
use super::*;
use crate::observer::event::AdminRequest;

/// The level of an imagined next release.
const NEXT_LEVEL: FeatureLevel = FeatureLevel(FIRST_LEVEL.0 + 1);

fn upgrade_observers(world: &mut World) {
    world.cores.values_mut().for_each(|core| core.config_mut().me.level = NEXT_LEVEL);
}

/// The process of a node starts again, with another version.
fn start_again(world: &mut World, node: u64, incarnation: u64, level: FeatureLevel) {
    world.silence(NodeId(node), true);
    world.run(MS(50));
    world.nodes.get_mut(&NodeId(node)).expect("known").hello = Hello { level, ..hello(node, incarnation) };
    world.connect(NodeId(node));
    world.run(MS(500));
}

#[test]
fn a_new_cluster_uses_what_all_its_members_understand() {
    let mut world = World::new();
    upgrade_observers(&mut world);
    world.nodes.values_mut().for_each(|node| node.hello.level = NEXT_LEVEL);
    world.start(1);
    assert_eq!(world.directory().level(), NEXT_LEVEL);
    assert_eq!(world.directory().assignments_for(NodeId(1)).level, NEXT_LEVEL);
}

#[test]
fn an_upgrade_can_be_undone_until_an_operator_finalizes_it_and_he_is_told_who_is_older() {
    let mut world = World::serving(1);
    upgrade_observers(&mut world);
    world.run(MS(500));
    start_again(&mut world, 1, 2, NEXT_LEVEL);
    let ticket = world.ask_admin(&AdminRequest::Finalize);
    let refusal = world.admin[&ticket].clone().expect_err("two nodes are older");
    assert_eq!(refusal.reason, Reason::RefusedUnsafe);
    assert!(refusal.what.contains("n2") && refusal.what.contains("n3") && !refusal.what.contains("n1"), "{refusal}");
    start_again(&mut world, 1, 3, FIRST_LEVEL);
    assert_eq!(world.directory().node(NodeId(1)).expect("known").registered.level, FIRST_LEVEL, "undone");
    for node in 1..=3 {
        start_again(&mut world, node, 4, NEXT_LEVEL);
    }
    assert_eq!(world.directory().level(), FIRST_LEVEL, "nobody decides it by himself");
    let ticket = world.ask_admin(&AdminRequest::Finalize);
    world.until("the answer", |w| w.admin.contains_key(&ticket));
    assert!(world.admin[&ticket].is_ok());
    assert_eq!(world.directory().level(), NEXT_LEVEL);
    assert_eq!(crate::directory::Directory::decode(&world.directory().encode()).expect("reads").level(), NEXT_LEVEL);
    // There is no way back now.
    world.said.clear();
    start_again(&mut world, 1, 5, FIRST_LEVEL);
    let refused = |message: &SessionDown| matches!(message, SessionDown::Refused { reason, fatal: true, .. } if reason.contains("UNSUPPORTED_VERSION"));
    assert!(world.said.iter().any(|(_, _, to, message)| *to == NodeId(1) && refused(message)));
}
