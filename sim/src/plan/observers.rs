//! Mode `observers`: observers crash, pause, are cut off from each other or from nodes, or lose their quorum. Sometimes
//! a partition leader crashes at the same instant, or reaches only the old observer leader.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "policies enforced",
    "last admins kept",
    "observer crashes",
    "observer pauses",
    "observer leader changes",
    "no observer majority",
    "exit notices",
    "directory snapshots",
    "resigned contact",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 4) {
        let first = rng.between(1, 3);
        let observer = |n: u64| Target::Host(Host::Observer((first + n - 1) % 3 + 1));
        let duration = MS(rng.between(300, 4_500));
        match rng.between(0, 6) {
            0 => {
                // Crash between one and all of them.
                for n in 0..rng.between(1, 3) {
                    let later = rng.between(0, 400);
                    faults.push((at(t + later), Fault::Crash { target: observer(n), down: duration, notice: false }));
                }
            }
            1 => faults.push((at(t), Fault::Pause { target: Target::ObserverLeader, duration, mid_iteration: false })),
            2 => faults.push((at(t), Fault::Isolate { target: Target::ObserverLeader, duration })),
            3 => {
                // Cut off from the other observers, but not from the nodes.
                for n in 0..2 {
                    let (a, b) = (Target::ObserverLeader, observer(n));
                    faults.push((at(t), Fault::Cut { from: a, to: b, duration: Some(duration) }));
                    faults.push((at(t), Fault::Cut { from: b, to: a, duration: Some(duration) }));
                }
                let (a, b) = (Target::ObserverLeader, observer(2));
                faults.push((at(t), Fault::Cut { from: a, to: b, duration: Some(duration) }));
                faults.push((at(t), Fault::Cut { from: b, to: a, duration: Some(duration) }));
            }
            4 => {
                faults.push((at(t), Fault::Crash { target: Target::ObserverLeader, down: duration, notice: false }));
                faults.push((at(t), crash_leader(rng)));
            }
            5 => {
                // The observers have no quorum, and the leader loses its followers for longer than F + R. No replica
                // may lead until an observer returns, especially not with a used permit.
                for n in 0..2 {
                    let down = MS(rng.between(3_500, 4_500));
                    faults.push((at(t), Fault::Crash { target: observer(n), down, notice: false }));
                }
                let duration = Some(MS(rng.between(1_500, 2_500)));
                for peer in [Target::FirstFollower, Target::SecondFollower] {
                    faults.push((at(t + 100), Fault::Cut { from: Target::Leader, to: peer, duration }));
                    faults.push((at(t + 100), Fault::Cut { from: peer, to: Target::Leader, duration }));
                }
                t += 3_000;
            }
            // Make the cut long enough to drop a heartbeat. Otherwise it has no effect.
            _ => {
                let duration = Some(duration.max(MS(700)));
                faults.push((at(t), Fault::CutObservers { target: Target::Leader, duration }));
            }
        }
        if rng.per_mille(400) {
            let when = t + rng.between(0, 1_500);
            faults.push((at(when), crash_leader(rng)));
        }
        if rng.per_mille(300) {
            let (from, to) = (Target::Leader, Target::SecondFollower);
            let duration = Some(MS(rng.between(500, 3_000)));
            faults.push((at(t), Fault::Cut { from, to, duration }));
            faults.push((at(t), Fault::Cut { from: to, to: from, duration }));
        }
        t += rng.between(1_000, 3_500);
    }
    let conditions = usually(rng, LinkConditions::LOSSY);
    Plan::healing(faults, t + 1_500, conditions)
}

fn crash_leader(rng: &mut SimRng) -> Fault {
    Fault::Crash { target: Target::Leader, down: MS(rng.between(20, 2_000)), notice: rng.per_mille(800) }
}
