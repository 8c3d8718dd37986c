//! Mode `resume`: the application is killed at random, sometimes together with the leader, and resumes its named
//! producer (protocol I4). Its last batches are sometimes delayed until after the next session has started.

use super::{at, often, Fault, Plan, Target, MS};
use crate::model::network::{Host, Weather};
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &[
    "applications killed",
    "application exits on error",
    "producers resumed",
    "records skipped on resume",
    "records sent on resume",
    "batches of fenced sessions refused",
    "batches retried",
];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(3_000, 3_500);
    for _ in 0..chance.between(5, 9) {
        let soon = at(t + chance.between(0, 200));
        match chance.between(0, 9) {
            0..=4 => {
                let down = MS(chance.between(50, 1_500));
                faults.push((soon, Fault::Crash { target: Target::Leader, down, notice: true }));
            }
            5 => faults.push((soon, Fault::Handoff { to: chance.between(1, 3) })),
            6 => {
                let span = MS(chance.between(100, 2_500));
                faults.push((soon, Fault::Pause { target: Target::Leader, span, inside: false }));
            }
            _ => {}
        }
        if chance.one_in(500) {
            // Sometimes longer than the delivery timeout.
            let longest = if chance.one_in(250) { 3_000 } else { 900 };
            let span = Some(MS(chance.between(20, longest)));
            faults.push((at(t), Fault::Cut { from: Target::Host(Host::Client), to: Target::Leader, span }));
        }
        if chance.one_in(850) {
            let longest = if chance.one_in(500) { 5 } else { 600 };
            let down = MS(chance.between(0, longest));
            faults.push((at(t + chance.between(1, 250)), Fault::KillApplication { down }));
        }
        t += chance.between(700, 2_200);
    }
    let weather = often(chance, Weather::ROUGH);
    Plan { named: true, ..Plan::healing(faults, t + 500, weather) }
}
