//! Mode `clock-jump`: the observers' wall clocks jump forward or back by a day or a week (protocol W5). The new time is
//! either correct or is corrected later, and an operator then accepts it. The only effect may be an alarm, regardless
//! of leader changes.

use super::{at, often, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] =
    &["clocks set wrong", "clocks set right", "clock jumps accepted", "replays acknowledged"];

const HOUR: i64 = 3_600;

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(4_000, 6_000);
    let first = t - 1_000;
    if chance.one_in(300) {
        // No data node observes the jump.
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
