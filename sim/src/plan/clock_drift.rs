//! Mode `clock-drift`: clocks run up to 20 % fast or slow, far beyond the assumed bound. Serving intervals may then
//! overlap. Durability, log matching and offsets must still hold, because they depend on no clock (protocol W1).

use super::{generic, voter_restart, Plan};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["elections", "batches retried", "snapshots installed"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let plan = if rng.per_mille(500) { generic::draw(rng) } else { voter_restart::draw(rng) };
    Plan { drift_ppm: 200_000, ..plan }
}
