//! Mode `clock-jump`: the observers' wall clocks jump forward or back by a day or a week (protocol W5). The new time is
//! either correct or is corrected later, and an operator then accepts it. The only effect may be an alarm, regardless
//! of leader changes.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["clocks set wrong", "clocks set right", "clock jumps accepted", "replays acknowledged"];

const HOUR: i64 = 3_600;

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(4_000, 6_000);
    let first = t - 1_000;
    if rng.per_mille(300) {
        // No data node observes the jump.
        faults.push((at(t - 30), Fault::PowerCut { down: MS(1_000) }));
    }
    let seconds = *rng.pick(&[25 * HOUR, -26 * HOUR, 8 * 24 * HOUR]);
    if rng.per_mille(400) {
        faults.push((at(t), Fault::SetClocks { seconds: 25 * HOUR, correct: true }));
    } else {
        faults.push((at(t), Fault::SetClocks { seconds, correct: false }));
        t += rng.between(1_600, 5_000);
        faults.push((at(t), Fault::SetClocks { seconds: 0, correct: true }));
    }
    t += rng.between(1_500, 4_000);
    faults.push((at(t), Fault::AcceptTime));
    for _ in 0..rng.between(1, 4) {
        let target =
            *rng.pick(&[Target::Leader, Target::FirstFollower, Target::SecondFollower, Target::ObserverLeader]);
        let when = at(rng.between(first, t + 2_000));
        let down = MS(rng.between(50, 2_000));
        faults.push((
            when,
            match rng.between(0, 3) {
                0 | 1 => Fault::Crash { target, down, notice: rng.per_mille(700) },
                2 => Fault::Pause { target, duration: down, mid_iteration: false },
                _ => Fault::Terminate { target, down },
            },
        ));
    }
    Plan::healing(faults, t + 4_500, usually(rng, LinkConditions::LOSSY))
}
