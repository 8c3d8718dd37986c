//! Tests of break-glass plans, and of exit notices from a copy of a node.

use quorate_proto::ids::Incarnation;
use quorate_proto::refusal::{Reason, Refusal};

use super::harness::{TestCluster, SECRET};
use super::*;
use crate::observer::event::AdminRequest;
use crate::observer::BreakGlassPlan;

fn plan(cluster: &TestCluster, node: NodeId) -> BreakGlassPlan {
    let leader = cluster.leader().expect("observers are led");
    let place = ("default/t", quorate_proto::ids::PartitionNo(0));
    cluster.cores[&leader]
        .break_glass_plan(cluster.now, place, &format!("n{}", node.get()))
        .expect("an operator is needed")
}

/// Disconnects the leader `old`, marks all logs but those of `old` and `trusted` as suspect, and waits until the
/// partition needs an operator (protocol B2).
fn lose_trusted_majority(cluster: &mut TestCluster, old: NodeId, trusted: NodeId) {
    for (id, node) in &mut cluster.nodes {
        node.campaigns = false;
        node.reports.values_mut().for_each(|report| report.suspect_log = ![old, trusted].contains(id));
    }
    cluster.disconnect(old, true);
    cluster.run(Duration::from_secs(40));
}

#[test]
fn a_plan_becomes_stale_once_it_would_abandon_replicas() {
    let mut cluster = TestCluster::new();
    cluster.start(1);
    let old = led_by(&cluster, group());
    let left: Vec<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != old).collect();
    lose_trusted_majority(&mut cluster, old, left[0]);
    let shown = plan(&cluster, left[0]);
    assert!(!shown.effect.join(" ").contains("abandoned"), "{:?}", shown.effect);
    cluster.disconnect(left[1], true);
    cluster.run(Duration::from_secs(2));
    let now = plan(&cluster, left[0]);
    assert!(now.effect.join(" ").contains("abandoned"), "{:?}", now.effect);
    assert_ne!(shown.token, now.token);
}

#[test]
fn a_plan_stays_valid_while_the_arbiter_proposes_another_permit() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let left = cluster.nodes.keys().copied().find(|node| *node != old).expect("three nodes");
    lose_trusted_majority(&mut cluster, old, left);
    let request = AdminRequest::BreakGlass {
        topic: "default/t".to_owned(),
        partition: quorate_proto::ids::PartitionNo(0),
        node: format!("n{}", left.get()),
        plan: plan(&cluster, left).token,
    };
    let leader = cluster.leader().expect("observers are led");
    let followers: Vec<NodeId> = cluster.cores.keys().copied().filter(|id| *id != leader).collect();
    // Run until just before the next permit, then block its flushes.
    let newest = |cluster: &TestCluster| cluster.cores[&leader].arbiter().permitted_at(group()).expect("there was one");
    let before = newest(&cluster);
    cluster.run_until("a permit", |w| newest(w) > before);
    cluster.run(MS(1_950));
    cluster.hung.extend(&followers);
    cluster.run_until("the next is proposed", |w| w.cores[&leader].arbiter().is_pending(group()));
    let first = cluster.send_admin(&request);
    followers.into_iter().for_each(|follower| cluster.resume_flushes(follower));
    let refusal = cluster.admin[&first].as_ref().expect_err("its epoch is taken");
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::Busy, false), "clients retry this automatically");
    let again = cluster.send_admin(&request);
    assert!(cluster.admin[&again].is_ok(), "{:?}", cluster.admin[&again]);
}

#[test]
fn the_exit_of_a_copy_does_not_prove_the_leader_dead() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let dead = |cluster: &TestCluster| cluster.directory().node(old).expect("registered").dead_incarnation;
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    // The observers lose contact with the leader, and a copy of its disk starts on another host.
    cluster.disconnect(old, true);
    let copy = cluster.nodes.get_mut(&old).expect("there");
    (copy.hello.incarnation, copy.hello.lock.boot_id) = (Incarnation(2), "elsewhere".to_owned());
    cluster.connect(old);
    cluster.run(MS(100));
    assert_eq!(cluster.directory().node(old).expect("registered").incarnation(), Incarnation(2));
    cluster.disconnect(old, true);
    let ticket = cluster.exit_notice(old, SECRET);
    let refused = |answer: &Result<(), Refusal>| answer.as_ref().is_err_and(|no| no.reason == Reason::RefusedUnsafe);
    assert!(cluster.exits[&ticket].iter().any(refused), "{:?}", cluster.exits);
    assert_eq!(dead(&cluster), Incarnation::ZERO);
    cluster.nodes.values_mut().for_each(|node| node.campaigns = true);
    cluster.run_until("a successor", |w| w.all_led() && led_by(w, group()) != old);
    let ticket = cluster.exit_notice(old, SECRET);
    assert!(cluster.exits[&ticket].iter().any(Result::is_ok), "{:?}", cluster.exits);
    assert_eq!(dead(&cluster), Incarnation(2));
}
