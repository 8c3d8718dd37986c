//! Mode `joint-consensus`: a replica moves to another node, and the leader crashes or is cut off before it can leave
//! joint consensus (protocol C2). Every decision then needs a majority of both configurations. A leader that reaches
//! only the new member must not serve, because the old configuration may elect another.

use super::{at, Fault, JointFailure, Plan, Target, MS};
use crate::hosts::SPARE;
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["joint consensus exits blocked", "membership changes finished"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let t = rng.between(3_000, 4_000);
    let (duration, by) = match rng.between(0, 3) {
        0 => (rng.between(300, 4_000), JointFailure::Crash),
        1 => (rng.between(300, 4_000), JointFailure::Cut),
        _ => (rng.between(3_000, 5_000), JointFailure::CutFromOldConfig),
    };
    faults.push((at(t - 200), Fault::FailInJointConsensus { duration: MS(duration), by }));
    let (from, to) = (Target::Host(Host::Node(rng.between(1, 3))), Target::Host(Host::Node(SPARE.0)));
    faults.push((at(t), Fault::Move { from, to }));
    if rng.per_mille(400) {
        let soon = at(t + rng.between(500, 3_000));
        let target = if rng.per_mille(500) { Target::FirstFollower } else { Target::SecondFollower };
        faults.push((soon, Fault::Crash { target, down: MS(rng.between(50, 2_500)), notice: true }));
    }
    Plan { spare: true, ..Plan::healing(faults, t + 7_000, LinkConditions::HEALTHY) }
}
