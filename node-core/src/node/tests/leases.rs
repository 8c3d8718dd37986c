//! Lease requests, release notices and failover timings.

use quorate_proto::control::{LeaseVerdict, Role, SessionUp};
use quorate_proto::refusal::Reason;

use super::harness::{batch, Cluster, GROUP};
use crate::node::effect::ObserverTarget;
use crate::node::NodeEvent;

#[test]
fn the_first_lease_is_requested_immediately_after_the_election() {
    let mut cluster = Cluster::new();
    cluster.verdict = None;
    let elected_at = cluster.now;
    cluster.permit(1);
    cluster.settle();
    let (node, request) = cluster.lease_requests.first().expect("requested without waiting for a tick");
    assert_eq!((*node, request.sent, request.write_proof), (1, elected_at, true));
    assert_eq!(request.items[0].group, GROUP);
    assert!(!cluster.serving(1), "not before the lease is granted (F1)");
    let ticket = cluster.publish(1, batch(0, 0, 1));
    assert_eq!(cluster.refusal(1, ticket).reason, Reason::Fenced);
}

#[test]
fn a_leader_without_a_first_lease_steps_down_and_releases() {
    let mut cluster = Cluster::new();
    cluster.verdict = None;
    cluster.elect(1);
    assert_eq!(cluster.nodes[&1].view.role, Role::Leader);
    cluster.advance(1_100);
    assert_ne!(cluster.nodes[&1].view.role, Role::Leader);
    let released = |(to, up): &(ObserverTarget, SessionUp)| {
        *to == ObserverTarget::All && matches!(up, SessionUp::Release { group: GROUP, for_fence: false, .. })
    };
    assert!(cluster.nodes[&1].sent_to_observers.iter().any(released));
}

#[test]
fn a_superseded_leader_steps_down_at_once() {
    let mut cluster = Cluster::with_leader();
    cluster.verdict = Some(LeaseVerdict::Superseded);
    cluster.advance(5_200);
    assert!(!cluster.serving(1));
    assert_ne!(cluster.nodes[&1].view.role, Role::Leader);
}

#[test]
fn renewals_begin_at_five_seconds_and_prove_a_recent_flush() {
    let mut cluster = Cluster::with_leader();
    cluster.lease_requests.clear();
    cluster.advance(4_800);
    assert!(cluster.lease_requests.is_empty());
    assert_eq!(cluster.nodes[&1].canaries, 0);
    cluster.advance(400);
    assert_eq!(cluster.lease_requests.len(), 1);
    assert_eq!(cluster.nodes[&1].canaries, 1, "an idle node flushes a canary first (L4)");
    assert!(cluster.lease_requests[0].1.write_proof);
    cluster.advance(60_000);
    assert!(cluster.serving(1), "a healthy leader keeps serving");
}

#[test]
fn no_lease_is_requested_without_a_recent_flush() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(4_500);
    cluster.lease_requests.clear();
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = true;
    cluster.advance(900);
    assert!(cluster.lease_requests.is_empty());
}

#[test]
fn a_leader_without_observers_serves_only_until_its_lease_ends() {
    let mut cluster = Cluster::with_leader();
    cluster.verdict = None;
    cluster.advance(7_500);
    assert!(cluster.serving(1));
    cluster.advance(400);
    assert!(!cluster.serving(1), "8 s − 250 ms after the request was sent (L2)");
    cluster.advance(1_100);
    assert_ne!(cluster.nodes[&1].view.role, Role::Leader, "it must step down, or its voters would protect it (F3)");
}

#[test]
fn serving_stops_before_the_release_is_sent() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").trace.clear();
    cluster.event(1, NodeEvent::Shutdown);
    cluster.advance(50);
    let trace = &cluster.nodes[&1].trace;
    let at = |what: &str| trace.iter().position(|line| line == what).expect(what);
    assert!(at("stop serving") < at("release"), "{trace:?}");
}

#[test]
fn failover_timings_are_reported_after_the_first_acknowledgement() {
    let mut cluster = Cluster::with_leader();
    let phases = |cluster: &Cluster| {
        let sent = cluster.nodes[&1].sent_to_observers.iter();
        sent.filter_map(|(_, up)| if let SessionUp::FailoverTimings(timings) = up { Some(*timings) } else { None })
            .collect::<Vec<_>>()
    };
    assert!(phases(&cluster).is_empty());
    for n in 0..3 {
        cluster.publish(1, batch(0, n, 1));
        cluster.settle();
    }
    let timings = phases(&cluster);
    assert_eq!(timings.len(), 1);
    assert_eq!(timings[0].group, GROUP);
    assert!(timings[0].elected <= timings[0].noop_committed && timings[0].noop_committed <= timings[0].first_ack);
}
