//! Mode `disk-rollback`: one follower is cut off and lags. The leader then crashes while the other follower's host is
//! rolled back to a snapshot that is seconds old. Nothing on that host reveals the loss of acknowledged entries. The
//! two followers must not elect a leader that lacks them (protocol B2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &["hosts rolled back", "rollbacks detected", "veto suspect"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let cut = chance.between(4_500, 5_500);
    let fall = cut + chance.between(300, 2_500);
    faults.push((at(cut), Fault::Isolate { target: Target::SecondFollower, span: MS(fall - cut + 300) }));
    // The loss of entries acknowledged after the node's last report, at most 500 ms old, is undetectable (B2).
    faults.push((at(fall - chance.between(1_500, 3_000)), Fault::Photograph { target: Target::FirstFollower }));
    // Restart after the snapshot, so that the rolled-back host reuses an incarnation number.
    if chance.one_in(400) {
        let down = MS(chance.between(50, 200));
        faults
            .push((at(fall - 1_000), Fault::Crash { target: Target::FirstFollower, down, notice: chance.one_in(500) }));
    }
    let (first, second) = (MS(chance.between(50, 500)), MS(chance.between(3_000, 5_000)));
    faults.push((at(fall), Fault::PutBack { down: first }));
    faults.push((at(fall), Fault::Crash { target: Target::Leader, down: second, notice: chance.one_in(700) }));
    Plan::healing(faults, fall + 6_500, Weather::CALM)
}
