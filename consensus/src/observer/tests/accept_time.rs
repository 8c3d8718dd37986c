//! Cluster time after a leap: accepted by a plan, told to every node (W5).

use super::*;
use crate::directory::Directory;
use crate::observer::event::AdminRequest;
use quorate_proto::time::LogTime;

fn accept(world: &mut World, plan: &str) -> Result<DirectoryVersion, quorate_proto::refusal::Refusal> {
    let request = AdminRequest::AcceptTime { plan: plan.to_owned(), principal: "anonymous@test".to_owned() };
    let ticket = world.ask_admin(&request);
    world.until("an answer", |w| w.admin.contains_key(&ticket));
    world.admin[&ticket].clone()
}

fn told(world: &World) -> LogTime {
    let newest = world.said.iter().rev().find_map(|(.., message)| match message {
        SessionDown::HeartbeatAck { time_accepted, .. } => Some(*time_accepted),
        _ => None,
    });
    newest.expect("beats are acknowledged")
}

#[test]
fn an_operator_accepts_cluster_time_by_a_plan_and_every_node_is_told() {
    let mut world = World::serving(1);
    world.run(MS(1_000));
    assert_eq!(told(&world), LogTime::ZERO);
    let leader = world.leader().expect("led");
    let shown = world.cores[&leader].time_plan(world.now).expect("a plan");
    assert_eq!(accept(&mut world, "0000-00").expect_err("no such plan").reason, Reason::PlanStale);
    accept(&mut world, &shown.token).expect("accepted");
    let at = world.directory().time_accepted();
    assert!(at >= shown.time, "{at} {}", shown.time);
    world.run(MS(1_500));
    assert_eq!(told(&world), at);
    assert_eq!(world.directory().audit().back().expect("audited").verb, "cluster accept-time");
    assert_eq!(accept(&mut world, &shown.token).expect_err("it was executed").reason, Reason::PlanStale);
}

#[test]
fn only_an_acceptance_after_a_leap_forward_is_remembered_as_one() {
    let mut world = World::serving(1);
    world.run(MS(2_000));
    let mut accept_after = |hours: i64| {
        world.wall_set_us += hours * 3_600_000_000;
        world.run(MS(2_000));
        let leader = world.leader().expect("led");
        let shown = world.cores[&leader].time_plan(world.now).expect("a plan");
        accept(&mut world, &shown.token).expect("accepted");
        (world.directory().time_accepted(), world.directory().leap_accepted())
    };
    assert_eq!(accept_after(0).1, LogTime::ZERO, "partitions at rest would age anew for nothing");
    let (leap, remembered) = accept_after(25);
    assert_eq!((remembered, accept_after(0).1), (leap, leap), "also when the operator repeats it");
    let (back, remembered) = accept_after(-24);
    assert_eq!(remembered, back);
    let kept = Directory::decode(&world.directory().for_nodes()).expect("a copy");
    assert_eq!(kept.leap_accepted(), back, "a directory that is rebuilt from a node's copy knows it");
}
