//! Retention and clock jumps (protocol W5, W6), and the replicas of a deleted topic.

use std::time::Duration;

use quorate_consensus::envelope::Envelope;
use quorate_proto::control::{Assignment, Assignments, Retention, Role, SessionDown};
use quorate_proto::ids::{Incarnation, NodeId, Offset, RaftGroupId};
use quorate_proto::refusal::Reason;
use quorate_proto::time::LogTime;
use raft::eraftpb::{Message, MessageType};

use super::harness::{assignment, assignments, batch, Cluster, GROUP};
use crate::node::retention::{ClosedSegment, SegmentSurvey};
use crate::node::NodeEvent;

const HOUR: Duration = Duration::from_secs(3_600);

/// Sends the topic's new settings to every node.
fn alter(cluster: &mut Cluster, version: u64, retention: Retention, deleted: bool) {
    for id in 1..=3 {
        let replicas = vec![Assignment { retention, deleted, ..assignment(id) }];
        cluster.observer_sends(id, SessionDown::Assignments(Assignments { replicas, ..assignments(id, version) }));
    }
    cluster.settle();
}

fn publish(cluster: &mut Cluster, sequences: std::ops::Range<u64>) {
    for n in sequences {
        let ticket = cluster.publish(1, batch(0, n, 1));
        cluster.settle();
        cluster.receipt(1, ticket);
    }
}

/// A survey of four closed segments, each with 10 records and 1 000 bytes, last written at `newest`.
fn survey(newest: LogTime) -> NodeEvent {
    let segment = |n: u64| ClosedSegment { end: Offset(n * 10), bytes: 1_000, newest };
    let held = SegmentSurvey {
        bytes: 4_500,
        closed: (1..=4).map(segment).collect(),
        oldest: Some(newest),
        ..SegmentSurvey::default()
    };
    NodeEvent::SegmentsSurveyed { group: GROUP, survey: held }
}

fn low_watermarks(cluster: &Cluster) -> [Offset; 3] {
    [1, 2, 3].map(|id| cluster.nodes[&id].view.low_watermark)
}

fn time_of(cluster: &Cluster) -> LogTime {
    cluster.nodes[&1].appended.last().expect("a record").log_time
}

#[test]
fn the_leader_trims_by_size_and_every_replica_applies_the_trim() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..45);
    let now = time_of(&cluster);
    cluster.event(1, survey(now));
    cluster.settle();
    assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3], "retention is unlimited");
    alter(&mut cluster, 2, Retention { bytes: Some(2_000), ..Retention::default() }, false);
    cluster.event(2, survey(now));
    cluster.settle();
    assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3], "a follower trims nothing");
    assert!(cluster.nodes[&2].checkpoint.is_none());
    cluster.event(1, survey(now));
    cluster.advance(300);
    assert_eq!(low_watermarks(&cluster), [Offset(20); 3]);
    for id in 1..=3 {
        assert!(cluster.nodes[&id].checkpoint.is_some(), "a checkpoint lets storage delete the segments");
        assert_eq!(cluster.report(id).low_watermark, Offset(20));
    }
    // The same survey again proposes nothing.
    let last = cluster.report(1).last_index;
    cluster.event(1, survey(now));
    cluster.settle();
    assert_eq!(cluster.report(1).last_index, last);
    // The low watermark survives a restart and a failover.
    cluster.kill(1);
    cluster.restart(1);
    cluster.advance(1_600);
    cluster.elect(2);
    assert_eq!(low_watermarks(&cluster), [Offset(20); 3]);
}

#[test]
fn records_age_in_log_time() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..45);
    alter(&mut cluster, 2, Retention { age: Some(HOUR), ..Retention::default() }, false);
    let now = time_of(&cluster);
    cluster.event(1, survey(LogTime(now.0 - 3_590_000_000)));
    cluster.settle();
    assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3]);
    cluster.event(1, survey(LogTime(now.0 - 3_610_000_000)));
    cluster.advance(300);
    assert_eq!(low_watermarks(&cluster), [Offset(40); 3]);
}

fn keys_min(cluster: &Cluster) -> [usize; 3] {
    [1, 2, 3].map(|id| cluster.nodes[&id].core.state_machine(GROUP).expect("hosted").keys_min())
}

#[test]
fn the_key_window_size_is_logged_once_and_survives_failover() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..3);
    assert_eq!(keys_min(&cluster), [1_000_000; 3]);
    let kept = Retention { keys: Some(20_000), ..Retention::default() };
    alter(&mut cluster, 2, kept, false);
    cluster.advance(500);
    assert_eq!(keys_min(&cluster), [20_000; 3]);
    let last = cluster.report(1).last_index;
    cluster.advance(2_000);
    assert_eq!(cluster.report(1).last_index, last, "proposed only once");
    cluster.kill(1);
    cluster.restart(1);
    cluster.advance(1_600);
    cluster.elect(2);
    cluster.advance(500);
    assert_eq!(keys_min(&cluster), [20_000; 3]);
}

#[test]
fn a_clock_jump_deletes_nothing_and_is_logged_at_once() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..45);
    alter(&mut cluster, 2, Retention { age: Some(HOUR), bytes: Some(1_000), ..Retention::default() }, false);
    let now = time_of(&cluster);
    let jumped = LogTime(now.0 + 25 * 3_600_000_000);
    let ack = SessionDown::HeartbeatAck {
        seq: 1,
        sent: cluster.now + Duration::from_millis(1),
        cluster_time: jumped,
        observer_leader: None,
        no_drain_target: false,
        time_accepted: LogTime::ZERO,
        forward_jump_accepted: LogTime::ZERO,
        accepts_deltas: false,
    };
    cluster.observer_sends(1, ack);
    cluster.event(1, survey(now));
    cluster.settle();
    assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3]);
    // The jump is logged without a publish, because a leader that starts later must know of it.
    cluster.advance(500);
    for id in 1..=3 {
        let status = cluster.nodes[&id].core.partition(GROUP, cluster.now).expect("hosted");
        assert!(status.report.expiry_paused, "node {id}");
    }
    cluster.event(1, survey(now));
    cluster.settle();
    assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3]);
}

/// Acknowledges a heartbeat of each node.
fn acknowledge(cluster: &mut Cluster, time_accepted: LogTime) {
    acknowledge_clock_jump(cluster, time_accepted, LogTime::ZERO);
}

fn acknowledge_clock_jump(cluster: &mut Cluster, time_accepted: LogTime, forward_jump_accepted: LogTime) {
    for id in 1..=3 {
        let ack = SessionDown::HeartbeatAck {
            seq: 1,
            sent: cluster.now,
            cluster_time: cluster.cluster_time(),
            observer_leader: None,
            no_drain_target: false,
            time_accepted,
            forward_jump_accepted,
            accepts_deltas: false,
        };
        cluster.observer_sends(id, ack);
    }
    cluster.advance(500);
}

fn expiry_paused(cluster: &Cluster) -> [bool; 3] {
    [1, 2, 3].map(|id| cluster.nodes[&id].core.partition(GROUP, cluster.now).expect("hosted").report.expiry_paused)
}

#[test]
fn expiry_resumes_on_acceptance_and_pauses_at_the_next_jump() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..45);
    acknowledge(&mut cluster, LogTime::ZERO);
    let (mut accepted, mut sequence) = (LogTime::ZERO, 45);
    for (hours, busy) in [(25, false), (-26, true), (8 * 24, false), (1, true)] {
        cluster.clock_offset_us += hours * 3_600_000_000;
        acknowledge(&mut cluster, accepted);
        if busy {
            sequence += 1;
            publish(&mut cluster, sequence - 1..sequence);
        }
        assert_eq!(expiry_paused(&cluster), [true; 3], "{hours} h");
        acknowledge(&mut cluster, accepted);
        assert_eq!(expiry_paused(&cluster), [true; 3], "{hours} h: an earlier acceptance does not count");
        accepted = cluster.cluster_time();
        acknowledge(&mut cluster, accepted);
        assert_eq!(expiry_paused(&cluster), [false; 3], "{hours} h");
    }
}

#[test]
fn clocks_set_back_during_a_full_outage_pause_expiry() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..1);
    let before = time_of(&cluster);
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.clock_offset_us = -26 * 3_600_000_000;
    (1..=3).for_each(|id| cluster.restart(id));
    alter(&mut cluster, 2, Retention::default(), false);
    cluster.advance(1_600);
    cluster.elect(1);
    acknowledge(&mut cluster, LogTime::ZERO);
    assert_eq!(expiry_paused(&cluster), [true; 3]);
    publish(&mut cluster, 1..2);
    assert!(time_of(&cluster) > before, "log time keeps advancing");
    let accepted = cluster.cluster_time();
    acknowledge(&mut cluster, accepted);
    publish(&mut cluster, 2..3);
    cluster.advance(2_000);
    assert_eq!(expiry_paused(&cluster), [false; 3], "the log is still ahead, and that is accepted");
}

#[test]
fn expiry_restarts_for_a_partition_that_missed_a_jump_and_its_acceptance() {
    for minutes_later in [0, 60] {
        let mut cluster = Cluster::with_leader();
        publish(&mut cluster, 0..45);
        let before = time_of(&cluster);
        (1..=3).for_each(|id| cluster.kill(id));
        cluster.clock_offset_us = 8 * 24 * 3_600_000_000;
        let accepted = cluster.cluster_time();
        cluster.clock_offset_us += minutes_later * 60_000_000;
        (1..=3).for_each(|id| cluster.restart(id));
        alter(&mut cluster, 2, Retention { age: Some(HOUR * 24), ..Retention::default() }, false);
        acknowledge_clock_jump(&mut cluster, accepted, accepted);
        cluster.advance(1_600);
        cluster.elect(1);
        cluster.advance(2_000);
        assert_eq!(expiry_paused(&cluster), [minutes_later > 0; 3], "a late leader needs another acceptance");
        let again = cluster.cluster_time();
        for last in [accepted, again] {
            acknowledge_clock_jump(&mut cluster, last, accepted);
            cluster.event(1, survey(before));
            cluster.settle();
            assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3], "{minutes_later} min");
        }
        assert_eq!(expiry_paused(&cluster), [false; 3]);
    }
}

/// Otherwise a record with a `not_after` of one hour would expire at once.
#[test]
fn temporarily_wrong_clocks_do_not_affect_log_time() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..1);
    acknowledge(&mut cluster, LogTime::ZERO);
    for (sequence, hours) in (1..).zip([25, -26, 8 * 24, 0]) {
        cluster.clock_offset_us = hours * 3_600_000_000;
        acknowledge(&mut cluster, LogTime::ZERO);
        let right = cluster.cluster_time().0 - cluster.clock_offset_us;
        publish(&mut cluster, sequence..sequence + 1);
        assert!((time_of(&cluster).0 - right).abs() < 1_000_000, "{hours} h");
    }
    let accepted = cluster.cluster_time();
    acknowledge(&mut cluster, accepted);
    publish(&mut cluster, 5..6);
    assert_eq!(expiry_paused(&cluster), [false; 3]);
    assert!((time_of(&cluster).0 - cluster.cluster_time().0).abs() < 1_000_000, "log time did not jump");
}

#[test]
fn a_topic_created_during_a_clock_jump_starts_with_steady_time() {
    for hours in [8 * 24, -26] {
        let mut cluster = Cluster::new();
        acknowledge(&mut cluster, LogTime::ZERO);
        cluster.clock_offset_us = hours * 3_600_000_000;
        acknowledge(&mut cluster, LogTime::ZERO);
        let right = cluster.cluster_time().0 - cluster.clock_offset_us;
        // Like a new replica, it has no time in its log or its clock.
        for node in cluster.nodes.values_mut() {
            node.core.replica_mut(GROUP).local_mut().reset_clock();
        }
        cluster.elect(1);
        publish(&mut cluster, 0..1);
        assert!((time_of(&cluster).0 - right).abs() < 5_000_000, "{hours} h: {:?}", time_of(&cluster));
        // Followers hear of the commit with the next heartbeat.
        cluster.advance(500);
        assert_eq!(expiry_paused(&cluster), [true; 3], "{hours} h");
    }
}

#[test]
fn a_deleted_topic_keeps_its_replicas_but_refuses_clients_until_restored() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..45);
    let bound = Retention { bytes: Some(1_000), ..Retention::default() };
    alter(&mut cluster, 2, bound, true);
    let ticket = cluster.publish(1, batch(0, 45, 1));
    let refusal = cluster.refusal(1, ticket);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::UnknownTopic, false));
    let read = cluster.read(1);
    assert_eq!(cluster.read_answer(1, read).expect("answered").expect_err("refused").reason, Reason::UnknownTopic);
    let now = time_of(&cluster);
    cluster.event(1, survey(now));
    cluster.advance(2_000);
    let view = cluster.nodes[&1].view;
    assert_eq!((view.deleted, view.role, view.leader), (true, Role::Leader, Some(NodeId(1))));
    assert_eq!(low_watermarks(&cluster), [Offset::ZERO; 3], "its records stay");
    alter(&mut cluster, 3, bound, false);
    publish(&mut cluster, 45..46);
    assert!(!cluster.nodes[&1].view.deleted);
}

/// A re-created topic has the same name and partition number, but another group ID.
#[test]
fn messages_of_a_recreated_topic_never_reach_the_old_replicas() {
    let mut cluster = Cluster::with_leader();
    publish(&mut cluster, 0..5);
    alter(&mut cluster, 2, Retention::default(), true);
    let (before, report) = (cluster.digest(2), cluster.report(1));
    let mut message = Message { from: 11, to: 12, term: report.term.get(), ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    (message.index, message.log_term) = (report.last_index.get(), report.last_term.get());
    let stray = Envelope::new(RaftGroupId(GROUP.get() + 1), Incarnation(1), message);
    cluster.event(2, NodeEvent::Peer { from: NodeId(1), envelope: Box::new(stray) });
    cluster.settle();
    assert_eq!(cluster.digest(2), before);
    assert_eq!(cluster.nodes[&2].core.status(cluster.now).counters.misdirected, 1, "answered STALE_INCARNATION");
}
