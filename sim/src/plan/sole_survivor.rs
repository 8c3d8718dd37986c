//! Mode `sole-survivor`: two of three disks are lost at once, or two hosts fail silently and return too late, while the
//! third holds all acknowledged records. No election is possible. An operator recovers from the surviving replica,
//! which rebuilds the others (protocol B2). The survivor may crash again while it is the only member.

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &[
    "two disks lost at once",
    "break-glass plans refused",
    "plans executed",
    "sole-survivor elections",
    "membership changes finished",
];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let t = chance.between(3_000, 5_000);
    // Hosts that fail silently stay down until the operator has abandoned them, then return with their data.
    let empty = chance.one_in(650);
    let down = if empty { chance.between(200, 3_000) } else { chance.between(17_500, 22_000) };
    let mut faults = vec![(at(t), Fault::LoseOthers { down: MS(down), empty })];
    if chance.one_in(400) {
        let down = MS(chance.between(100, 2_000));
        let when = at(t + chance.between(500, 18_000));
        faults.push((when, Fault::Crash { target: Target::ObserverLeader, down, notice: false }));
    }
    if chance.one_in(600) {
        // The operator issues the permit after 15 s. A replacement begins 1.5 s later.
        let down = MS(chance.between(100, 1_000));
        let when = at(t + chance.between(15_500, 21_000));
        faults.push((when, Fault::Crash { target: Target::Leader, down, notice: chance.one_in(700) }));
    }
    Plan::healing(faults, t + 26_000, Weather::CALM)
}
