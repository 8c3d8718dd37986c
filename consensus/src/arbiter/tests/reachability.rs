//! Which observer do more data nodes reach?

use std::cmp::Ordering;

use super::*;

#[test]
fn only_processes_that_another_observer_hears_and_that_never_come_here_are_out_of_reach() {
    let mut stage = Stage::new();
    let compare = |stage: &Stage| stage.view.compare_reach(&stage.directory, NodeId(102), stage.now);
    let heard = |stage: &mut Stage, ages: &[(u64, u64)]| {
        stage.now += MS(100);
        stage.table(102, ages);
    };
    stage.now += MS(1_850);
    heard(&mut stage, &[(1, 100), (2, 100), (3, 100)]);
    assert_eq!(compare(&stage), Ordering::Equal, "a death is noticed within half a second");
    heard(&mut stage, &[(1, 100), (2, 2_100), (3, 2_100)]);
    assert_eq!(compare(&stage), Ordering::Greater, "node 1");
    heard(&mut stage, &[(1, 2_200), (2, 2_200), (3, 2_200)]);
    assert_eq!(compare(&stage), Ordering::Equal, "nobody hears them: they are dead");
    // The leader turned another process of node 1 away, and the other observer heard it.
    let nodes = vec![(NodeId(1), Incarnation(2), MS(10)), (NodeId(2), Incarnation::ZERO, MS(10))];
    let observer = ObserverInfo { node: NodeId(102), ..ObserverInfo::default() };
    let table = LastHeard { observer, wall: LogTime(1), steady: LogTime(1), nodes, attendance: Attendance::default() };
    for _ in 0..5 {
        stage.view.reached_by(NodeId(1), stage.now);
        stage.now += MS(1_000);
        stage.view.table(table.clone(), stage.now);
        assert_eq!(compare(&stage), Ordering::Equal);
    }
    stage.now += MS(1_000);
    stage.view.table(table, stage.now);
    assert_eq!(compare(&stage), Ordering::Greater, "it does not get through any more");
    stage.report(1, |_| {});
    heard(&mut stage, &[(1, 2_300), (2, 2_300), (3, 2_300)]);
    assert_eq!(compare(&stage), Ordering::Less);
}
