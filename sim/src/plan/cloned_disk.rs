//! Mode `cloned-disk`: a clone of the leader's disk starts on another host while the leader is alive but cut off from
//! the observers. The newer incarnation alone must not count as proof of the leader's death (protocol S2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["disks cloned", "clone exits", "refused identities", "veto silence"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let t = rng.between(3_000, 4_500);
    let duration = Some(MS(rng.between(2_500, 6_000)));
    faults.push((at(t), Fault::CutObservers { target: Target::Leader, duration }));
    if rng.per_mille(500) {
        faults.push((at(t), Fault::Cut { from: Target::Leader, to: Target::SecondFollower, duration }));
        faults.push((at(t), Fault::Cut { from: Target::SecondFollower, to: Target::Leader, duration }));
    }
    faults.push((at(t + rng.between(0, 1_500)), Fault::CloneDisk { target: Target::Leader }));
    Plan::healing(faults, t + 7_000, LinkConditions::HEALTHY)
}
