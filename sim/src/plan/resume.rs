//! Mode `resume`: the application is killed at random, sometimes together with the leader, and resumes its named
//! producer (protocol I4). Its last batches are sometimes delayed until after the next session has started.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "applications killed",
    "application exits on error",
    "producers resumed",
    "records skipped on resume",
    "records sent on resume",
    "batches of fenced sessions refused",
    "batches retried",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 3_500);
    for _ in 0..rng.between(5, 9) {
        let soon = at(t + rng.between(0, 200));
        match rng.between(0, 9) {
            0..=4 => {
                let down = MS(rng.between(50, 1_500));
                faults.push((soon, Fault::Crash { target: Target::Leader, down, notice: true }));
            }
            5 => faults.push((soon, Fault::Handoff { to: rng.between(1, 3) })),
            6 => {
                let duration = MS(rng.between(100, 2_500));
                faults.push((soon, Fault::Pause { target: Target::Leader, duration, mid_iteration: false }));
            }
            _ => {}
        }
        if rng.per_mille(500) {
            // Sometimes longer than the delivery timeout.
            let longest = if rng.per_mille(250) { 3_000 } else { 900 };
            let duration = Some(MS(rng.between(20, longest)));
            faults.push((at(t), Fault::Cut { from: Target::Host(Host::Client), to: Target::Leader, duration }));
        }
        if rng.per_mille(850) {
            let longest = if rng.per_mille(500) { 5 } else { 600 };
            let down = MS(rng.between(0, longest));
            faults.push((at(t + rng.between(1, 250)), Fault::KillApplication { down }));
        }
        t += rng.between(700, 2_200);
    }
    let conditions = usually(rng, LinkConditions::LOSSY);
    Plan { named: true, ..Plan::healing(faults, t + 500, conditions) }
}
