//! Tests of the audit log.

use quorate_proto::audit::verify_chain;
use quorate_proto::control::SessionUp;
use quorate_proto::ids::PartitionNo;
use quorate_proto::v1::{AuditChain, AuditRecord};

use super::*;
use crate::observer::event::AdminRequest;

fn drain(node: &str) -> AdminRequest {
    AdminRequest::Drain { node: node.to_owned(), draining: false }
}

fn denial(at_us: i64) -> Box<AuditRecord> {
    Box::new(AuditRecord { at_us, principal: "eve".to_owned(), node: "forged".to_owned(), ..AuditRecord::default() })
}

#[test]
fn a_call_is_recorded_with_its_change_and_a_retry_is_not() {
    let mut cluster = TestCluster::serving(1);
    let request = AdminRequest::Idempotent { operation: OperationId(9), request: Box::new(drain("n1")) };
    for _ in 0..2 {
        cluster.send_admin(&request);
    }
    let records = cluster.audit(AuditChain::Admin);
    let texts: Vec<_> =
        records.iter().map(|r| [&*r.operation, &r.subject, &r.result, &r.principal, &r.address]).collect();
    let created = ["topic create", "default/t", "OK", "ops", "10.0.0.7:4000"];
    assert_eq!(texts, [created, ["node undrain", "n1", "OK", "ops", "10.0.0.7:4000"]]);
    verify_chain(records).unwrap();
}

#[test]
fn a_handoff_is_recorded_before_the_leader_moves() {
    let mut cluster = TestCluster::serving(1);
    let to = if led_by(&cluster, group()) == NodeId(1) { "n2" } else { "n1" }.to_owned();
    let (topic, partition) = ("default/t".to_owned(), PartitionNo(0));
    cluster.nodes.values_mut().for_each(|node| node.campaigns = false);
    let ticket = cluster.send_admin(&AdminRequest::Handoff { topic, partition, to, pin: false });
    assert!(!cluster.admin.contains_key(&ticket));
    assert_eq!(cluster.last_change().effect, "the handoff has begun");
}

#[test]
fn refused_calls_go_to_the_denials_at_a_limited_rate() {
    let mut cluster = TestCluster::serving(1);
    // One is refused when it is applied, and the others before they are proposed.
    cluster.create_topic("default/t", 1, OperationId(2));
    for node in 10..70 {
        cluster.send_admin(&drain(&format!("n{node}")));
    }
    cluster.run(Duration::from_secs(2));
    cluster.send_admin(&drain("last"));
    cluster.run(Duration::from_secs(1));
    let denials = cluster.audit(AuditChain::Denials);
    assert_eq!((&*denials[0].result, &*denials[0].principal), ("ALREADY_EXISTS", "ops"));
    assert_eq!((denials.len(), &*denials[50].subject, denials[50].suppressed), (51, "last", 11));
    assert_eq!(cluster.audit(AuditChain::Admin).len(), 1);
}

#[test]
fn denials_of_nodes_and_followers_are_recorded_once_across_a_leader_change() {
    let mut cluster = TestCluster::serving(1);
    let old = cluster.leader().unwrap();
    let others: Vec<NodeId> = cluster.cores.keys().copied().filter(|observer| *observer != old).collect();
    cluster.send(others[0], ObserverEvent::Denial(denial(1)));
    cluster.run_until("the follower's denial", |w| w.audit(AuditChain::Denials).len() == 1);
    cluster.cores.remove(&old);
    for observer in &others {
        let session = cluster.cores[observer].view().node(NodeId(2)).unwrap().session.unwrap();
        cluster.send(*observer, ObserverEvent::Session { session, message: Box::new(SessionUp::Denial(denial(2))) });
    }
    cluster.run_until("a new leader", |w| w.leader().is_some());
    cluster.run(Duration::from_secs(2));
    let reporters: Vec<_> = cluster.audit(AuditChain::Denials).iter().map(|record| record.node.clone()).collect();
    assert_eq!(reporters, [format!("observer {}", others[0].get()), "node 2".to_owned()]);
    assert_eq!(cluster.audit(AuditChain::Admin).len(), 1, "a node cannot add to the admin chain");
    let applied = cluster.directory().applied();
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.directory().applied(), applied, "a recorded denial is not proposed again");
}
