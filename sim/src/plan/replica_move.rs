//! Mode `move`: replicas move to a fourth node in its own fault domain, on request or because their node is down for
//! long or lost (protocol M1, M2). Meanwhile a second member crashes and the third is cut off. A returning node finds
//! that it was replaced.

use super::{at, often, Fault, Hold, Plan, Target, MS};
use crate::hosts::SPARE;
use crate::model::network::{Host, Weather};
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &[
    "nodes permanently lost",
    "moves requested",
    "replicas moved",
    "replicas retired",
    "snapshots installed",
    "stale messages rejected",
    "joint consensus exits blocked",
];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(3_000, 4_000);
    let spare = Target::Host(Host::Node(SPARE.0));
    for round in 0..chance.between(1, 2) {
        let first = chance.between(1, 3);
        let member = |n: u64| Target::Host(Host::Node((first + n - 1) % 3 + 1));
        let long = MS(chance.between(2_500, 8_000));
        let goes = match chance.between(0, 5) {
            0 => Fault::Lose { target: member(0) },
            1 => Fault::Crash { target: member(0), down: long, notice: chance.one_in(500) },
            2 => Fault::Isolate { target: member(0), span: long },
            _ if round == 0 => Fault::Move { from: member(0), to: spare },
            _ => Fault::Move { from: spare, to: member(0) },
        };
        faults.push((at(t), goes));
        if chance.one_in(200) {
            let span = MS(chance.between(300, 3_000));
            let by = if chance.one_in(500) { Hold::Death } else { Hold::Cut };
            faults.push((at(t), Fault::HoldLeave { span, by }));
        }
        // A membership change takes a few seconds, half of which is the repair delay.
        if chance.one_in(700) {
            let (when, down) = (at(t + chance.between(0, 5_000)), MS(chance.between(50, 2_500)));
            faults.push((when, Fault::Crash { target: member(1), down, notice: chance.one_in(700) }));
        }
        if chance.one_in(700) {
            let (when, span) = (at(t + chance.between(0, 5_000)), MS(chance.between(100, 2_500)));
            faults.push((when, Fault::Isolate { target: member(2), span }));
        }
        if chance.one_in(300) {
            let (when, down) = (at(t + chance.between(0, 5_000)), MS(chance.between(50, 2_000)));
            let target = if chance.one_in(500) { spare } else { Target::ObserverLeader };
            faults.push((when, Fault::Crash { target, down, notice: true }));
        }
        t += chance.between(6_000, 9_000);
    }
    Plan { spare: true, ..Plan::healing(faults, t, often(chance, Weather::ROUGH)) }
}
