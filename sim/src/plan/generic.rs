//! Mode `generic`: random, overlapping faults.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "veto silence",
    "veto boot",
    "resigned contact",
    "resigned wal stall",
    "resigned shutdown",
    "exit notices",
    "forged notices",
    "power cuts",
    "flush errors",
    "wall clock steps",
    "snapshots installed",
    "batches retried",
    "duplicates detected at admission",
    "replays acknowledged",
    "keys voided",
    "keys resolved as committed",
    "outcomes looked up",
    "void keys refused",
    "keys looked up in the index",
    "refused by the shell",
    "refused OUT_OF_SEQUENCE",
    "trims",
    "replicas with all their records",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let count = rng.between(3, 14);
    let mut faults: Vec<_> = (0..count).map(|_| (at(rng.between(3_000, 11_000)), random(rng))).collect();
    if rng.per_mille(150) {
        faults.push((at(rng.between(4_000, 10_000)), Fault::PowerCut { down: MS(rng.between(200, 2_000)) }));
    }
    let conditions = usually(rng, LinkConditions::LOSSY);
    Plan { overloaded: rng.per_mille(400), ..Plan::healing(faults, 13_000, conditions) }
}

fn host(rng: &mut SimRng) -> Host {
    if rng.per_mille(650) {
        Host::Node(rng.between(1, 3))
    } else {
        Host::Observer(rng.between(1, 3))
    }
}

fn node(rng: &mut SimRng) -> Target {
    if rng.per_mille(500) {
        Target::Leader
    } else {
        Target::Host(Host::Node(rng.between(1, 3)))
    }
}

fn observer(rng: &mut SimRng) -> Target {
    Target::Host(Host::Observer(rng.between(1, 3)))
}

pub(super) fn random(rng: &mut SimRng) -> Fault {
    match rng.between(0, 14) {
        0 | 1 => Fault::Crash { target: node(rng), down: MS(rng.between(20, 3_000)), notice: rng.per_mille(600) },
        2 => Fault::Crash { target: observer(rng), down: MS(rng.between(20, 4_000)), notice: false },
        3 => {
            Fault::Pause { target: node(rng), duration: MS(rng.between(50, 7_000)), mid_iteration: rng.per_mille(500) }
        }
        4 => {
            let target = Target::Host(host(rng));
            Fault::Pause { target, duration: MS(rng.between(50, 5_000)), mid_iteration: false }
        }
        5 | 6 => Fault::Cut {
            from: Target::Host(host(rng)),
            to: Target::Host(host(rng)),
            duration: Some(MS(rng.between(100, 6_000))),
        },
        7 => Fault::CutObservers { target: node(rng), duration: Some(MS(rng.between(500, 6_000))) },
        8 => Fault::SlowDisk {
            target: node(rng),
            extra: MS(rng.between(20, 900)),
            duration: MS(rng.between(200, 3_000)),
        },
        9 => Fault::FlushError { target: node(rng) },
        10 => Fault::Stall { target: node(rng), duration: MS(rng.between(900, 5_000)) },
        11 => Fault::Terminate { target: node(rng), down: MS(rng.between(20, 2_000)) },
        12 => Fault::Isolate { target: Target::Host(host(rng)), duration: MS(rng.between(100, 5_000)) },
        13 => {
            let seconds = i64::try_from(rng.between(0, 1_200)).expect("small") - 600;
            Fault::WallStep { target: observer(rng), seconds }
        }
        _ => Fault::ForgedNotice { target: node(rng) },
    }
}
