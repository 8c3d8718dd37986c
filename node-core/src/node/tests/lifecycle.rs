//! Observer sessions, node heartbeats, WAL faults, shutdown, misdirected messages and quarantine.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::effect::Note;
use quorate_proto::control::{Assignments, Role, SessionDown, SessionUp};
use quorate_proto::ids::{NodeId, RaftGroupId, ReplicaId};
use quorate_proto::refusal::Reason;
use quorate_proto::time::BootTime;

use super::harness::{assignments, batch, ms, Cluster, GROUP};
use super::host::DiskJob;
use crate::node::effect::ObserverTarget;
use crate::node::NodeEvent;

#[test]
fn a_session_starts_with_a_hello_and_a_full_heartbeat() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").sent_to_observers.clear();
    cluster.event(1, NodeEvent::SessionOpened(NodeId(102)));
    let (to, first) = cluster.nodes[&1].sent_to_observers.first().expect("a message to the observers");
    assert!(*to == ObserverTarget::One(NodeId(102)) && matches!(first, SessionUp::Hello(_)));
    cluster.settle();
    let heartbeats = cluster.heartbeats(1);
    assert!(!heartbeats[0].partial && heartbeats[0].reports.len() == 1);
    assert!(heartbeats[0].reports[0].serving);
}

#[test]
fn a_heartbeat_waits_for_its_token_to_pass_through_the_wal() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(1_000);
    let full = |cluster: &Cluster| cluster.heartbeats(2).iter().filter(|heartbeat| !heartbeat.partial).count();
    let before = full(&cluster);
    cluster.advance(1_000);
    assert_eq!(full(&cluster), before + 2, "every 500 ms");
    cluster.nodes.get_mut(&2).expect("a node").disk_stalled = true;
    let before = full(&cluster);
    cluster.advance(3_000);
    assert_eq!(full(&cluster), before, "B4: no free-running timer");
}

#[test]
fn a_stalled_wal_stops_serving_releases_and_reports() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = true;
    cluster.nodes.get_mut(&1).expect("a node").sent_to_observers.clear();
    cluster.publish(1, batch(0, 0, 1));
    cluster.advance(1_700);
    assert!(!cluster.serving(1));
    let reported = &cluster.nodes[&1].sent_to_observers;
    let stalled_for = reported.iter().find_map(|(_, up)| match up {
        SessionUp::Release { group: GROUP, flush_stall: stalled_for, .. } => Some(*stalled_for),
        _ => None,
    });
    assert!(
        stalled_for.expect("released") > Duration::from_secs(1),
        "the notice has the duration of the stall: {stalled_for:?}"
    );
    let heartbeats = cluster.heartbeats(1);
    let last = heartbeats.last().expect("reported at once");
    assert!(last.partial && !last.disk_ok && last.wal_age > Duration::from_secs(1));
    cluster.elect(2);
    assert!(cluster.serving(2));
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = false;
    cluster.advance(1_000);
    assert!(cluster.heartbeats(1).last().expect("heartbeats resume").disk_ok);
}

#[test]
fn a_process_pause_is_not_mistaken_for_a_wal_stall() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = true;
    cluster.advance(500);
    assert!(cluster.nodes[&1].disk.iter().any(|job| matches!(job, DiskJob::Token(_))), "a token is in flight");
    // The process is paused for 1.1 s. The flush ends meanwhile, but the tick is first in the mailbox.
    cluster.now += Duration::from_millis(1_100);
    cluster.event(1, NodeEvent::Tick);
    assert!(cluster.heartbeats(1).iter().all(|heartbeat| heartbeat.disk_ok));
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = false;
    cluster.settle();
    cluster.advance(500);
    assert!(cluster.heartbeats(1).iter().all(|heartbeat| heartbeat.disk_ok));
}

#[test]
fn a_failed_wal_stops_serving_and_releases() {
    let mut cluster = Cluster::with_leader();
    let ticket = cluster.publish(1, batch(0, 0, 1));
    cluster.event(1, NodeEvent::WalPoisoned);
    assert!(!cluster.serving(1));
    assert!(cluster.refusal(1, ticket).maybe_applied);
    assert!(cluster.nodes[&1].sent_to_observers.iter().any(|(_, up)| matches!(up, SessionUp::Release { .. })));
    assert!(!cluster.heartbeats(1).last().expect("reported").disk_ok);
    let late = cluster.publish(1, batch(0, 1, 1));
    assert!(!cluster.refusal(1, late).maybe_applied);
}

#[test]
fn a_change_is_reported_at_once() {
    let mut cluster = Cluster::new();
    cluster.nodes.get_mut(&2).expect("a node").sent_to_observers.clear();
    cluster.permit(1);
    cluster.settle();
    let heartbeats = cluster.heartbeats(2);
    let change =
        heartbeats.iter().find(|heartbeat| heartbeat.partial).expect("without waiting for the periodic heartbeat (P2)");
    assert_eq!(change.reports[0].leader, Some(ReplicaId(11)));
}

#[test]
fn shutdown_refuses_new_publishes_finishes_pending_ones_and_releases() {
    let mut cluster = Cluster::with_leader();
    let before = cluster.publish(1, batch(0, 0, 1));
    cluster.event(1, NodeEvent::Shutdown);
    let after = cluster.publish(1, batch(0, 1, 1));
    let refusal = cluster.refusal(1, after);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::Handoff, false));
    cluster.settle();
    cluster.receipt(1, before);
    cluster.advance(50);
    assert_eq!(cluster.nodes[&1].core.status(cluster.now).leaders, 0);
    cluster.advance(500);
    assert!(cluster.heartbeats(1).last().expect("a heartbeat").draining);
    cluster.elect(2);
    assert!(cluster.serving(2));
}

#[test]
fn a_release_is_repeated_in_every_new_session() {
    let mut cluster = Cluster::with_leader();
    cluster.event(1, NodeEvent::Shutdown);
    cluster.advance(50);
    cluster.nodes.get_mut(&1).expect("a node").sent_to_observers.clear();
    cluster.event(1, NodeEvent::SessionOpened(NodeId(103)));
    let again = |(to, up): &(ObserverTarget, SessionUp)| {
        *to == ObserverTarget::One(NodeId(103)) && matches!(up, SessionUp::Release { group: GROUP, .. })
    };
    assert!(cluster.nodes[&1].sent_to_observers.iter().any(again));
}

#[test]
fn a_release_is_repeated_with_heartbeats_for_a_limited_time() {
    let mut cluster = Cluster::with_leader();
    cluster.event(1, NodeEvent::Shutdown);
    cluster.advance(2_000);
    let releases = |cluster: &Cluster| {
        let reported = cluster.nodes[&1].sent_to_observers.iter();
        reported.filter(|(_, up)| matches!(up, SessionUp::Release { .. })).count()
    };
    assert!(releases(&cluster) >= 4, "the observer leader that heard it may be gone");
    cluster.advance(2_000);
    let by_then = releases(&cluster);
    cluster.advance(5_000);
    assert_eq!(releases(&cluster), by_then);
}

/// Delivers an append after `change` has modified it. It must be answered as stale, and must not be stepped.
fn assert_answered_as_stale(change: impl FnOnce(&mut quorate_consensus::envelope::Envelope)) {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 1));
    let (from, to, mut envelope) = cluster.wire.pop_front().expect("an append is in flight");
    cluster.wire.clear();
    let log_end = cluster.nodes[&to].core.partition(GROUP, cluster.now).expect("hosted").report.last_index;
    change(&mut envelope);
    let (group, sender, receiver) = (envelope.group, envelope.from, envelope.to);
    cluster.event(to, NodeEvent::Peer { from: NodeId(from), envelope: Box::new(envelope) });
    assert_eq!(cluster.nodes[&to].core.status(cluster.now).counters.misdirected, 1);
    let (answerer, asker, answer) = cluster.wire.pop_front().expect("an answer");
    assert_eq!((answerer, asker), (to, from));
    assert!(answer.stale && cluster.wire.is_empty(), "nothing else is sent");
    assert_eq!((answer.group, answer.from, answer.to), (group, receiver, sender));
    let now = cluster.now;
    let report = |cluster: &Cluster, id: u64| cluster.nodes[&id].core.partition(GROUP, now).expect("hosted").report;
    assert_eq!(report(&cluster, to).last_index, log_end, "it was stepped");
    // The sender only records the response. It neither steps nor answers it.
    let before = report(&cluster, from);
    cluster.event(from, NodeEvent::Peer { from: NodeId(to), envelope: Box::new(answer) });
    assert_eq!(cluster.nodes[&from].core.status(cluster.now).counters.stale_answers, 1);
    assert!(matches!(cluster.nodes[&from].notes.last(), Some(Note::RejectedAsStale { by }) if *by == NodeId(to)));
    assert_eq!(report(&cluster, from), before);
    assert!(cluster.wire.is_empty(), "an answer was answered");
}

#[test]
fn a_message_for_an_unknown_group_is_answered_stale() {
    assert_answered_as_stale(|envelope| envelope.group = RaftGroupId(99));
}

#[test]
fn a_message_for_another_replica_is_answered_stale() {
    assert_answered_as_stale(|envelope| {
        envelope.to = ReplicaId(77);
        envelope.message.to = 77;
    });
}

#[test]
fn a_message_from_a_non_member_is_answered_stale() {
    assert_answered_as_stale(|envelope| {
        envelope.from = ReplicaId(5);
        envelope.message.from = 5;
    });
}

#[test]
fn a_node_cannot_speak_for_the_replica_of_another() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 1));
    let (leader, to, append) = cluster.wire.pop_front().expect("an append is in flight");
    let other_follower = if to == 2 { 3 } else { 2 };
    cluster.dropped_groups.insert(GROUP);
    let mut log_grows = |from: u64| {
        let log_end = cluster.report(to).last_index;
        cluster.wire.clear();
        cluster.event(to, NodeEvent::Peer { from: NodeId(from), envelope: Box::new(append.clone()) });
        // A report covers only flushed entries.
        cluster.settle();
        cluster.report(to).last_index > log_end
    };
    assert!(!log_grows(other_follower));
    assert!(log_grows(leader));
}

#[test]
fn a_message_from_an_old_incarnation_is_answered_stale() {
    assert_answered_as_stale(|envelope| envelope.from_incarnation = quorate_proto::ids::Incarnation(0));
}

#[test]
fn an_assignment_opens_a_replica_once() {
    let mut cluster = Cluster::with_leader();
    for version in [1, 2] {
        cluster.observer_sends(1, SessionDown::Assignments(assignments(1, version)));
    }
    assert_eq!(cluster.nodes[&1].opened, [GROUP]);
}

/// A partition that is missing from the directory must not be deleted.
#[test]
fn an_unassigned_replica_keeps_serving_and_is_reported() {
    let mut cluster = Cluster::with_leader();
    for id in 1..=3 {
        let blank = Assignments { replicas: Vec::new(), ..assignments(id, 9) };
        cluster.observer_sends(id, SessionDown::Assignments(blank));
    }
    cluster.nodes.get_mut(&1).expect("a node").sent_to_observers.clear();
    let ticket = cluster.publish(1, batch(0, 0, 1));
    cluster.advance(1_000);
    cluster.receipt(1, ticket);
    let heartbeats = cluster.heartbeats(1);
    assert!(heartbeats
        .iter()
        .any(|heartbeat| !heartbeat.partial && heartbeat.reports.iter().any(|report| report.group == GROUP)));
}

#[test]
fn a_refused_identity_is_fatal() {
    let mut cluster = Cluster::with_leader();
    cluster.observer_sends(1, SessionDown::Refused { reason: "busy".into(), fatal: false, raise_above: None });
    assert_eq!(cluster.nodes[&1].fatal, None);
    cluster.observer_sends(1, SessionDown::Refused { reason: "foreign disk".into(), fatal: true, raise_above: None });
    assert_eq!(cluster.nodes[&1].fatal.as_deref(), Some("foreign disk"));
}

#[test]
fn the_next_deadline_is_within_half_a_tick() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(100);
    let core = &cluster.nodes[&1].core;
    assert!(core.next_deadline() > BootTime::ZERO);
    assert!(core.next_deadline() <= cluster.now + core.config().timing.tick / 2);
}

/// With a thousand partitions, a node cannot afford frequent ticks for each.
#[test]
fn a_quiescent_partition_ticks_rarely_but_still_detects_leader_silence() {
    let mut cluster = Cluster::with_leader();
    cluster.advance(2_000);
    let mut ticks: BTreeMap<u64, usize> = BTreeMap::new();
    for _ in 0..40 {
        let soon = cluster.now + ms(50);
        for (id, node) in &cluster.nodes {
            *ticks.entry(*id).or_default() += node.core.ticks_due(soon);
        }
        cluster.advance(50);
    }
    assert!((8..=12).contains(&ticks[&1]), "the leader's heartbeats in two seconds: {ticks:?}");
    assert!(ticks[&2] <= 3 && ticks[&3] <= 3, "{ticks:?}");
    cluster.kill(1);
    cluster.advance(1_000);
    assert!(!cluster.report(2).leader_silent);
    cluster.advance(300);
    let reported = cluster.heartbeats(2).into_iter().rfind(|heartbeat| heartbeat.partial).expect("reported at once");
    assert!(reported.reports[0].leader_silent);
    // The election timeout counts from the leader's last message (V4).
    cluster.advance(10_500);
    assert!(!cluster.report(2).wants_permit && !cluster.report(3).wants_permit);
    cluster.advance(3_500);
    assert!(cluster.report(2).wants_permit && cluster.report(3).wants_permit);
}

#[test]
fn an_entry_that_cannot_be_applied_quarantines_the_replica() {
    let mut cluster = Cluster::with_leader();
    let ticket = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    cluster.receipt(1, ticket);
    let garbage = bytes::Bytes::from_static(b"\xffnot an entry");
    let now = cluster.now;
    let mut out = Vec::new();
    let core = &mut cluster.nodes.get_mut(&1).expect("a node").core;
    core.dispatch(GROUP, now, &mut out, |partition, _| {
        partition.local_mut().propose(garbage, now).expect("it leads");
    });
    let effects = std::mem::take(&mut out);
    cluster.run_effects(1, effects);
    cluster.settle();
    // The others learn of the commit from the next leader, and are quarantined too.
    cluster.elect(2);
    for id in [1, 2] {
        assert_eq!(cluster.nodes[&id].quarantined.len(), 1, "skipping would diverge");
        assert!(!cluster.serving(id));
        assert_eq!(cluster.nodes[&id].view.role, Role::Quarantined);
        let report = cluster.nodes[&id].core.partition(GROUP, now).expect("still hosted").report;
        assert_eq!(report.role, Role::Quarantined);
    }
    let refused = cluster.publish(1, batch(0, 1, 1));
    assert!(!cluster.refusal(1, refused).maybe_applied);
}

#[test]
fn damaged_records_quarantine_a_replica_and_a_damaged_wal_ends_leaderships() {
    let mut cluster = Cluster::with_leader();
    let ticket = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    cluster.receipt(1, ticket);
    cluster.event(1, NodeEvent::StorageDamaged { group: GROUP, reason: "a segment".into() });
    assert!(!cluster.serving(1));
    assert_eq!(cluster.nodes[&1].quarantined, ["a segment"]);
    let trusts = |id: u64| cluster.nodes[&id].core.log_trust(cluster.now).all_caught_up;
    assert_eq!((trusts(1), trusts(2)), (false, true), "a quarantined replica has not caught up");
    assert_eq!(cluster.heartbeats(1).last().expect("a message to the observers").reports[0].role, Role::Quarantined);
    cluster.elect(2);
    assert!(cluster.serving(2), "the other replicas continue");

    cluster.nodes.get_mut(&2).expect("a node").sent_to_observers.clear();
    cluster.event(2, NodeEvent::WalDamaged);
    assert!(!cluster.serving(2));
    assert!(cluster.nodes[&2].sent_to_observers.iter().any(|(_, up)| matches!(up, SessionUp::Release { .. })));
    cluster.advance(5_000);
    assert!(!cluster.heartbeats(2).last().expect("a heartbeat").disk_ok, "the damage is permanent");
    let last = cluster.report(2).last_index;
    assert!(last >= cluster.report(3).last_index, "it still follows");
}
