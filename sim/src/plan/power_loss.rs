//! Mode `power-loss`: all data nodes lose power at once, during writes. Any number of their logs may be torn and unable
//! to vote. Once all three are back, the longest log leads (protocol B2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["power cuts", "logs torn by a power loss", "permits for the longest log", "suspect logs cleared"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(4_500, 6_000);
    for _ in 0..rng.between(1, 2) {
        // Slow disks have many writes in flight.
        for target in [Target::Leader, Target::FirstFollower, Target::SecondFollower] {
            let extra = MS(rng.between(5, 40));
            faults.push((at(t - 300), Fault::SlowDisk { target, extra, duration: MS(300) }));
        }
        faults.push((at(t - 100), Fault::Burst { records: 120 }));
        faults.push((at(t), Fault::PowerCut { down: MS(rng.between(200, 3_000)) }));
        t += rng.between(6_000, 9_000);
    }
    Plan::healing(faults, t, LinkConditions::HEALTHY)
}
