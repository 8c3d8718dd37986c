//! Mode `joint-consensus`: a replica moves to another node, and the leader crashes or is cut off before it can leave
//! joint consensus (protocol C2). Every decision then needs a majority of both configurations. A leader that reaches
//! only the new member must not serve, because the old configuration may elect another.

use super::{at, Fault, Hold, Plan, Target, MS};
use crate::hosts::SPARE;
use crate::model::network::{Host, Weather};
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &["joint consensus exits blocked", "membership changes finished"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let t = chance.between(3_000, 4_000);
    let (span, by) = match chance.between(0, 3) {
        0 => (chance.between(300, 4_000), Hold::Death),
        1 => (chance.between(300, 4_000), Hold::Cut),
        _ => (chance.between(3_000, 5_000), Hold::OldHalf),
    };
    faults.push((at(t - 200), Fault::HoldLeave { span: MS(span), by }));
    let (from, to) = (Target::Host(Host::Node(chance.between(1, 3))), Target::Host(Host::Node(SPARE.0)));
    faults.push((at(t), Fault::Move { from, to }));
    if chance.one_in(400) {
        let soon = at(t + chance.between(500, 3_000));
        let target = if chance.one_in(500) { Target::FirstFollower } else { Target::SecondFollower };
        faults.push((soon, Fault::Crash { target, down: MS(chance.between(50, 2_500)), notice: true }));
    }
    Plan { spare: true, ..Plan::healing(faults, t + 7_000, Weather::CALM) }
}
