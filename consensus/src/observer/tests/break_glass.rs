//! What is taken back or refused because it would say more than is known: plans that were read, deaths of copies.

use quorate_proto::ids::Incarnation;
use quorate_proto::refusal::{Reason, Refusal};

use super::harness::{World, SECRET};
use super::*;
use crate::observer::event::AdminRequest;
use crate::observer::BreakGlassPlan;

fn plan(world: &World, node: NodeId) -> BreakGlassPlan {
    let leader = world.leader().expect("observers are led");
    let place = ("default/t", quorate_proto::ids::PartitionNo(0));
    world.cores[&leader].break_glass_plan(world.now, place, &format!("n{}", node.get())).expect("an operator is needed")
}

/// The leader is gone, and of the other two logs only `sound` may vote, until an operator is needed (B2).
fn strand(world: &mut World, old: NodeId, sound: NodeId) {
    for (id, node) in &mut world.nodes {
        node.obedient = false;
        node.reports.values_mut().for_each(|report| report.suspect_log = ![old, sound].contains(id));
    }
    world.silence(old, true);
    world.run(Duration::from_secs(40));
}

#[test]
fn a_plan_that_gave_nobody_up_does_not_stand_once_somebody_would_be() {
    let mut world = World::new();
    world.start(1);
    let old = led_by(&world, group());
    let left: Vec<NodeId> = world.nodes.keys().copied().filter(|node| *node != old).collect();
    strand(&mut world, old, left[0]);
    let shown = plan(&world, left[0]);
    assert!(!shown.effect.join(" ").contains("given up"), "{:?}", shown.effect);
    world.silence(left[1], true);
    world.run(Duration::from_secs(2));
    let now = plan(&world, left[0]);
    assert!(now.effect.join(" ").contains("given up"), "{:?}", now.effect);
    assert_ne!(shown.token, now.token);
}

#[test]
fn a_plan_stands_although_the_arbiter_is_logging_a_permit_that_elects_nobody() {
    let mut world = World::serving(1);
    let old = led_by(&world, group());
    let left = world.nodes.keys().copied().find(|node| *node != old).expect("three nodes");
    strand(&mut world, old, left);
    let request = AdminRequest::BreakGlass {
        topic: "default/t".to_owned(),
        partition: quorate_proto::ids::PartitionNo(0),
        node: format!("n{}", left.get()),
        plan: plan(&world, left).token,
        principal: "operator".to_owned(),
    };
    let leader = world.leader().expect("observers are led");
    let followers: Vec<NodeId> = world.cores.keys().copied().filter(|id| *id != leader).collect();
    // To just before the next permit, whose flushes then do not end.
    let newest = |world: &World| world.cores[&leader].arbiter().permitted_at(group()).expect("there was one");
    let before = newest(&world);
    world.until("a permit", |w| newest(w) > before);
    world.run(MS(1_950));
    world.hung.extend(&followers);
    world.until("the next is proposed", |w| w.cores[&leader].arbiter().is_pending(group()));
    let first = world.ask_admin(&request);
    followers.into_iter().for_each(|follower| world.unhang(follower));
    let refusal = world.admin[&first].as_ref().expect_err("its epoch is taken");
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::Busy, false), "clients repeat that by themselves");
    let again = world.ask_admin(&request);
    assert!(world.admin[&again].is_ok(), "{:?}", world.admin[&again]);
}

#[test]
fn the_end_of_a_copy_says_nothing_of_the_process_that_leads() {
    let mut world = World::serving(1);
    let old = led_by(&world, group());
    let dead = |world: &World| world.directory().node(old).expect("registered").dead;
    world.nodes.values_mut().for_each(|node| node.obedient = false);
    // The observers do not hear it any more; a copy of its disk starts on another host.
    world.silence(old, true);
    let copy = world.nodes.get_mut(&old).expect("there");
    (copy.hello.incarnation, copy.hello.lock.boot_id) = (Incarnation(2), "elsewhere".to_owned());
    world.connect(old);
    world.run(MS(100));
    assert_eq!(world.directory().node(old).expect("registered").incarnation(), Incarnation(2));
    world.silence(old, true);
    let told = world.exit_notice(old, SECRET);
    let refused = |answer: &Result<(), Refusal>| answer.as_ref().is_err_and(|no| no.reason == Reason::RefusedUnsafe);
    assert!(world.exits[&told].iter().any(refused), "{:?}", world.exits);
    assert_eq!(dead(&world), Incarnation::ZERO);
    world.nodes.values_mut().for_each(|node| node.obedient = true);
    world.until("a successor", |w| w.all_led() && led_by(w, group()) != old);
    let told = world.exit_notice(old, SECRET);
    assert!(world.exits[&told].iter().any(Result::is_ok), "{:?}", world.exits);
    assert_eq!(dead(&world), Incarnation(2));
}
