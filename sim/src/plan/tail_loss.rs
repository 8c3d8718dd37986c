//! Mode `tail-loss`: one follower is cut off and lags. The leader then crashes while the other follower loses the
//! flushed tail of its log. The two followers must not elect a leader that lacks acknowledged records (protocol B2,
//! V1d).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit. "suspect logs cleared" is not required: a replica that restarts
/// without a leader cannot tell whether the first leader it sees is new, so only the second one clears it.
pub(super) const EXERCISES: &[&str] = &["tails lost", "veto suspect"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let cut = chance.between(3_000, 4_000);
    let fall = cut + chance.between(300, 2_500);
    faults.push((at(cut), Fault::Isolate { target: Target::SecondFollower, span: MS(fall - cut + 300) }));
    let entries = chance.between(1, 60);
    let (first, second) = (MS(chance.between(50, 500)), MS(chance.between(3_000, 5_000)));
    faults.push((at(fall), Fault::LoseTail { target: Target::FirstFollower, down: first, entries }));
    faults.push((at(fall), Fault::Crash { target: Target::Leader, down: second, notice: chance.one_in(700) }));
    Plan::healing(faults, fall + 6_500, Weather::CALM)
}
