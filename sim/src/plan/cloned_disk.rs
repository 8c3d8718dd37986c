//! Mode `cloned-disk`: a clone of the leader's disk starts on another host while the leader is alive but cut off from
//! the observers. The newer incarnation alone must not count as proof of the leader's death (protocol S2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::Weather;
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &["disks cloned", "clone exits", "refused identities", "veto silence"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let t = chance.between(3_000, 4_500);
    let span = Some(MS(chance.between(2_500, 6_000)));
    faults.push((at(t), Fault::CutObservers { target: Target::Leader, span }));
    if chance.one_in(500) {
        faults.push((at(t), Fault::Cut { from: Target::Leader, to: Target::SecondFollower, span }));
        faults.push((at(t), Fault::Cut { from: Target::SecondFollower, to: Target::Leader, span }));
    }
    faults.push((at(t + chance.between(0, 1_500)), Fault::CopiedDisk { target: Target::Leader }));
    Plan::healing(faults, t + 7_000, Weather::CALM)
}
