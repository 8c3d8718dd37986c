//! Mode `corruption`: one replica's segments, log entries or log tail are corrupted (protocol B6). Before that is
//! detected, other replicas request snapshots, processes crash and links fail. The corruption must not spread, and the
//! replica must stop leading and be repaired.

use super::{at, often, Fault, Plan, Target, MS};
use crate::model::corruption::Place;
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &[
    "segments corrupted",
    "logs corrupted",
    "tails lost",
    "corruption found by a scrub",
    "corruption found at startup",
    "logs found corrupt",
    "corrupt snapshots refused",
    "quarantines",
    "membership changes finished",
];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(3_500, 5_000);
    for _ in 0..chance.between(1, 2) {
        let target = if chance.one_in(600) { Target::Leader } else { follower(chance) };
        let place = match chance.between(0, 6) {
            0..=2 => Place::Record,
            3 => Place::File,
            4 | 5 => Place::Log,
            _ => Place::End(chance.between(1, 60)),
        };
        let found =
            MS(if matches!(place, Place::End(_)) { chance.between(50, 2_000) } else { chance.between(100, 5_000) });
        faults.push((at(t), Fault::Damage { target, place, found }));
        if place == Place::File && chance.one_in(700) {
            // A restart detects it before the scrub does.
            faults.push((at(t + 50), Fault::Crash { target, down: MS(300), notice: true }));
        }
        if chance.one_in(400) {
            // Another replica needs a snapshot from the leader.
            faults.push((at(t + chance.between(10, 300)), Fault::Replace { target: follower(chance) }));
        }
        for _ in 0..chance.between(0, 2) {
            let soon = at(t + chance.between(50, 5_000));
            let (down, span) = (MS(chance.between(50, 2_500)), MS(chance.between(100, 2_500)));
            let whom = match chance.between(0, 3) {
                0 => target,
                1 => Target::Leader,
                2 => follower(chance),
                _ => Target::ObserverLeader,
            };
            faults.push((
                soon,
                match chance.between(0, 3) {
                    0 | 1 => Fault::Crash { target: whom, down, notice: chance.one_in(700) },
                    2 => Fault::Isolate { target: whom, span },
                    _ => Fault::Pause { target: whom, span, inside: false },
                },
            ));
        }
        t += chance.between(5_000, 8_000);
    }
    Plan::healing(faults, t + 1_000, often(chance, Weather::ROUGH))
}

fn follower(chance: &mut Chance) -> Target {
    if chance.one_in(500) {
        Target::FirstFollower
    } else {
        Target::SecondFollower
    }
}
