//! Mode `late-winner`: a candidate is paused right after it requests votes. It resumes when the grants are old and the
//! observers have permitted another candidate (protocol C2, V2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["candidates paused", "late winners", "veto silence", "stalls"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 2) {
        if rng.per_mille(500) {
            // The old leader crashes, restarts at once, and may vote F + D later. With the other voter, it can elect
            // another candidate while the first is paused.
            faults.push((at(t), Fault::PauseCandidate { duration: MS(rng.between(1_300, 3_500)) }));
            let down = MS(rng.between(20, 200));
            faults.push((at(t + 1), Fault::Crash { target: Target::Leader, down, notice: rng.per_mille(900) }));
        } else {
            // The old leader's disk hangs, so it releases and may vote at once. It could vote twice if a vote did not
            // count as contact.
            faults.push((at(t), Fault::PauseCandidate { duration: MS(rng.between(500, 1_300)) }));
            let duration = MS(rng.between(1_030, 1_400));
            faults.push((at(t + 1), Fault::Stall { target: Target::Leader, duration }));
        }
        t += rng.between(6_000, 7_000);
    }
    Plan::healing(faults, t, LinkConditions::HEALTHY)
}
