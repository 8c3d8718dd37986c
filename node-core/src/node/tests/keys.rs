//! Outcomes and resolves of idempotency keys (I8).

use bytes::Bytes;
use quorate_proto::batch::{BatchBuilder, BatchIdentity, BatchOptions, Record};
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::record_exception::Kind;

use super::harness::{batch, Cluster, GROUP};
use crate::node::event::Resolve;
use crate::node::NodeEvent;
use crate::partition::KeyStatus;

pub(super) fn key_to_resolve(key: &'static str) -> KeyToResolve {
    KeyToResolve { key: key_hash(key.as_bytes()), created_at: LogTime::ZERO }
}

/// A batch of one record with this idempotency key.
pub(super) fn keyed_batch(producer: u128, key: &'static str) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let record = Record { idempotency_key: Some(Bytes::from_static(key.as_bytes())), ..Record::default() };
    builder.push(&record).expect("it fits");
    let (epoch, base_sequence) = (ProducerEpoch::ZERO, Sequence::ZERO);
    builder.finish(BatchIdentity { producer: ProducerId(producer), epoch, base_sequence })
}

impl Cluster {
    pub(super) fn outcome(&mut self, id: u64, ticket: u64, key: &'static str) {
        self.event(id, NodeEvent::ReadKeyOutcome { ticket: Ticket(ticket), group: GROUP, key: key_to_resolve(key) });
    }

    pub(super) fn resolve(&mut self, id: u64, ticket: u64, key: &'static str) {
        let (ticket, group, deadline) = (Ticket(ticket), GROUP, BootTime::MAX);
        let resolve = Resolve { ticket, group, key: key_to_resolve(key), meta: BatchMeta::default(), deadline };
        self.event(id, NodeEvent::Resolve(resolve));
    }

    /// The answer to an outcome or resolve request, if there is one. Panics if there are two.
    pub(super) fn key_status(&self, id: u64, ticket: u64) -> Option<Result<KeyStatus, Refusal>> {
        let mut answers = self.nodes[&id].key_outcomes.iter().filter(|(given, _)| *given == Ticket(ticket));
        let first = answers.next().map(|(_, result)| result.clone().map(|report| report.outcome));
        assert!(answers.next().is_none(), "answered twice");
        first
    }

    fn proposed(&self, id: u64) -> u64 {
        self.report(id).last_index.get()
    }
}

#[test]
fn an_outcome_read_waits_for_the_majority_and_reflects_applied_state() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, keyed_batch(5, "paid"));
    cluster.settle();
    cluster.outcome(1, 1, "paid");
    cluster.outcome(1, 2, "lost");
    assert_eq!(
        (cluster.key_status(1, 1), cluster.key_status(1, 2)),
        (None, None),
        "not before the majority confirmed (R1)"
    );
    cluster.settle();
    assert!(matches!(cluster.key_status(1, 1), Some(Ok(KeyStatus::Committed(Offset(0), _)))));
    assert_eq!(cluster.key_status(1, 2), Some(Ok(KeyStatus::Unseen)));
    cluster.outcome(2, 3, "paid");
    assert_eq!(
        cluster.key_status(2, 3).map(|reported| reported.map_err(|refusal| refusal.reason)),
        Some(Err(Reason::NotLeader))
    );
}

#[test]
fn a_void_is_replicated_and_a_repeated_resolve_needs_no_entry() {
    let mut cluster = Cluster::with_leader();
    let before = cluster.proposed(1);
    cluster.resolve(1, 1, "lost");
    cluster.resolve(1, 2, "other");
    assert_eq!(cluster.key_status(1, 1), None, "not before it is committed");
    cluster.settle();
    for ticket in [1, 2] {
        assert_eq!(cluster.key_status(1, ticket), Some(Ok(KeyStatus::Void)));
    }
    assert_eq!(cluster.proposed(1), before + 2, "the second was queued while the first was in flight");
    cluster.resolve(1, 3, "lost");
    assert_eq!(cluster.key_status(1, 3), Some(Ok(KeyStatus::Void)));
    assert_eq!(cluster.proposed(1), before + 2);
    // The void survives a restart and a failover.
    cluster.advance(100);
    for id in [2, 3] {
        cluster.kill(id);
        cluster.restart(id);
    }
    cluster.advance(100);
    cluster.kill(1);
    cluster.advance(2_000);
    cluster.elect(2);
    let late = cluster.publish(2, keyed_batch(6, "lost"));
    cluster.settle();
    let refused = cluster.receipt(2, late).exceptions[0].kind.clone();
    let Some(Kind::Refused(error)) = refused else { panic!("{refused:?}") };
    assert_eq!(error.reason(), Reason::KeyVoid);
}

#[test]
fn a_resolve_behind_a_publish_in_flight_reports_it_as_committed() {
    let mut cluster = Cluster::with_leader();
    let publish = cluster.publish(1, keyed_batch(5, "k"));
    cluster.resolve(1, 1, "k");
    cluster.settle();
    assert!(cluster.receipt(1, publish).exceptions.is_empty());
    assert!(matches!(cluster.key_status(1, 1), Some(Ok(KeyStatus::Committed(Offset(0), _)))), "the publish came first");
}

#[test]
fn the_next_leader_resolves_what_an_isolated_leader_could_not() {
    let mut cluster = Cluster::with_leader();
    cluster.blocked_links.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    cluster.resolve(1, 1, "k");
    cluster.outcome(1, 2, "k");
    cluster.advance(1_250);
    cluster.resolve(1, 3, "late");
    cluster.outcome(1, 4, "late");
    cluster.advance(400);
    let reported = |ticket| cluster.key_status(1, ticket).expect("answered at the step-down").expect_err("refused");
    assert!(reported(1).maybe_applied && !reported(3).maybe_applied);
    assert_eq!((reported(3).reason, reported(4).reason), (Reason::Fenced, Reason::Fenced));
    assert_eq!(reported(2).reason, Reason::NoLeader);
    cluster.elect(2);
    cluster.resolve(2, 5, "k");
    cluster.settle();
    assert_eq!(cluster.key_status(2, 5), Some(Ok(KeyStatus::Void)));
}

#[test]
fn a_handoff_waits_for_a_resolve_in_flight() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 1));
    cluster.settle();
    cluster.resolve(1, 1, "k");
    cluster.plan_handoff(1, 2);
    cluster.settle();
    cluster.advance(50);
    assert!(cluster.serving(2));
    assert_eq!(cluster.key_status(1, 1), Some(Ok(KeyStatus::Void)));
    cluster.outcome(2, 2, "k");
    cluster.settle();
    assert_eq!(cluster.key_status(2, 2), Some(Ok(KeyStatus::Void)));
}
