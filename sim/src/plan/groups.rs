//! Mode `groups`: members of consumer groups join, leave, crash and pause, while partition leaders and the observer
//! leader fail and retention trims the log. An operator resets, restores or deletes a group, often while a partition's
//! leader cannot hear of it (protocol G1 to G6).

use super::consumers::Consumers;
use super::{at, generic, usually, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "members closed",
    "members excluded by a Kafka coordinator",
    "members removed: stream_closed",
    "members removed: session_timeout",
    "revoke timeouts",
    "partitions revoked",
    "partitions lost",
    "commits refused as stale",
    "commits with gaps",
    "redeliveries",
    "failures taken over",
    "dead letters stored",
    "dead letters deduplicated",
    "crashes by deadly records",
    "seeks",
    "requeues",
    "group resets",
    "group undos",
    "group deletions",
    "first claims after a reset",
    "unconsumed records skipped",
    "trims of consumed records",
    "snapshots installed",
    "observer crashes",
];

const HEAL_AT: u64 = 13_000;

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut consumers = Consumers::draw(rng, HEAL_AT - 1_000, 4_000);
    let mut faults = Vec::new();
    for _ in 0..rng.between(2, 6) {
        let (target, duration) = (*rng.pick(&[Target::Leader, Target::ObserverLeader]), MS(rng.between(100, 6_000)));
        let fault = match rng.between(0, 6) {
            0 | 1 => Fault::Crash { target, down: duration, notice: rng.per_mille(700) },
            2 => Fault::Isolate { target, duration },
            3 => Fault::Pause { target, duration, mid_iteration: false },
            4 => Fault::Handoff { to: rng.between(1, 3) },
            _ => generic::random(rng),
        };
        faults.push((at(rng.between(3_000, 11_000)), fault));
    }
    if rng.per_mille(600) {
        let t = rng.between(3_500, 10_000);
        let change = consumers.administer(rng, t);
        if rng.per_mille(500) {
            let duration = Some(MS(rng.between(500, 3_000)));
            faults.push((at(change - 20), Fault::CutObservers { target: Target::Leader, duration }));
        }
    }
    Plan { consumers: Some(consumers), ..Plan::healing(faults, HEAL_AT, usually(rng, LinkConditions::LOSSY)) }
}
