//! Mode `recreate-topic`: the topic is deleted and re-created with the same name while one of its nodes is down, cut
//! off or still leading. That node returns with the old topic's data, and the old producer still has batches in flight.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["topics re-created", "records of deleted topics", "stale messages rejected"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 3) {
        let target = *rng.pick(&[Target::Leader, Target::FirstFollower, Target::SecondFollower]);
        let duration = MS(rng.between(300, 4_500));
        match rng.between(0, 5) {
            0 | 1 => faults.push((at(t), Fault::Crash { target, down: duration, notice: rng.per_mille(700) })),
            2 => faults.push((at(t), Fault::Isolate { target, duration })),
            // The node does not learn of the deletion, but clients still reach it.
            3 => faults.push((at(t), Fault::CutObservers { target, duration: Some(duration) })),
            4 => faults.push((at(t), Fault::Pause { target, duration, mid_iteration: false })),
            _ => {}
        }
        faults.push((at(t + rng.between(0, 800)), Fault::Burst { records: 16 }));
        faults.push((at(t + rng.between(0, 1_500)), Fault::DeleteTopic));
        t += rng.between(3_500, 6_500);
    }
    // With a spare, three nodes remain for the new topic while one is down.
    Plan { spare: true, ..Plan::healing(faults, t, usually(rng, LinkConditions::LOSSY)) }
}
