//! Mode `observer-data-loss`: an observer loses its disk, or the flushed tail of its log and its votes, while other
//! processes crash or links fail (protocol B2, M1). Committed entries must survive, and the observer must vote again.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["observers' disks wiped", "observers' tails lost", "observers rejoined", "observers restarted", "exit notices"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 2) {
        let first = rng.between(1, 3);
        let observer = |n: u64| Target::Host(Host::Observer((first + n - 1) % 3 + 1));
        let down = MS(rng.between(100, 1_500));
        let entries = (!rng.per_mille(500)).then(|| rng.between(1, 12));
        if rng.per_mille(600) {
            // Two observers commit an entry without the third. The first then loses it and can reach only the third.
            let gone = rng.between(300, 2_000);
            faults.push((at(t), Fault::Isolate { target: observer(2), duration: MS(gone + rng.between(0, 300)) }));
            let second = Fault::Crash { target: observer(1), down: MS(rng.between(1_500, 4_000)), notice: false };
            faults.push((at(t + gone), second));
            // Cause a directory change for them to commit.
            faults.push((at(t + rng.between(50, gone)), directory_change(rng)));
            t += gone;
        } else if rng.per_mille(500) {
            faults.push((at(t + rng.between(0, 800)), directory_change(rng)));
        }
        let target = if rng.per_mille(300) { Target::ObserverLeader } else { observer(0) };
        faults.push((at(t), Fault::ObserverDataLoss { target, down, entries }));
        if rng.per_mille(500) {
            let (a, b) = (observer(rng.between(0, 2)), observer(rng.between(0, 2)));
            let duration = Some(MS(rng.between(100, 3_000)));
            faults.push((at(t + rng.between(0, 1_500)), Fault::Cut { from: a, to: b, duration }));
        }
        if rng.per_mille(300) {
            let duration = MS(rng.between(100, 2_500));
            let target = observer(rng.between(0, 2));
            faults.push((at(t + rng.between(0, 2_000)), Fault::Pause { target, duration, mid_iteration: false }));
        }
        t += rng.between(2_500, 5_000);
    }
    Plan::healing(faults, t + 1_500, usually(rng, LinkConditions::LOSSY))
}

fn directory_change(rng: &mut SimRng) -> Fault {
    match rng.between(0, 2) {
        0 => Fault::Crash { target: Target::Leader, down: MS(rng.between(20, 2_000)), notice: rng.per_mille(800) },
        1 => Fault::Handoff { to: rng.between(1, 3) },
        _ => Fault::Terminate { target: Target::Leader, down: MS(rng.between(20, 1_000)) },
    }
}
