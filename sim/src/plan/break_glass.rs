//! Mode `break-glass`: one node is permanently lost and the other two get flush errors. Neither log may vote, and
//! all-replica recovery waits forever for the third (protocol B2). An operator permits the longest log, which has all
//! acknowledged records.

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["nodes permanently lost", "flush errors", "break-glass plans refused", "plans executed", "replicas moved"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let t = rng.between(3_000, 5_000);
    let target = match rng.between(0, 2) {
        0 => Target::Leader,
        1 => Target::FirstFollower,
        _ => Target::SecondFollower,
    };
    if rng.per_mille(500) {
        // One of them lags.
        let victim_node = if rng.per_mille(500) { Target::FirstFollower } else { Target::SecondFollower };
        faults.push((at(t - rng.between(50, 900)), Fault::Isolate { target: victim_node, duration: MS(1_500) }));
    }
    faults.push((at(t), Fault::LoseMajority { target }));
    if rng.per_mille(400) {
        let down = MS(rng.between(100, 2_000));
        let when = at(t + rng.between(500, 5_000));
        faults.push((when, Fault::Crash { target: Target::ObserverLeader, down, notice: false }));
    }
    // The nodes restart after 3 s. Another 15 s later, the partitions need an operator.
    Plan { spare: true, ..Plan::healing(faults, t + 22_000, LinkConditions::HEALTHY) }
}
