//! Mode `power-loss`: all data nodes lose power at once, during writes. Any number of their logs may be torn and unable
//! to vote. Once all three are back, the longest log leads (protocol B2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] =
    &["power cuts", "logs torn by a power loss", "permits for the longest log", "suspect logs cleared"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(4_500, 6_000);
    for _ in 0..chance.between(1, 2) {
        // Slow disks have many writes in flight.
        for target in [Target::Leader, Target::FirstFollower, Target::SecondFollower] {
            let extra = MS(chance.between(5, 40));
            faults.push((at(t - 300), Fault::SlowDisk { target, extra, span: MS(300) }));
        }
        faults.push((at(t - 100), Fault::Burst { records: 120 }));
        faults.push((at(t), Fault::PowerCut { down: MS(chance.between(200, 3_000)) }));
        t += chance.between(6_000, 9_000);
    }
    Plan::healing(faults, t, Weather::CALM)
}
