//! Tests of the stalls that leaders report: how `why` explains them, and how they are recorded.

use std::time::Duration;

use quorate_proto::control::{Stall, StallCause};
use quorate_proto::time::BootTime;
use quorate_proto::v1::Failover;

use super::harness::{TestCluster, SECRET};
use super::{group, led_by};
use crate::why::Diagnosis;

const SECOND: Duration = Duration::from_secs(1);

fn report_stall(cluster: &mut TestCluster, since: BootTime, until: Option<BootTime>) {
    let leader = led_by(cluster, group());
    let report = cluster.nodes.get_mut(&leader).and_then(|node| node.reports.get_mut(&group())).expect("hosted");
    report.stall = Some(Stall { term: report.term, since, until, interrupted: false, cause: StallCause::Commit });
    cluster.send_heartbeat(leader);
    cluster.step();
}

fn state(cluster: &TestCluster) -> Diagnosis {
    cluster.cores[&cluster.leader().expect("led")].explain(group(), cluster.now).expect("known").state
}

fn seconds(record: &Failover) -> u64 {
    record.phases.iter().map(|phase| phase.duration_us).sum::<u64>() / 1_000_000
}

#[test]
fn a_stall_without_a_failover_is_shown_and_recorded_once() {
    let mut cluster = TestCluster::serving(1);
    let since = cluster.now;
    report_stall(&mut cluster, since, None);
    cluster.run(4 * SECOND);
    assert_eq!(state(&cluster), Diagnosis::Stalled);
    let until = cluster.now;
    report_stall(&mut cluster, since, Some(until));
    assert_eq!(state(&cluster), Diagnosis::Slow);
    cluster.run(5 * SECOND);
    assert_eq!(state(&cluster), Diagnosis::Serving);
    let records = cluster.directory().failovers().iter().map(|record| (record.stall, seconds(record)));
    assert_eq!(records.collect::<Vec<_>>(), [(true, 4)]);
}

#[test]
fn a_failover_counts_from_the_start_of_the_old_leaders_stall() {
    let mut cluster = TestCluster::serving(1);
    let (since, leader) = (cluster.now, led_by(&cluster, group()));
    report_stall(&mut cluster, since, None);
    cluster.run(4 * SECOND);
    cluster.disconnect(leader, true);
    cluster.exit_notice(leader, SECRET);
    cluster.run(15 * SECOND);
    let records = cluster.directory().failovers().iter().map(|record| (record.stall, seconds(record)));
    assert_eq!(records.collect::<Vec<_>>(), [(false, 4)]);
}

#[test]
fn the_stall_of_a_paused_leader_ends_with_its_failover() {
    let mut cluster = TestCluster::serving(1);
    let (since, leader) = (cluster.now, led_by(&cluster, group()));
    let mut report = cluster.nodes[&leader].reports[&group()].clone();
    cluster.disconnect(leader, true);
    cluster.exit_notice(leader, SECRET);
    cluster.run(15 * SECOND);
    let until = Some(cluster.now);
    report.stall = Some(Stall { term: report.term, since, until, interrupted: true, cause: StallCause::Commit });
    let node = cluster.nodes.get_mut(&leader).expect("known");
    node.hello.incarnation = node.hello.incarnation.next();
    cluster.connect(leader);
    cluster.step();
    cluster.nodes.get_mut(&leader).expect("known").reports.insert(group(), report);
    cluster.send_heartbeat(leader);
    cluster.run(5 * SECOND);
    let records = cluster.directory().failovers().iter().map(|record| (record.stall, seconds(record)));
    assert_eq!(records.collect::<Vec<_>>(), [(false, 0)]);
}
