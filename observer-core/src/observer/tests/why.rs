//! Tests of the explanations that `why` derives from the observers' state, during failovers and without a majority.

use std::collections::BTreeMap;

use super::harness::{TestCluster, SECRET};
use super::*;
use crate::why::{Diagnosis, Explanation};

fn leading(cluster: &TestCluster) -> Explanation {
    let leader = cluster.leader().expect("observers are led");
    cluster.cores[&leader].explain(group(), cluster.now).expect("the partition is known")
}

#[test]
fn a_serving_partition_names_its_leader_and_its_tenure() {
    let mut cluster = TestCluster::serving(1);
    cluster.run(Duration::from_secs(5));
    let explanation = leading(&cluster);
    let led = format!("n{}", led_by(&cluster, group()).get());
    assert_eq!(
        (explanation.state, explanation.leader.as_deref()),
        (Diagnosis::Serving, Some(led.as_str())),
        "{explanation:?}"
    );
    assert!(explanation.since.is_some_and(|span| span >= Duration::from_secs(5)), "{explanation:?}");
    assert!(explanation.remarks.is_empty(), "{explanation:?}");
    // A follower gives the same explanation, with a remark that it is not the leader.
    let other = cluster.cores.keys().copied().find(|id| Some(*id) != cluster.leader()).expect("three");
    let heard = cluster.cores[&other].explain(group(), cluster.now).expect("known");
    assert_eq!((heard.state, heard.leader), (Diagnosis::Serving, explanation.leader));
    let remarks = crate::why::observer_remarks(&cluster.cores[&other].observers(cluster.now));
    assert!(matches!(remarks.as_slice(), [remark] if remark.text.contains("does not lead")), "{remarks:?}");
}

#[test]
fn a_silent_leader_is_explained_from_the_suspicion_to_the_successor() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    cluster.disconnect(old, false);
    let mut seen: BTreeMap<Diagnosis, Explanation> = BTreeMap::new();
    for _ in 0..300 {
        cluster.step();
        let explanation = leading(&cluster);
        seen.entry(explanation.state).or_insert(explanation);
    }
    let electing = &seen[&Diagnosis::Electing];
    assert_eq!(electing.cause, Some(crate::arbiter::Cause::Silence));
    assert!(electing.what.contains(&format!("the leader n{} is silent", old.get())), "{electing:?}");
    assert!(electing.since.is_some_and(|span| span >= MS(1_400)), "{electing:?}");
    assert!(electing.waits_for.contains("the old leader has been silent"), "{electing:?}");
    cluster.nodes.values_mut().for_each(|node| node.campaigns = true);
    cluster.run_until("a successor", |w| w.all_led() && led_by(w, group()) != old);
    cluster.run(MS(600));
    let explanation = leading(&cluster);
    assert_eq!(explanation.state, Diagnosis::ServingDegraded, "{explanation:?}");
    assert!(explanation.remarks[0].text.starts_with(&format!("n{} is silent", old.get())), "{:?}", explanation.remarks);
}

#[test]
fn dead_processes_are_explained_with_their_exit_status() {
    let (mut cluster, old, second) = after_a_kill();
    // The last of three replicas cannot win an election.
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    cluster.disconnect(second, true);
    cluster.exit_notice(second, SECRET);
    cluster.run(MS(100));
    let explanation = leading(&cluster);
    assert_eq!(explanation.state, Diagnosis::NoMajority, "{explanation:?}");
    for node in [old, second] {
        let text = format!("n{} is down: its process is dead (exit notice, status -9)", node.get());
        assert!(explanation.remarks.iter().any(|remark| remark.text == text), "{text}: {:?}", explanation.remarks);
    }
}

#[test]
fn a_suspect_log_and_a_missing_replica_eventually_need_an_operator() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let other = (1..=3).map(NodeId).find(|node| *node != old).expect("three");
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    cluster.nodes.get_mut(&other).expect("there").reports.get_mut(&group()).expect("hosted").suspect_log = true;
    cluster.disconnect(old, true);
    cluster.exit_notice(old, SECRET);
    cluster.run(MS(700));
    assert_eq!(leading(&cluster).state, Diagnosis::SuspectLogs, "{:?}", leading(&cluster));
    cluster.run(Duration::from_secs(16));
    let explanation = leading(&cluster);
    assert_eq!(explanation.state, Diagnosis::NeedsOperator, "{explanation:?}");
    let log = format!("the log on n{}", other.get());
    assert!(explanation.remarks.iter().any(|remark| remark.text.starts_with(&log)), "{:?}", explanation.remarks);
}

#[test]
fn an_isolated_observer_reports_its_isolation_and_what_it_still_hears() {
    let mut cluster = TestCluster::serving(1);
    let all: Vec<NodeId> = cluster.cores.keys().copied().collect();
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        cluster.cut_links.insert((all[a], all[b]));
    }
    cluster.run(Duration::from_secs(4));
    let explanation = cluster.cores[&all[0]].explain(group(), cluster.now).expect("known");
    assert_eq!(explanation.state, Diagnosis::ServingWithoutObservers, "{explanation:?}");
    assert!(explanation.leader.is_some());
    let old = led_by(&cluster, group());
    cluster.disconnect(old, false);
    cluster.run(Duration::from_secs(4));
    let explanation = cluster.cores[&all[0]].explain(group(), cluster.now).expect("known");
    assert_eq!(explanation.state, Diagnosis::ObserversWithoutMajority, "{explanation:?}");
    assert!(explanation.what.contains("cannot reach observer 102 and observer 103"), "{}", explanation.what);
    let silent = format!("n{} is silent", old.get());
    assert!(explanation.remarks.iter().any(|remark| remark.text.contains(&silent)), "{:?}", explanation.remarks);
}

#[test]
fn a_draining_node_gets_a_remark() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let request = crate::observer::event::AdminRequest::Drain { node: format!("n{}", old.get()), draining: true };
    let ticket = cluster.send_admin(&request);
    cluster.run_until("the drain", |w| w.admin.contains_key(&ticket) && w.all_led() && led_by(w, group()) != old);
    cluster.run(MS(600));
    let explanation = leading(&cluster);
    assert_eq!(explanation.state, Diagnosis::Serving, "{explanation:?}");
    assert!(
        explanation.remarks.iter().any(|remark| remark.text.contains("is being drained")),
        "{:?}",
        explanation.remarks
    );
}
