//! Admission of publishes, their answers, backpressure, and linearizable reads.

use quorate_proto::batch::{BatchIdentity, Priority};
use quorate_proto::control::OverloadLevel;
use quorate_proto::ids::{NodeId, Offset, ProducerId, Sequence, Term};
use quorate_proto::refusal::Reason;
use quorate_proto::time::BootTime;

use super::harness::{batch, sized_batch, Cluster};
use crate::node::limits::load::Usage;
use crate::node::{NodeEvent, NodeLimits};

fn anonymous(priority: Priority, size: usize) -> bytes::Bytes {
    sized_batch(priority, BatchIdentity::default(), 1, size)
}

#[test]
fn a_publish_is_answered_once_a_majority_has_flushed_it() {
    let mut cluster = Cluster::with_leader();
    for id in [2, 3] {
        cluster.nodes.get_mut(&id).expect("a node").disk_stalled = true;
    }
    let ticket = cluster.publish(1, batch(0, 0, 3));
    cluster.settle();
    assert_eq!(cluster.answer(1, ticket), None, "one flush is no majority (W1)");
    cluster.nodes.get_mut(&3).expect("a node").disk_stalled = false;
    cluster.settle();
    let receipt = cluster.receipt(1, ticket);
    assert_eq!((receipt.base_offset, receipt.count, receipt.duplicate_batch), (0, 3, false));
    assert_eq!(receipt.durable_on, [1, 3]);
    assert!(receipt.log_time_us > 0, "log time comes from cluster time (W5)");
}

#[test]
fn two_followers_commit_while_the_leaders_own_flush_hangs() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = true;
    let ticket = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    assert_eq!(cluster.receipt(1, ticket).durable_on, [2, 3]);
}

#[test]
fn a_record_is_readable_before_it_is_acknowledged() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").trace.clear();
    cluster.publish(1, batch(0, 0, 2));
    cluster.settle();
    let trace = &cluster.nodes[&1].trace;
    let at = |what: &str| trace.iter().position(|line| line.starts_with(what)).expect(what);
    assert!(at("append") < at("view 2") && at("view 2") < at("answer"), "{trace:?}");
}

#[test]
fn publishes_of_one_iteration_share_one_entry() {
    let mut cluster = Cluster::with_leader();
    let before = cluster.nodes[&1].core.status(cluster.now).counters.proposed;
    let (tickets, events): (Vec<_>, Vec<_>) = (0..100).map(|n| cluster.publish_event(batch(0, n, 1))).unzip();
    cluster.iteration(1, events);
    cluster.settle();
    for (n, ticket) in tickets.into_iter().enumerate() {
        assert_eq!(cluster.receipt(1, ticket).base_offset, n as u64);
    }
    assert_eq!(cluster.nodes[&1].core.status(cluster.now).counters.proposed - before, 1);
}

#[test]
fn a_follower_names_the_leader() {
    let mut cluster = Cluster::with_leader();
    let ticket = cluster.publish(2, batch(0, 0, 1));
    let refusal = cluster.refusal(2, ticket);
    assert_eq!((refusal.reason, refusal.leader, refusal.maybe_applied), (Reason::NotLeader, Some(NodeId(1)), false));
}

#[test]
fn a_publish_without_a_leader_is_refused_as_no_leader() {
    let mut cluster = Cluster::new();
    let ticket = cluster.publish(2, batch(0, 0, 1));
    assert_eq!(cluster.refusal(2, ticket).reason, Reason::NoLeader);
}

#[test]
fn a_publish_to_an_unhosted_partition_is_refused() {
    let mut cluster = Cluster::with_leader();
    let (ticket, event) = cluster.publish_event(batch(0, 0, 1));
    let NodeEvent::Publish(mut publish) = event else { panic!("a publish") };
    publish.group = quorate_proto::ids::RaftGroupId(99);
    cluster.event(1, NodeEvent::Publish(publish));
    assert_eq!(cluster.refusal(1, ticket).reason, Reason::StaleIncarnation);
}

#[test]
fn a_repeated_batch_gets_its_first_result_without_a_new_entry() {
    let mut cluster = Cluster::with_leader();
    let first = cluster.publish(1, batch(0, 0, 3));
    cluster.settle();
    let proposed = cluster.nodes[&1].core.status(cluster.now).counters.proposed;
    let again = cluster.publish(1, batch(0, 0, 3));
    let (first, again) = (cluster.receipt(1, first), cluster.receipt(1, again));
    assert!(again.duplicate_batch);
    assert_eq!((first.base_offset, first.log_time_us), (again.base_offset, again.log_time_us));
    assert_eq!(cluster.nodes[&1].core.status(cluster.now).counters.proposed, proposed);
}

#[test]
fn a_duplicate_of_a_batch_in_flight_is_stored_once() {
    let mut cluster = Cluster::with_leader();
    let first = cluster.publish(1, batch(0, 0, 3));
    let copy = cluster.publish(1, batch(0, 0, 3));
    cluster.settle();
    assert!(!cluster.receipt(1, first).duplicate_batch);
    assert!(cluster.receipt(1, copy).duplicate_batch);
    assert_eq!(cluster.nodes[&1].view.high_watermark, Offset(3));
}

#[test]
fn the_expected_sequence_includes_batches_in_flight() {
    let mut cluster = Cluster::with_leader();
    let known = cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    cluster.receipt(1, known);
    let first = cluster.publish(1, batch(0, 1, 3));
    let gap = cluster.publish(1, batch(0, 9, 1));
    let next = cluster.publish(1, batch(0, 4, 1));
    let refusal = cluster.refusal(1, gap);
    assert_eq!((refusal.reason, refusal.expected_sequence), (Reason::OutOfSequence, Some(Sequence(4))));
    cluster.settle();
    assert_eq!(cluster.receipt(1, first).base_offset, 1);
    assert_eq!(cluster.receipt(1, next).base_offset, 4);
}

#[test]
fn a_publish_past_its_deadline_is_refused() {
    let mut cluster = Cluster::with_leader();
    let (ticket, event) = cluster.publish_event(batch(0, 0, 1));
    let NodeEvent::Publish(mut publish) = event else { panic!("a publish") };
    publish.deadline = BootTime(1);
    cluster.event(1, NodeEvent::Publish(publish));
    let refusal = cluster.refusal(1, ticket);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::Deadline, false));
}

#[test]
fn a_full_partition_queue_refuses_the_lowest_priority_first() {
    let limits = NodeLimits { partition_pending_bytes: 10_000, ..NodeLimits::default() };
    let mut cluster = Cluster::with_leader_and_limits(&limits);
    for id in [2, 3] {
        cluster.nodes.get_mut(&id).expect("a node").disk_stalled = true;
    }
    for _ in 0..4 {
        cluster.publish(1, anonymous(Priority::Low, 1_000));
    }
    let low = cluster.publish(1, anonymous(Priority::Low, 1_000));
    let refusal = cluster.refusal(1, low);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::Busy, false));
    assert!(refusal.retry_after.is_some());
    let mut normal = cluster.publish(1, anonymous(Priority::Normal, 1_000));
    assert_eq!(cluster.answer(1, normal), None, "normal priority is still admitted");
    while cluster.answer(1, normal).is_none() {
        normal = cluster.publish(1, anonymous(Priority::Normal, 1_000));
    }
    assert_eq!(cluster.refusal(1, normal).reason, Reason::Busy);
    let core = cluster.publish(1, anonymous(Priority::Core, 100));
    assert_eq!(cluster.answer(1, core), None, "core priority is refused last");
}

#[test]
fn a_stuck_partition_leaves_node_capacity_for_the_others() {
    let stuck = |others: u64| {
        let mut cluster =
            Cluster::with_leader_and_limits(&NodeLimits { node_pending_bytes: 100_000, ..NodeLimits::default() });
        for id in [2, 3] {
            cluster.nodes.get_mut(&id).expect("a node").disk_stalled = true;
        }
        let load = cluster.nodes.get_mut(&1).expect("a node").core.load_mut();
        load.update(Usage::default(), Usage { pending_bytes: others, ..Usage::default() });
        let mut last = cluster.publish(1, anonymous(Priority::Core, 1_000));
        while cluster.answer(1, last).is_none() {
            last = cluster.publish(1, anonymous(Priority::Core, 1_000));
        }
        assert_eq!(cluster.refusal(1, last).reason, Reason::Busy);
        cluster.nodes[&1].core.status(cluster.now).pending_bytes
    };
    let first = stuck(0);
    assert!((73_000..76_000).contains(&first), "{first}");
    let both = stuck(first);
    assert!((96_000..101_000).contains(&both), "{both}");
}

#[test]
fn a_lagging_leader_sheds_low_priority_until_it_catches_up() {
    let mut cluster = Cluster::with_leader();
    let hang = |cluster: &mut Cluster, hang: bool| {
        for id in [2, 3] {
            cluster.nodes.get_mut(&id).expect("a node").disk_stalled = hang;
        }
    };
    hang(&mut cluster, true);
    let first = cluster.publish(1, anonymous(Priority::Low, 100));
    cluster.advance(600);
    let low = cluster.publish(1, anonymous(Priority::Low, 100));
    let refusal = cluster.refusal(1, low);
    assert_eq!((refusal.reason, refusal.maybe_applied), (Reason::Degraded, false));
    assert!(refusal.retry_after.is_some());
    let normal = cluster.publish(1, anonymous(Priority::Normal, 100));
    assert_eq!(cluster.answer(1, normal), None, "admitted");
    assert_eq!(cluster.report(1).overload, OverloadLevel::Low);
    hang(&mut cluster, false);
    cluster.settle();
    cluster.receipt(1, first);
    cluster.receipt(1, normal);
    let again = cluster.publish(1, anonymous(Priority::Low, 100));
    cluster.settle();
    cluster.receipt(1, again);
    assert_eq!(cluster.report(1).overload, OverloadLevel::None);
}

#[test]
fn growing_lag_sheds_one_priority_after_another() {
    for slow in [&[1][..], &[2, 3]] {
        let degraded_after = super::harness::ms(150);
        let mut cluster = Cluster::with_leader_and_limits(&NodeLimits { degraded_after, ..NodeLimits::default() });
        slow.iter().for_each(|id| cluster.nodes.get_mut(id).expect("a node").disk_stalled = true);
        for (wait, refused) in
            [(0, [false; 3]), (200, [true, false, false]), (200, [true, true, false]), (300, [true; 3])]
        {
            cluster.advance(wait);
            let found = [Priority::Low, Priority::Normal, Priority::Core].map(|priority| {
                let ticket = cluster.publish(1, anonymous(priority, 100));
                matches!(cluster.answer(1, ticket), Some(Err(refusal)) if refusal.reason == Reason::Degraded)
            });
            assert_eq!(found, refused, "{slow:?}");
        }
    }
}

#[test]
fn by_default_normal_priority_is_shed_before_a_wal_stall() {
    assert!(NodeLimits::default().degraded_after * 2 < quorate_consensus::timing::Timing::default().wal_stall);
}

#[test]
fn pending_bytes_are_released_when_publishes_are_answered() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 3));
    assert!(cluster.nodes[&1].core.status(cluster.now).pending_bytes > 0);
    cluster.settle();
    assert_eq!(cluster.nodes[&1].core.status(cluster.now).pending_bytes, 0);
}

#[test]
fn storage_that_is_behind_makes_the_partition_busy() {
    let mut cluster = Cluster::with_leader();
    let bytes = NodeLimits::default().storage_backlog_bytes;
    cluster.event(1, NodeEvent::StorageBacklog { group: super::harness::GROUP, bytes });
    let ticket = cluster.publish(1, batch(0, 0, 1));
    assert_eq!(cluster.refusal(1, ticket).reason, Reason::Busy);
}

#[test]
fn an_end_offset_read_is_confirmed_by_the_majority() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 3));
    cluster.settle();
    let ticket = cluster.read(1);
    assert_eq!(cluster.read_answer(1, ticket), None, "not before the majority confirmed (R1)");
    cluster.settle();
    let term: Term = cluster.nodes[&1].view.term;
    assert_eq!(cluster.read_answer(1, ticket), Some(Ok((Offset(3), term))));
}

/// R1, `reads = "lease"`.
#[test]
fn a_lease_read_needs_no_round_trip_and_stops_when_fenced() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").core.config_mut().lease_reads = true;
    cluster.publish(1, batch(0, 0, 3));
    cluster.settle();
    cluster.blocked_links.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    let read = cluster.read(1);
    assert_eq!(cluster.read_answer(1, read), Some(Ok((Offset(3), cluster.nodes[&1].view.term))));
    cluster.advance(1_250);
    let read = cluster.read(1);
    assert_eq!(cluster.read_answer(1, read).expect("answered").expect_err("refused").reason, Reason::Fenced);
}

#[test]
fn a_leader_without_quorum_neither_answers_reads_nor_commits() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    cluster.blocked_links.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    let read = cluster.read(1);
    let proposed = cluster.publish(1, batch(0, 1, 1));
    cluster.settle();
    assert_eq!(cluster.answer(1, proposed), None);
    cluster.advance(1_250);
    assert!(!cluster.serving(1));
    let fenced = cluster.publish(1, batch(0, 2, 1));
    assert_eq!(cluster.refusal(1, fenced).reason, Reason::Fenced);
    cluster.advance(400);
    assert!(cluster.read_answer(1, read).expect("answered at the step-down").is_err());
    let refusal = cluster.refusal(1, proposed);
    assert!(refusal.maybe_applied, "it is in the old leader's log (W4)");
    assert_eq!(refusal.reason, Reason::NoLeader);
}

#[test]
fn publishes_never_proposed_are_refused_as_not_applied() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.get_mut(&1).expect("a node").disk_stalled = true;
    cluster.blocked_links.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    let tickets: Vec<_> = (0..4).map(|n| cluster.publish(1, batch(0, n, 1))).collect();
    cluster.advance(1_900);
    let outcomes: Vec<bool> = tickets.iter().map(|ticket| cluster.refusal(1, *ticket).maybe_applied).collect();
    assert_eq!(outcomes, [true, true, false, false], "two entries were in the log");
}

#[test]
fn the_new_leader_deduplicates_a_retry_with_an_unknown_outcome() {
    let mut cluster = Cluster::with_leader();
    let lost = cluster.publish(1, batch(0, 0, 2));
    // The followers store the entry, but their responses never reach the leader.
    cluster.blocked_links.extend([(2, 1), (3, 1)]);
    cluster.settle();
    cluster.advance(1_600);
    assert!(cluster.refusal(1, lost).maybe_applied);
    cluster.blocked_links.clear();
    cluster.elect(2);
    let again = cluster.publish(2, batch(0, 0, 2));
    cluster.settle();
    let receipt = cluster.receipt(2, again);
    assert!(receipt.duplicate_batch, "the retry gets the original result");
    assert_eq!(receipt.base_offset, 0);
    let fresh = cluster.publish(
        2,
        sized_batch(Priority::Normal, BatchIdentity { producer: ProducerId(4), ..BatchIdentity::default() }, 1, 8),
    );
    cluster.settle();
    assert_eq!(cluster.receipt(2, fresh).base_offset, 2);
    cluster.advance(500);
    assert_eq!(cluster.digest(1), cluster.digest(2));
    assert_eq!(cluster.offsets(1), cluster.offsets(2));
}
