//! Mode `clock-drift`: clocks run up to 20 % fast or slow, far beyond the assumed bound. Serving intervals may then
//! overlap. Durability, log matching and offsets must still hold, because they depend on no clock (protocol W1).

use super::{generic, voter_restart, Plan};
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &["elections", "batches retried", "snapshots installed"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let plan = if chance.one_in(500) { generic::draw(chance) } else { voter_restart::draw(chance) };
    Plan { drift_ppm: 200_000, ..plan }
}
