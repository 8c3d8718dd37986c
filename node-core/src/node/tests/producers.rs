//! Reads of a producer's state (protocol I4).

use quorate_proto::ids::{Offset, ProducerId, ProducerSession, Sequence, Ticket};
use quorate_proto::refusal::{Reason, Refusal};

use super::harness::{batch, Cluster, GROUP, PRODUCER};
use crate::node::effect::ProducerReport;
use crate::node::event::Publish;
use crate::node::NodeEvent;

impl Cluster {
    fn describe(&mut self, id: u64, ticket: u64, producer: ProducerId) {
        self.describe_by(id, ticket, "anonymous@test", producer);
    }

    fn describe_by(&mut self, id: u64, ticket: u64, principal: &'static str, producer: ProducerId) {
        let (ticket, principal) = (Ticket(ticket), principal.into());
        self.event(id, NodeEvent::DescribeProducer { ticket, group: GROUP, producer, principal });
    }

    fn publish_by(&mut self, id: u64, principal: &'static str, batch: bytes::Bytes) -> Ticket {
        let (ticket, NodeEvent::Publish(publish)) = self.publish_event(batch) else { unreachable!() };
        self.event(id, NodeEvent::Publish(Publish { principal: principal.into(), ..publish }));
        ticket
    }

    fn described(&self, id: u64, ticket: u64) -> Option<Result<ProducerReport, Refusal>> {
        let given = self.nodes[&id].producers.iter().find(|(given, _)| *given == Ticket(ticket));
        given.map(|(_, result)| result.clone())
    }
}

#[test]
fn a_producer_read_waits_for_the_majority_and_returns_its_newest_record() {
    let mut cluster = Cluster::with_leader();
    cluster.publish(1, batch(0, 0, 2));
    cluster.settle();
    // The caller need not know the producer's current session.
    cluster.describe(1, 1, PRODUCER.with_session(ProducerSession(9)));
    cluster.describe(1, 2, ProducerId(4));
    assert_eq!(
        (cluster.described(1, 1), cluster.described(1, 2)),
        (None, None),
        "not before the majority confirmed (R1)"
    );
    cluster.settle();
    let known = cluster.described(1, 1).expect("answered").expect("not refused").state.expect("it published");
    assert_eq!(
        (known.id, known.next, known.newest.map(|newest| newest.offset)),
        (PRODUCER, Sequence(2), Some(Offset(1)))
    );
    assert_eq!(cluster.described(1, 2).expect("answered").expect("not refused").state, None);
    cluster.describe(2, 3, PRODUCER);
    assert_eq!(cluster.described(2, 3).expect("at once").expect_err("refused").reason, Reason::NotLeader);
}

#[test]
fn only_its_owner_reads_a_producer() {
    let mut cluster = Cluster::with_leader();
    cluster.publish_by(1, "alice", batch(0, 0, 2));
    // This read arrives before the producer has an owner.
    cluster.describe_by(1, 1, "mallory", PRODUCER);
    cluster.settle();
    let early = cluster.described(1, 1).expect("answered");
    assert!(!early.is_ok_and(|report| report.state.is_some()));
    cluster.describe_by(1, 2, "mallory", PRODUCER);
    cluster.describe_by(1, 3, "alice", PRODUCER);
    cluster.settle();
    assert_eq!(cluster.described(1, 2).expect("answered").expect_err("refused").reason, Reason::Forbidden);
    assert!(cluster.described(1, 3).expect("answered").expect("not refused").state.is_some());
}

#[test]
fn a_publish_that_is_forwarded_during_a_handoff_keeps_its_principal() {
    let mut cluster = Cluster::with_leader();
    cluster.publish_by(1, "alice", batch(0, 0, 2));
    cluster.settle();
    cluster.plan_handoff(1, 2);
    let hostile = cluster.publish_by(1, "mallory", batch(1, 0, 1));
    let own = cluster.publish_by(1, "alice", batch(0, 2, 1));
    cluster.settle();
    cluster.advance(50);
    assert!(cluster.serving(2));
    assert_eq!(cluster.refusal(1, hostile).reason, Reason::Forbidden);
    assert_eq!(cluster.receipt(1, own).base_offset, 2);
}
