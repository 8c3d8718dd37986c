//! Mode `pause`: processes pause at any point, even between two events of one iteration, while the leader has lost the
//! observers and one follower. A resumed process must not act on a clock reading from before its pause (protocol V2).

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;
use crate::time::Instant;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["pauses", "pauses inside an iteration", "veto silence", "resigned contact", "fence closed", "observer pauses"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let (mut faults, mut quiet) = (Vec::new(), Vec::new());
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 2) {
        let cut = Some(MS(rng.between(3_000, 5_500)));
        faults.push((at(t), Fault::CutObservers { target: Target::Leader, duration: cut }));
        let cut = Some(MS(rng.between(3_000, 5_500)));
        faults.push((at(t), Fault::Cut { from: Target::Leader, to: Target::SecondFollower, duration: cut }));
        faults.push((at(t), Fault::Cut { from: Target::SecondFollower, to: Target::Leader, duration: cut }));
        if rng.per_mille(500) {
            // Targets V2. The follower pauses inside an iteration for just over F + D while the leader's fence window
            // runs out, then handles the leader's newest message in that same iteration. Nothing is published
            // meanwhile, because the cut-off follower's log would otherwise be too old to win.
            quiet.push((at(t - 300), at(t + 4_000)));
            let duration = MS(rng.between(1_300, 1_480));
            let fault = Fault::Pause { target: Target::FirstFollower, duration, mid_iteration: true };
            faults.push((at(t + rng.between(200, 1_500)), fault));
        } else {
            random(rng, t, &mut faults);
        }
        t += rng.between(5_500, 7_000);
    }
    let conditions = usually(rng, LinkConditions::DELAYED);
    Plan { idle_intervals: quiet, ..Plan::healing(faults, t, conditions) }
}

fn random(rng: &mut SimRng, t: u64, faults: &mut Vec<(Instant, Fault)>) {
    for _ in 0..rng.between(1, 3) {
        let target = *rng.pick(&[Target::Leader, Target::FirstFollower, Target::FirstFollower, Target::SecondFollower]);
        let duration = MS(rng.between(200, 2_600));
        let mid_iteration = rng.per_mille(700);
        faults.push((at(t + rng.between(0, 2_000)), Fault::Pause { target, duration, mid_iteration }));
    }
    if rng.per_mille(300) {
        let duration = MS(rng.between(300, 3_000));
        let fault = Fault::Pause { target: Target::ObserverLeader, duration, mid_iteration: false };
        faults.push((at(t + rng.between(0, 2_000)), fault));
    }
}
