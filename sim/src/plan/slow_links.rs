//! Mode `slow-links`: links become lossy, slow or bandwidth-limited for the rest of the run (protocol S4). If they are
//! the leader's links, leadership must move. If the cause is shared or affects one follower, it must stay.

use super::{at, Fault, Plan, Target, DRAIN_TIME, MS};
use crate::model::network::{Host, Impairment, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["resigned handoff", "resigned slow links", "slow leaders that stayed"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let when = rng.between(3_000, 5_000);
    let impairment = match rng.between(0, 2) {
        0 => Impairment::Loss(rng.between(150, 300)),
        1 => Impairment::Delay(MS(rng.between(80, 400))),
        _ => Impairment::Bandwidth(rng.between(500, 1_500)),
    };
    let slow_disk = |id| Fault::SlowDisk { target: Target::Host(Host::Node(id)), extra: MS(200), duration: MS(60_000) };
    let faults = match rng.between(0, 5) {
        0 => vec![Fault::SlowLinks { target: None, impairment }],
        1 => vec![Fault::SlowLinks { target: Some(Target::Idle), impairment }],
        2 => (1..=3).map(slow_disk).collect(),
        _ => vec![Fault::SlowLinks { target: Some(Target::Leader), impairment }],
    };
    let stop = at(when + 15_000);
    let faults = faults.into_iter().map(|fault| (at(when), fault)).collect();
    Plan { heal_at: None, stop, end: stop + DRAIN_TIME, ..Plan::healing(faults, 0, LinkConditions::HEALTHY) }
}
