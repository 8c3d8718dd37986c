//! Mode `move`: replicas move to a fourth node in its own fault domain, on request or because their node is down for
//! long or lost (protocol M1, M2). Meanwhile a second member crashes and the third is cut off. A returning node finds
//! that it was replaced.

use super::{at, usually, Fault, JointFailure, Plan, Target, MS};
use crate::hosts::SPARE;
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "nodes permanently lost",
    "moves requested",
    "replicas moved",
    "replicas retired",
    "snapshots installed",
    "stale messages rejected",
    "joint consensus exits blocked",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    let spare = Target::Host(Host::Node(SPARE.0));
    for round in 0..rng.between(1, 2) {
        let first = rng.between(1, 3);
        let member = |n: u64| Target::Host(Host::Node((first + n - 1) % 3 + 1));
        let long = MS(rng.between(2_500, 8_000));
        let goes = match rng.between(0, 5) {
            0 => Fault::LoseHost { target: member(0) },
            1 => Fault::Crash { target: member(0), down: long, notice: rng.per_mille(500) },
            2 => Fault::Isolate { target: member(0), duration: long },
            _ if round == 0 => Fault::Move { from: member(0), to: spare },
            _ => Fault::Move { from: spare, to: member(0) },
        };
        faults.push((at(t), goes));
        if rng.per_mille(200) {
            let duration = MS(rng.between(300, 3_000));
            let by = if rng.per_mille(500) { JointFailure::Crash } else { JointFailure::Cut };
            faults.push((at(t), Fault::FailInJointConsensus { duration, by }));
        }
        // A membership change takes a few seconds, half of which is the repair delay.
        if rng.per_mille(700) {
            let (when, down) = (at(t + rng.between(0, 5_000)), MS(rng.between(50, 2_500)));
            faults.push((when, Fault::Crash { target: member(1), down, notice: rng.per_mille(700) }));
        }
        if rng.per_mille(700) {
            let (when, duration) = (at(t + rng.between(0, 5_000)), MS(rng.between(100, 2_500)));
            faults.push((when, Fault::Isolate { target: member(2), duration }));
        }
        if rng.per_mille(300) {
            let (when, down) = (at(t + rng.between(0, 5_000)), MS(rng.between(50, 2_000)));
            let target = if rng.per_mille(500) { spare } else { Target::ObserverLeader };
            faults.push((when, Fault::Crash { target, down, notice: true }));
        }
        t += rng.between(6_000, 9_000);
    }
    Plan { spare: true, ..Plan::healing(faults, t, usually(rng, LinkConditions::LOSSY)) }
}
