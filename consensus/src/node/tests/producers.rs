//! Reads of a producer's state (protocol I4).

use quorate_proto::ids::{Offset, ProducerId, ProducerSession, Sequence, Ticket};
use quorate_proto::refusal::{Reason, Refusal};

use super::harness::{batch, Cluster, GROUP, PRODUCER};
use crate::node::effect::ProducerReport;
use crate::node::NodeEvent;

impl Cluster {
    fn describe(&mut self, id: u64, ticket: u64, producer: ProducerId) {
        self.event(id, NodeEvent::DescribeProducer { ticket: Ticket(ticket), group: GROUP, producer });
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
