//! Mode `disk-rollback`: one follower is cut off and lags. The leader then crashes while the other follower's host is
//! rolled back to a snapshot that is seconds old. Nothing on that host reveals the loss of acknowledged entries. The
//! two followers must not elect a leader that lacks them (protocol B2).

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["hosts rolled back", "rollbacks detected", "veto suspect"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let cut = rng.between(4_500, 5_500);
    let crash_at = cut + rng.between(300, 2_500);
    faults.push((at(cut), Fault::Isolate { target: Target::SecondFollower, duration: MS(crash_at - cut + 300) }));
    // The loss of entries acknowledged after the node's last report, at most 500 ms old, is undetectable (B2).
    faults.push((at(crash_at - rng.between(1_500, 3_000)), Fault::SnapshotDisk { target: Target::FirstFollower }));
    // Restart after the snapshot, so that the rolled-back host reuses an incarnation number.
    if rng.per_mille(400) {
        let down = MS(rng.between(50, 200));
        faults.push((
            at(crash_at - 1_000),
            Fault::Crash { target: Target::FirstFollower, down, notice: rng.per_mille(500) },
        ));
    }
    let (first, second) = (MS(rng.between(50, 500)), MS(rng.between(3_000, 5_000)));
    faults.push((at(crash_at), Fault::RollBackDisk { down: first }));
    faults.push((at(crash_at), Fault::Crash { target: Target::Leader, down: second, notice: rng.per_mille(700) }));
    Plan::healing(faults, crash_at + 6_500, LinkConditions::HEALTHY)
}
