//! Keys that are only in the key index: an entry waits for their lookup, and later entries wait behind it.

use quorate_proto::ids::{Offset, Ticket};
use quorate_proto::v1::record_exception::Kind;

use super::harness::{batch, Cluster};
use super::keys::keyed_batch;
use crate::node::{NodeEvent, NodeLimits};
use crate::partition::KeyStatus;

/// A cluster that spills every key to the key index at once.
fn cluster() -> Cluster {
    let limits = NodeLimits { partition_keys_in_memory: 0, ..NodeLimits::default() };
    let mut cluster = Cluster::with_leader_and_limits(&limits);
    cluster.publish(1, keyed_batch(5, "paid"));
    cluster.advance(300);
    assert!((1..=3).all(|id| cluster.nodes[&id].key_index.len() == 1), "each replica has its own key index");
    cluster
}

impl Cluster {
    /// Holds back the answers of a node's key index.
    fn delay_lookups(&mut self, id: u64) {
        self.nodes.get_mut(&id).expect("a node of the cluster").delayed_lookups = Some(Vec::new());
    }

    fn release_lookups(&mut self, id: u64) -> usize {
        let held = self.nodes.get_mut(&id).expect("a node of the cluster").delayed_lookups.take().unwrap_or_default();
        let count = held.len();
        held.into_iter().for_each(|event| self.event(id, event));
        self.settle();
        count
    }

    fn duplicate_of(&self, id: u64, ticket: Ticket) -> Option<u64> {
        match self.receipt(id, ticket).exceptions.first()?.kind.clone() {
            Some(Kind::DuplicateOf(offset)) => Some(offset),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_duplicate_of_a_spilled_key_blocks_later_entries_until_looked_up() {
    let mut cluster = cluster();
    cluster.delay_lookups(1);
    let copy = cluster.publish(1, keyed_batch(6, "paid"));
    cluster.settle();
    let next = cluster.publish(1, batch(0, 0, 1));
    let read = cluster.read(1);
    cluster.settle();
    let waiting = (cluster.answer(1, copy), cluster.answer(1, next), cluster.read_answer(1, read));
    assert!(matches!(waiting, (None, None, None)), "{waiting:?}");
    assert!(cluster.serving(1), "the leader still serves");
    assert_eq!(cluster.release_lookups(1), 1, "one lookup");
    assert_eq!(cluster.duplicate_of(1, copy), Some(0));
    assert_eq!(cluster.receipt(1, next).base_offset, 1);
    assert_eq!(cluster.read_answer(1, read).expect("answered").expect("served").0, Offset(2));
    cluster.advance(300);
    assert_eq!(cluster.offsets(1), cluster.offsets(2));
    assert_eq!(cluster.digest(1), cluster.digest(3));
}

#[test]
fn an_outcome_read_needs_a_serving_leader_after_the_index_lookup() {
    let mut cluster = cluster();
    cluster.delay_lookups(1);
    cluster.outcome(1, 1, "paid");
    cluster.settle();
    assert_eq!(cluster.key_status(1, 1), None);
    cluster.release_lookups(1);
    assert!(matches!(cluster.key_status(1, 1), Some(Ok(KeyStatus::Committed(Offset(0), _)))));
    cluster.delay_lookups(1);
    cluster.outcome(1, 2, "paid");
    cluster.settle();
    cluster.blocked_links.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    cluster.advance(1_300);
    cluster.release_lookups(1);
    assert!(cluster.key_status(1, 2).expect("answered").is_err(), "the leader is fenced, and another may lead by now");
}

#[test]
fn a_resolve_finds_a_spilled_key() {
    let mut cluster = cluster();
    cluster.resolve(1, 1, "paid");
    cluster.settle();
    assert!(matches!(cluster.key_status(1, 1), Some(Ok(KeyStatus::Committed(Offset(0), _)))));
    cluster.resolve(1, 2, "lost");
    cluster.settle();
    assert_eq!(cluster.key_status(1, 2), Some(Ok(KeyStatus::Void)));
    let late = cluster.publish(1, keyed_batch(6, "lost"));
    cluster.settle();
    assert!(matches!(cluster.receipt(1, late).exceptions[0].kind, Some(Kind::Refused(_))), "void, also in the index");
}

#[test]
fn stepping_down_during_a_lookup_reports_an_unknown_outcome_and_applies_later() {
    let mut cluster = cluster();
    cluster.delay_lookups(1);
    let copy = cluster.publish(1, keyed_batch(6, "paid"));
    cluster.settle();
    cluster.blocked_links.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);
    cluster.advance(2_000);
    assert!(cluster.refusal(1, copy).maybe_applied);
    cluster.elect(2);
    assert!(cluster.serving(2));
    cluster.blocked_links.clear();
    let again = cluster.publish(2, keyed_batch(6, "paid"));
    cluster.advance(300);
    assert!(cluster.receipt(2, again).duplicate_batch, "the next leader knows the outcome");
    assert!(cluster.release_lookups(1) > 0);
    cluster.advance(300);
    assert_eq!(cluster.digest(1), cluster.digest(2));
    assert_eq!(cluster.report(1).applied, cluster.report(2).applied);
}

#[test]
fn a_handoff_waits_for_an_entry_blocked_on_a_lookup() {
    let mut cluster = cluster();
    cluster.delay_lookups(1);
    let copy = cluster.publish(1, keyed_batch(6, "paid"));
    cluster.settle();
    cluster.plan_handoff(1, 2);
    cluster.settle();
    assert!(cluster.serving(1) && !cluster.serving(2), "a publish is still unanswered");
    cluster.release_lookups(1);
    cluster.advance(50);
    assert!(cluster.serving(2));
    assert_eq!(cluster.duplicate_of(1, copy), Some(0));
}

#[test]
fn a_lookup_result_from_before_a_restart_is_ignored() {
    let mut cluster = cluster();
    cluster.delay_lookups(1);
    cluster.publish(1, keyed_batch(6, "paid"));
    cluster.settle();
    let held = cluster.nodes.get_mut(&1).expect("a node of the cluster").delayed_lookups.take().unwrap_or_default();
    cluster.kill(1);
    cluster.restart(1);
    cluster.advance(2_000);
    for event in held {
        assert!(matches!(event, NodeEvent::KeysFound { .. }));
        cluster.event(1, event);
    }
    cluster.elect(2);
    cluster.advance(300);
    assert_eq!(cluster.digest(1), cluster.digest(2));
}
