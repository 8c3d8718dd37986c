//! Mode `recreate-topic`: the topic is deleted and re-created with the same name while one of its nodes is down, cut
//! off or still leading. That node returns with the old topic's data, and the old producer still has batches in flight.

use super::{at, often, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &["topics re-created", "records of deleted topics", "stale messages rejected"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(3_000, 4_000);
    for _ in 0..chance.between(1, 3) {
        let target = *chance.pick(&[Target::Leader, Target::FirstFollower, Target::SecondFollower]);
        let span = MS(chance.between(300, 4_500));
        match chance.between(0, 5) {
            0 | 1 => faults.push((at(t), Fault::Crash { target, down: span, notice: chance.one_in(700) })),
            2 => faults.push((at(t), Fault::Isolate { target, span })),
            // The node does not learn of the deletion, but clients still reach it.
            3 => faults.push((at(t), Fault::CutObservers { target, span: Some(span) })),
            4 => faults.push((at(t), Fault::Pause { target, span, inside: false })),
            _ => {}
        }
        faults.push((at(t + chance.between(0, 800)), Fault::Burst { records: 16 }));
        faults.push((at(t + chance.between(0, 1_500)), Fault::DeleteTopic));
        t += chance.between(3_500, 6_500);
    }
    // With a spare, three nodes remain for the new topic while one is down.
    Plan { spare: true, ..Plan::healing(faults, t, often(chance, Weather::ROUGH)) }
}
