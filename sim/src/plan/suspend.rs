//! Mode `suspend`: all hosts are suspended, once or twice, for longer than the retention period. Keys then leave the
//! key window, key blocks leave the index, and records leave their partitions. Every replica must expire the same data,
//! despite other faults.

use std::time::Duration;

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "suspends",
    "trims",
    "replays acknowledged",
    "replays refused as too old",
    "lookups outside the key window",
    "keys looked up in the index",
    "key blocks removed",
    "snapshots installed",
    "replicas with all their records",
];

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_500, 5_000);
    for _ in 0..rng.between(1, 2) {
        // Create several segments, and more keys than the minimum that is kept regardless of age.
        faults.push((at(t - 1_000), Fault::Burst { records: 120 }));
        // Producer state is evicted after a week.
        let hours = *rng.pick(&[25, 25, 26 * 24]);
        faults.push((at(t), Fault::Suspend { duration: HOUR * hours }));
        for _ in 0..rng.between(1, 4) {
            let target = *rng.pick(&[Target::Leader, Target::FirstFollower, Target::SecondFollower]);
            let when = at(t + rng.between(0, 5_000) - 700);
            let down = MS(rng.between(50, 3_000));
            faults.push((
                when,
                match rng.between(0, 4) {
                    0 | 1 => Fault::Crash { target, down, notice: rng.per_mille(700) },
                    2 => Fault::Isolate { target, duration: down },
                    3 => Fault::Pause { target, duration: down, mid_iteration: false },
                    _ => Fault::Terminate { target, down },
                },
            ));
        }
        t += rng.between(5_000, 8_000);
    }
    Plan::healing(faults, t, usually(rng, LinkConditions::LOSSY))
}
