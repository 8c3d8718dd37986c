//! Tests of accepting a clock jump (protocol W5).

use quorate_consensus::directory::Directory;
use quorate_proto::time::LogTime;

use super::*;
use crate::observer::event::AdminRequest;

fn accept(cluster: &mut TestCluster, plan: &str) -> Result<DirectoryVersion, quorate_proto::refusal::Refusal> {
    let request = AdminRequest::AcceptTime { plan: plan.to_owned() };
    let ticket = cluster.send_admin(&request);
    cluster.run_until("an answer", |w| w.admin.contains_key(&ticket));
    cluster.admin[&ticket].clone()
}

fn last_time_accepted(cluster: &TestCluster) -> LogTime {
    let newest = cluster.sent.iter().rev().find_map(|(.., message)| match message {
        SessionDown::HeartbeatAck { time_accepted, .. } => Some(*time_accepted),
        _ => None,
    });
    newest.expect("heartbeats are acknowledged")
}

#[test]
fn an_accepted_time_plan_is_audited_and_sent_to_the_nodes() {
    let mut cluster = TestCluster::serving(1);
    cluster.run(MS(1_000));
    assert_eq!(last_time_accepted(&cluster), LogTime::ZERO);
    let leader = cluster.leader().expect("led");
    let shown = cluster.cores[&leader].time_plan(cluster.now).expect("a plan");
    assert_eq!(accept(&mut cluster, "0000-00").expect_err("no such plan").reason, Reason::PlanStale);
    accept(&mut cluster, &shown.token).expect("accepted");
    let at = cluster.directory().time_accepted();
    assert!(at >= shown.time, "{at} {}", shown.time);
    cluster.run(MS(1_500));
    assert_eq!(last_time_accepted(&cluster), at);
    assert_eq!(cluster.last_change().operation, "cluster accept-time");
    assert_eq!(accept(&mut cluster, &shown.token).expect_err("it was executed").reason, Reason::PlanStale);
}

#[test]
fn only_forward_jumps_advance_the_accepted_jump_time() {
    let mut cluster = TestCluster::serving(1);
    cluster.run(MS(2_000));
    let mut accept_after = |hours: i64| {
        cluster.wall_offset_us += hours * 3_600_000_000;
        cluster.run(MS(2_000));
        let leader = cluster.leader().expect("led");
        let shown = cluster.cores[&leader].time_plan(cluster.now).expect("a plan");
        accept(&mut cluster, &shown.token).expect("accepted");
        (cluster.directory().time_accepted(), cluster.directory().clock_jump_accepted())
    };
    assert_eq!(accept_after(0).1, LogTime::ZERO, "idle partitions would needlessly restart their retention");
    let (jump, remembered) = accept_after(25);
    assert_eq!((remembered, accept_after(0).1), (jump, jump), "a repeated acceptance does not change it");
    let (back, remembered) = accept_after(-24);
    assert_eq!(remembered, back);
    let kept = Directory::decode(&cluster.directory().encode_for_nodes()).expect("a copy");
    assert_eq!(kept.clock_jump_accepted(), back, "a data node's copy of the directory includes it");
}
