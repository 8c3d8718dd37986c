//! Tests of the comparison of two observers by the data nodes that reach them.

use std::cmp::Ordering;

use super::*;

#[test]
fn a_node_is_unreachable_only_if_another_observer_still_hears_it() {
    let mut fixture = Fixture::new();
    let compare = |fixture: &Fixture| fixture.view.compare_reachability(&fixture.directory, NodeId(102), fixture.now);
    let heard = |fixture: &mut Fixture, ages: &[(u64, u64)]| {
        fixture.now += MS(100);
        fixture.receive_gossip(102, ages);
    };
    fixture.now += MS(1_850);
    heard(&mut fixture, &[(1, 100), (2, 100), (3, 100)]);
    assert_eq!(compare(&fixture), Ordering::Equal, "a death is noticed within half a second");
    heard(&mut fixture, &[(1, 100), (2, 2_100), (3, 2_100)]);
    assert_eq!(compare(&fixture), Ordering::Greater, "node 1");
    heard(&mut fixture, &[(1, 2_200), (2, 2_200), (3, 2_200)]);
    assert_eq!(compare(&fixture), Ordering::Equal, "no observer has contact, so the nodes are dead");
    // The leader refused a new process of node 1, and the other observer has contact with that process.
    let nodes = vec![(NodeId(1), Incarnation(2), MS(10)), (NodeId(2), Incarnation::ZERO, MS(10))];
    let observer = ObserverInfo { node: NodeId(102), ..ObserverInfo::default() };
    let table = LastHeard {
        observer,
        wall: LogTime(1),
        steady_time: LogTime(1),
        nodes,
        rejoin: RejoinInfo::default(),
        denials: Vec::new(),
    };
    for _ in 0..5 {
        fixture.view.record_hello(NodeId(1), fixture.now);
        fixture.now += MS(1_000);
        fixture.view.on_gossip(table.clone(), fixture.now);
        assert_eq!(compare(&fixture), Ordering::Equal);
    }
    fixture.now += MS(1_000);
    fixture.view.on_gossip(table, fixture.now);
    assert_eq!(compare(&fixture), Ordering::Greater, "it does not get through any more");
    fixture.report(1, |_| {});
    heard(&mut fixture, &[(1, 2_300), (2, 2_300), (3, 2_300)]);
    assert_eq!(compare(&fixture), Ordering::Less);
}
