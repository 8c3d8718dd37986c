//! Mode `failovers`: leaders crash or shut down one after another while one producer has many records in flight. There
//! are no other faults, so every record must be acknowledged unless the delivery timeout is shortened.

use std::time::Duration;

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["batches retried", "resigned shutdown", "exit notices", "torn writes"];

/// Size of the burst before each failover, in long runs.
pub(crate) const IN_FLIGHT: u32 = 4_096;
/// Size of the burst before each failover, in the short runs of this mode.
pub(super) const FEW_IN_FLIGHT: u32 = 128;

/// A delivery timeout that is shorter than many failovers.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_millis(40);

/// Duration of a silent failure, in ms. Long enough for the leader to be replaced.
const SILENT_FAILURE_MS: u64 = 2_500;

/// Plans `count` failovers. With `silent`, one in five has no exit notice: the host is lost or paused.
pub(super) fn plan(count: u64, in_flight: u32, silent: bool, rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = 3_000;
    for _ in 0..count {
        faults.push((at(t), Fault::Burst { records: in_flight }));
        let soon = at(t) + Duration::from_micros(rng.between(0, 4_000));
        let (target, kind) = (Target::Leader, rng.between(0, 9));
        let (fault, longer) = match kind {
            0 if silent => (Fault::Crash { target, down: MS(SILENT_FAILURE_MS), notice: false }, SILENT_FAILURE_MS),
            1 if silent => {
                (Fault::Pause { target, duration: MS(SILENT_FAILURE_MS), mid_iteration: true }, SILENT_FAILURE_MS)
            }
            0..=7 => (Fault::Crash { target, down: MS(rng.between(20, 400)), notice: true }, 0),
            _ => (Fault::Terminate { target, down: MS(rng.between(20, 400)) }, 0),
        };
        faults.push((soon, fault));
        t += longer + rng.between(900, 1_400);
    }
    let keys_in_memory = usize::try_from(in_flight).expect("fits");
    // Large batches, so that the whole burst fits into the in-flight windows.
    let batch_bytes = in_flight * 16;
    Plan { keys_in_memory, batch_bytes, ..Plan::healing(faults, t + 500, LinkConditions::HEALTHY) }
}
