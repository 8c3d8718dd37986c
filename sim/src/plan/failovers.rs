//! One leader after the other dies or is stopped, at moments when one client object has much in flight. Nothing else goes
//! wrong, so every record must be acknowledged: the client gives nothing up, unless it is impatient.

use std::time::Duration;

use super::{at, Fault, Plan, Target, MS};
use crate::net::Weather;
use crate::rng::Chance;

/// What a batch must exercise.
pub(super) const EXERCISES: &[&str] = &["batches sent again", "resigned shutdown", "exit notices", "torn writes"];

/// Records that are sent at once just before each, in runs of many failovers …
pub(crate) const IN_FLIGHT: u32 = 4_096;
/// … and in the many runs of a few.
pub(super) const FEW_IN_FLIGHT: u32 = 128;

/// A deadline that many a failover outlasts.
pub(super) const IMPATIENT: Duration = Duration::from_millis(40);

/// A leader that falls silent does so for so many ms: long enough to be replaced.
const SILENT: u64 = 2_500;

/// So many failovers. `silent`: in one of five nobody tells of it; the host is lost or stands still.
pub(super) fn plan(count: u64, in_flight: u32, silent: bool, chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = 3_000;
    for _ in 0..count {
        faults.push((at(t), Fault::Burst { records: in_flight }));
        let soon = at(t) + Duration::from_micros(chance.between(0, 4_000));
        let (target, kind) = (Target::Leader, chance.between(0, 9));
        let (fault, longer) = match kind {
            0 if silent => (Fault::Crash { target, down: MS(SILENT), notice: false }, SILENT),
            1 if silent => (Fault::Pause { target, span: MS(SILENT), inside: true }, SILENT),
            0..=7 => (Fault::Crash { target, down: MS(chance.between(20, 400)), notice: true }, 0),
            _ => (Fault::Stop { target, down: MS(chance.between(20, 400)) }, 0),
        };
        faults.push((soon, fault));
        t += longer + chance.between(900, 1_400);
    }
    let keys_in_memory = usize::try_from(in_flight).expect("fits");
    // All of them are on their way at once: a few batches of each partition are.
    let batch_bytes = in_flight * 16;
    Plan { keys_in_memory, batch_bytes, ..Plan::healing(faults, t + 500, Weather::CALM) }
}
