//! The stalls that leaders report: what `why` says of them, and how they are recorded.

use std::time::Duration;

use quorate_proto::control::{Stall, StallCause};
use quorate_proto::time::BootTime;
use quorate_proto::v1::Failover;

use super::harness::{World, SECRET};
use super::{group, led_by};
use crate::why::State;

const SECOND: Duration = Duration::from_secs(1);

fn report_stall(world: &mut World, since: BootTime, until: Option<BootTime>) {
    let leader = led_by(world, group());
    let report = world.nodes.get_mut(&leader).and_then(|node| node.reports.get_mut(&group())).expect("hosted");
    report.stall = Some(Stall { term: report.term, since, until, interrupted: false, cause: StallCause::Commit });
    world.beat(leader);
    world.step();
}

fn state(world: &World) -> State {
    world.cores[&world.leader().expect("led")].why(group(), world.now).expect("known").state
}

fn seconds(record: &Failover) -> u64 {
    record.phases.iter().map(|phase| phase.duration_us).sum::<u64>() / 1_000_000
}

#[test]
fn a_stall_without_a_failover_is_shown_and_recorded_once() {
    let mut world = World::serving(1);
    let since = world.now;
    report_stall(&mut world, since, None);
    world.run(4 * SECOND);
    assert_eq!(state(&world), State::Stalled);
    let until = world.now;
    report_stall(&mut world, since, Some(until));
    assert_eq!(state(&world), State::Slow);
    world.run(5 * SECOND);
    assert_eq!(state(&world), State::Serving);
    let records = world.directory().failovers().iter().map(|record| (record.stall, seconds(record)));
    assert_eq!(records.collect::<Vec<_>>(), [(true, 4)]);
}

#[test]
fn a_failover_counts_from_the_start_of_the_old_leaders_stall() {
    let mut world = World::serving(1);
    let (since, leader) = (world.now, led_by(&world, group()));
    report_stall(&mut world, since, None);
    world.run(4 * SECOND);
    world.silence(leader, true);
    world.exit_notice(leader, SECRET);
    world.run(15 * SECOND);
    let records = world.directory().failovers().iter().map(|record| (record.stall, seconds(record)));
    assert_eq!(records.collect::<Vec<_>>(), [(false, 4)]);
}
