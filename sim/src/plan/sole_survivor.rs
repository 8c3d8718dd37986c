//! Mode `sole-survivor`: two of three disks are lost at once, or two hosts fail silently and return too late, while the
//! third holds all acknowledged records. No election is possible. An operator recovers from the surviving replica,
//! which rebuilds the others (protocol B2). The survivor may crash again while it is the only member.

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "two disks lost at once",
    "break-glass plans refused",
    "plans executed",
    "sole-survivor elections",
    "membership changes finished",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let t = rng.between(3_000, 5_000);
    // Hosts that fail silently stay down until the operator has abandoned them, then return with their data.
    let empty = rng.per_mille(650);
    let down = if empty { rng.between(200, 3_000) } else { rng.between(17_500, 22_000) };
    let mut faults = vec![(at(t), Fault::LoseAllButOne { down: MS(down), empty })];
    if rng.per_mille(400) {
        let down = MS(rng.between(100, 2_000));
        let when = at(t + rng.between(500, 18_000));
        faults.push((when, Fault::Crash { target: Target::ObserverLeader, down, notice: false }));
    }
    if rng.per_mille(600) {
        // The operator issues the permit after 15 s. A replacement begins 1.5 s later.
        let down = MS(rng.between(100, 1_000));
        let when = at(t + rng.between(15_500, 21_000));
        faults.push((when, Fault::Crash { target: Target::Leader, down, notice: rng.per_mille(700) }));
    }
    Plan::healing(faults, t + 26_000, LinkConditions::HEALTHY)
}
