//! Mode `voter-restart`: the leader loses the observers and one follower. The other follower restarts within the fence
//! window, while the cut-off follower can reach the observers and wants to lead (protocol V1).

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["veto silence", "veto boot", "resigned contact", "fence closed", "fence reopened", "dropped incarnation"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 2) {
        let duration = Some(MS(rng.between(2_500, 5_000)));
        faults.push((at(t), Fault::CutObservers { target: Target::Leader, duration }));
        let duration = Some(MS(rng.between(2_500, 5_000)));
        faults.push((at(t), Fault::Cut { from: Target::Leader, to: Target::SecondFollower, duration }));
        faults.push((at(t), Fault::Cut { from: Target::SecondFollower, to: Target::Leader, duration }));
        for _ in 0..rng.between(1, 5) {
            let restart = t + rng.between(900, 2_600);
            let down = MS(rng.between(5, 250));
            faults
                .push((at(restart), Fault::Crash { target: Target::FirstFollower, down, notice: rng.per_mille(300) }));
        }
        if rng.per_mille(400) {
            // The follower's delayed responses still arrive after it stops receiving messages.
            let (from, to) = (Target::Leader, Target::FirstFollower);
            faults.push((at(t + rng.between(300, 1_200)), Fault::Cut { from, to, duration }));
        }
        if rng.per_mille(400) {
            let duration = MS(rng.between(50, 3_000));
            let pause = Fault::Pause { target: Target::Leader, duration, mid_iteration: rng.per_mille(300) };
            faults.push((at(t + rng.between(800, 2_000)), pause));
        }
        t += rng.between(5_500, 7_000);
    }
    let conditions = usually(rng, LinkConditions::DELAYED);
    Plan::healing(faults, t, conditions)
}
