//! Mode `corruption`: one replica's segments, log entries or log tail are corrupted (protocol B6). Before that is
//! detected, other replicas request snapshots, processes crash and links fail. The corruption must not spread, and the
//! replica must stop leading and be repaired.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::corruption::CorruptionSite;
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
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

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_500, 5_000);
    for _ in 0..rng.between(1, 2) {
        let target = if rng.per_mille(600) { Target::Leader } else { follower(rng) };
        let place = match rng.between(0, 6) {
            0..=2 => CorruptionSite::Record,
            3 => CorruptionSite::File,
            4 | 5 => CorruptionSite::Log,
            _ => CorruptionSite::Tail(rng.between(1, 60)),
        };
        let found =
            MS(if matches!(place, CorruptionSite::Tail(_)) { rng.between(50, 2_000) } else { rng.between(100, 5_000) });
        faults.push((at(t), Fault::Corrupt { target, site: place, detect_after: found }));
        if place == CorruptionSite::File && rng.per_mille(700) {
            // A restart detects it before the scrub does.
            faults.push((at(t + 50), Fault::Crash { target, down: MS(300), notice: true }));
        }
        if rng.per_mille(400) {
            // Another replica needs a snapshot from the leader.
            faults.push((at(t + rng.between(10, 300)), Fault::Replace { target: follower(rng) }));
        }
        for _ in 0..rng.between(0, 2) {
            let soon = at(t + rng.between(50, 5_000));
            let (down, duration) = (MS(rng.between(50, 2_500)), MS(rng.between(100, 2_500)));
            let victim_node = match rng.between(0, 3) {
                0 => target,
                1 => Target::Leader,
                2 => follower(rng),
                _ => Target::ObserverLeader,
            };
            faults.push((
                soon,
                match rng.between(0, 3) {
                    0 | 1 => Fault::Crash { target: victim_node, down, notice: rng.per_mille(700) },
                    2 => Fault::Isolate { target: victim_node, duration },
                    _ => Fault::Pause { target: victim_node, duration, mid_iteration: false },
                },
            ));
        }
        t += rng.between(5_000, 8_000);
    }
    Plan::healing(faults, t + 1_000, usually(rng, LinkConditions::LOSSY))
}

fn follower(rng: &mut SimRng) -> Target {
    if rng.per_mille(500) {
        Target::FirstFollower
    } else {
        Target::SecondFollower
    }
}
