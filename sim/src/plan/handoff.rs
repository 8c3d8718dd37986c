//! Mode `handoff`: planned handoffs during which the target, the leader, a link between them or the observer leader
//! fails (protocol H1, H2). No record may be lost, and each partition must end up with exactly one leader.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "handoffs requested",
    "handoffs permitted",
    "handoffs aborted",
    "publishes forwarded",
    "resigned handoff",
    "drains",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(3, 7) {
        let to = rng.between(1, 3);
        faults.push((at(t), Fault::Handoff { to }));
        // The permit, the last entries, the release and the election take about 40 ms in total.
        let soon = at(t + rng.between(0, 60));
        let target = Target::Host(Host::Node(to));
        match rng.between(0, 9) {
            0 | 1 => faults
                .push((soon, Fault::Crash { target, down: MS(rng.between(50, 2_000)), notice: rng.per_mille(700) })),
            2 => {
                faults.push((soon, Fault::Pause { target, duration: MS(rng.between(50, 6_000)), mid_iteration: false }))
            }
            3 => faults.push((
                soon,
                Fault::Pause {
                    target: Target::Leader,
                    duration: MS(rng.between(50, 3_000)),
                    mid_iteration: rng.per_mille(500),
                },
            )),
            4 => faults
                .push((soon, Fault::Crash { target: Target::Leader, down: MS(rng.between(50, 2_000)), notice: true })),
            5 => faults.push((
                soon,
                Fault::Cut { from: Target::Leader, to: target, duration: Some(MS(rng.between(100, 2_500))) },
            )),
            6 => faults.push((
                soon,
                Fault::Cut { from: target, to: Target::Leader, duration: Some(MS(rng.between(100, 2_500))) },
            )),
            7 => faults.push((
                soon,
                Fault::Crash { target: Target::ObserverLeader, down: MS(rng.between(50, 2_000)), notice: false },
            )),
            8 => faults.push((soon, Fault::Drain { target, drain: rng.per_mille(500) })),
            _ => {}
        }
        t += rng.between(600, 2_500);
    }
    // Stop all drains, so that every node may lead at the end.
    for node in 1..=3 {
        faults.push((at(t), Fault::Drain { target: Target::Host(Host::Node(node)), drain: false }));
    }
    let conditions = usually(rng, LinkConditions::LOSSY);
    Plan::healing(faults, t + 1_000, conditions)
}
