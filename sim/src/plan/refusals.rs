//! Mode `refusals`: under the faults of `generic`, the application sends bursts in which some records have expired. Its
//! producer must halt their record keys (protocol I7).

use quorate_client::core::OnRefusal;

use super::{generic, Plan};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["records behind a refused one", "batches retried"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    Plan { on_refusal: OnRefusal::HaltKey, ..generic::draw(rng) }
}
