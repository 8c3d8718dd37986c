//! Mode `disk-full`: disks of data nodes and observers temporarily fill up, along with crashes and cuts (protocol B5).
//! No acknowledged record may be lost, leaders must move to nodes with free space, and service must resume without a
//! restart.

use super::{at, usually, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["disks filled", "disks full", "observers' disks full", "refused STORAGE_FULL", "handoffs permitted"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_000);
    for _ in 0..rng.between(1, 4) {
        let host = match rng.between(0, 5) {
            0 | 1 => Target::Leader,
            2 => Target::Host(Host::Observer(rng.between(1, 3))),
            3 => Target::ObserverLeader,
            _ => Target::Host(Host::Node(rng.between(1, 3))),
        };
        let duration = MS(rng.between(300, 5_000));
        // Pass the soft limit, and sometimes the hard limit too.
        faults.push((at(t), Fault::FillDisk { target: host, full: rng.per_mille(600), duration }));
        if rng.per_mille(250) {
            // Fill a second replica's disk, so that no majority accepts records.
            let target = Target::Host(Host::Node(rng.between(1, 3)));
            faults.push((at(t + rng.between(0, 800)), Fault::FillDisk { target, full: true, duration }));
        }
        if rng.per_mille(400) {
            let when = at(t + rng.between(0, 1_500));
            let (down, target) = (MS(rng.between(50, 2_500)), if rng.per_mille(500) { host } else { Target::Leader });
            faults.push((when, Fault::Crash { target, down, notice: rng.per_mille(700) }));
        }
        if rng.per_mille(250) {
            let duration = MS(rng.between(100, 2_500));
            faults.push((at(t + rng.between(0, 1_500)), Fault::Isolate { target: Target::FirstFollower, duration }));
        }
        t += rng.between(500, 3_500);
    }
    Plan::healing(faults, t + 1_500, usually(rng, LinkConditions::LOSSY))
}
