//! Mode `scaling`: an operator rebalances onto a fourth node, and then removes a node, which may be dead (protocol M6).
//! Meanwhile nodes and the observer leader crash, and the operator may cancel. A removed node keeps trying to register.

use super::{at, usually, Fault, Plan, ScalingOperation, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["rebalances finished", "nodes removed", "scaling tasks cancelled", "settings received", "refused identities"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let node = |rng: &mut SimRng| Target::Host(Host::Node(rng.between(1, 4)));
    let mut faults = vec![(at(2_500), Fault::Scale(ScalingOperation::BalanceLeadersSoon))];
    let (mut t, leaving) = (rng.between(3_000, 4_000), node(rng));
    for operation in [ScalingOperation::Rebalance, ScalingOperation::Remove(leaving)] {
        if operation != ScalingOperation::Rebalance && rng.per_mille(200) {
            faults.push((at(t - rng.between(0, 1_000)), Fault::LoseHost { target: leaving }));
        }
        faults.push((at(t), Fault::Scale(operation)));
        if rng.per_mille(250) {
            faults.push((at(t + rng.between(50, 1_500)), Fault::Scale(ScalingOperation::Cancel)));
        }
        for (chance, target) in [(300, node(rng)), (400, Target::ObserverLeader)] {
            if rng.per_mille(chance) {
                let (when, down) = (at(t + rng.between(0, 3_000)), MS(rng.between(50, 2_000)));
                faults.push((when, Fault::Crash { target, down, notice: rng.per_mille(700) }));
            }
        }
        t += rng.between(4_000, 7_000);
    }
    Plan { spare: true, ..Plan::healing(faults, t, usually(rng, LinkConditions::LOSSY)) }
}
