//! Mode `repair`: disks are wiped and replicas are replaced on request, while processes crash and links fail at every
//! step of the repair (protocol M1, M2). No acknowledged record may be lost, and all replicas must be restored.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "disks wiped",
    "replacements requested",
    "membership steps",
    "membership changes started",
    "membership changes finished",
    "snapshots installed",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 2) {
        if rng.per_mille(300) {
            // Two replicas acknowledge a record. One loses its disk while the other is down. The third must not lead.
            let crash_at = t + rng.between(300, 2_500);
            faults.push((at(t), Fault::Isolate { target: Target::SecondFollower, duration: MS(crash_at - t + 300) }));
            faults.push((at(crash_at), Fault::Wipe { target: Target::FirstFollower, down: MS(rng.between(50, 500)) }));
            let down = MS(rng.between(3_000, 5_000));
            faults.push((at(crash_at), Fault::Crash { target: Target::Leader, down, notice: rng.per_mille(700) }));
            t = crash_at + rng.between(6_000, 8_000);
            continue;
        }
        let victim = Target::Host(Host::Node(rng.between(1, 3)));
        if rng.per_mille(650) {
            faults.push((at(t), Fault::Wipe { target: victim, down: MS(rng.between(100, 2_000)) }));
        } else {
            faults.push((at(t), Fault::Replace { target: victim }));
        }
        // A membership change takes a few seconds, most of which is the repair delay.
        for _ in 0..rng.between(0, 3) {
            let soon = at(t + rng.between(0, 6_000));
            let (down, duration) = (MS(rng.between(50, 2_500)), MS(rng.between(100, 2_500)));
            let target = match rng.between(0, 3) {
                0 => Target::Leader,
                1 => Target::FirstFollower,
                2 => Target::SecondFollower,
                _ => Target::ObserverLeader,
            };
            match rng.between(0, 3) {
                0 | 1 => faults.push((soon, Fault::Crash { target, down, notice: rng.per_mille(700) })),
                2 => faults.push((soon, Fault::Pause { target, duration, mid_iteration: rng.per_mille(300) })),
                _ => faults.push((soon, Fault::Isolate { target, duration })),
            }
        }
        t += rng.between(4_000, 8_000);
    }
    let conditions = usually(rng, LinkConditions::LOSSY);
    Plan::healing(faults, t + 3_000, conditions)
}
