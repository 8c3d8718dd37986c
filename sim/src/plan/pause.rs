//! Mode `pause`: processes pause at any point, even between two events of one iteration, while the leader has lost the
//! observers and one follower. A resumed process must not act on a clock reading from before its pause (protocol V2).

use super::{at, often, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;
use crate::time::Instant;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] =
    &["pauses", "pauses inside an iteration", "veto silence", "resigned contact", "fence closed", "observer pauses"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let (mut faults, mut quiet) = (Vec::new(), Vec::new());
    let mut t = chance.between(3_000, 4_000);
    for _ in 0..chance.between(1, 2) {
        let cut = Some(MS(chance.between(3_000, 5_500)));
        faults.push((at(t), Fault::CutObservers { target: Target::Leader, span: cut }));
        let cut = Some(MS(chance.between(3_000, 5_500)));
        faults.push((at(t), Fault::Cut { from: Target::Leader, to: Target::SecondFollower, span: cut }));
        faults.push((at(t), Fault::Cut { from: Target::SecondFollower, to: Target::Leader, span: cut }));
        if chance.one_in(500) {
            // Targets V2. The follower pauses inside an iteration for just over F + D while the leader's fence window
            // runs out, then handles the leader's newest message in that same iteration. Nothing is published
            // meanwhile, because the cut-off follower's log would otherwise be too old to win.
            quiet.push((at(t - 300), at(t + 4_000)));
            let span = MS(chance.between(1_300, 1_480));
            let fault = Fault::Pause { target: Target::FirstFollower, span, inside: true };
            faults.push((at(t + chance.between(200, 1_500)), fault));
        } else {
            random(chance, t, &mut faults);
        }
        t += chance.between(5_500, 7_000);
    }
    let weather = often(chance, Weather::STRAGGLING);
    Plan { quiet, ..Plan::healing(faults, t, weather) }
}

fn random(chance: &mut Chance, t: u64, faults: &mut Vec<(Instant, Fault)>) {
    for _ in 0..chance.between(1, 3) {
        let target =
            *chance.pick(&[Target::Leader, Target::FirstFollower, Target::FirstFollower, Target::SecondFollower]);
        let span = MS(chance.between(200, 2_600));
        let inside = chance.one_in(700);
        faults.push((at(t + chance.between(0, 2_000)), Fault::Pause { target, span, inside }));
    }
    if chance.one_in(300) {
        let span = MS(chance.between(300, 3_000));
        let fault = Fault::Pause { target: Target::ObserverLeader, span, inside: false };
        faults.push((at(t + chance.between(0, 2_000)), fault));
    }
}
