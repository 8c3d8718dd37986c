//! Mode `tail-loss`: one follower is cut off and lags. The leader then crashes while the other follower loses the
//! flushed tail of its log. The two followers must not elect a leader that lacks acknowledged records (protocol B2,
//! V1d).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit. "suspect logs cleared" is not required: a replica that restarts
/// without a leader cannot tell whether the first leader it sees is new, so only the second one clears it.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["tails lost", "veto suspect"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let cut = rng.between(3_000, 4_000);
    let crash_at = cut + rng.between(300, 2_500);
    faults.push((at(cut), Fault::Isolate { target: Target::SecondFollower, duration: MS(crash_at - cut + 300) }));
    let entries = rng.between(1, 60);
    let (first, second) = (MS(rng.between(50, 500)), MS(rng.between(3_000, 5_000)));
    faults.push((at(crash_at), Fault::LoseTail { target: Target::FirstFollower, down: first, entries }));
    faults.push((at(crash_at), Fault::Crash { target: Target::Leader, down: second, notice: rng.per_mille(700) }));
    Plan::healing(faults, crash_at + 6_500, LinkConditions::HEALTHY)
}
