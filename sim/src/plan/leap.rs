//! The observers' wall clocks are set by a day or a week, forth or back (W5, case 35). Either that was right, or they are set right
//! again; then an operator accepts the time. Nothing may come of it but an alarm, whoever leads meanwhile.

use super::{at, often, Fault, Plan, Target, MS};
use crate::net::Weather;
use crate::rng::Chance;

/// What a batch must exercise.
pub(super) const EXERCISES: &[&str] =
    &["clocks set wrong", "clocks set right", "cluster times accepted", "copies answered"];

const HOUR: i64 = 3_600;

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(4_000, 6_000);
    let first = t - 1_000;
    if chance.one_in(300) {
        // No data node sees the leap.
        faults.push((at(t - 30), Fault::PowerCut { down: MS(1_000) }));
    }
    let seconds = *chance.pick(&[25 * HOUR, -26 * HOUR, 8 * 24 * HOUR]);
    if chance.one_in(400) {
        faults.push((at(t), Fault::SetClocks { seconds: 25 * HOUR, right: true }));
    } else {
        faults.push((at(t), Fault::SetClocks { seconds, right: false }));
        t += chance.between(1_600, 5_000);
        faults.push((at(t), Fault::SetClocks { seconds: 0, right: true }));
    }
    t += chance.between(1_500, 4_000);
    faults.push((at(t), Fault::AcceptTime));
    for _ in 0..chance.between(1, 4) {
        let target =
            *chance.pick(&[Target::Leader, Target::FirstFollower, Target::SecondFollower, Target::ObserverLeader]);
        let when = at(chance.between(first, t + 2_000));
        let down = MS(chance.between(50, 2_000));
        faults.push((
            when,
            match chance.between(0, 3) {
                0 | 1 => Fault::Crash { target, down, notice: chance.one_in(700) },
                2 => Fault::Pause { target, span: down, inside: false },
                _ => Fault::Stop { target, down },
            },
        ));
    }
    Plan::healing(faults, t + 4_500, often(chance, Weather::ROUGH))
}
