//! Invariant: partitions serve again within a bound, after a permanent one-way cut or after all faults have healed
//! (protocol S3).

use std::time::Duration;

use bytes::Bytes;
use quorate_observer_core::why::Diagnosis;
use quorate_proto::ids::PartitionNo;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "availability";

/// Checks that a record sent at `due` or later was acknowledged. `served` is the send time of the partition's newest
/// acknowledged record.
///
/// # Errors
/// No such record was acknowledged.
pub fn check(now: Instant, partition: PartitionNo, served: Instant, due: Instant) -> Result<(), Violation> {
    if served >= due {
        return Ok(());
    }
    let what = format!("{partition}: the newest acknowledged record was sent at {served}, expected {due} or later");
    Err(Violation::new(NAME, now, what))
}

/// Checks that every abandoned record was resolved (I8).
///
/// # Errors
/// `open` is not empty.
pub fn check_resolved<'a>(now: Instant, mut open: impl Iterator<Item = &'a Bytes>) -> Result<(), Violation> {
    let Some(first) = open.next() else { return Ok(()) };
    Err(Violation::new(NAME, now, format!("the outcome of {first:?} and {} more is still unknown", open.count())))
}

/// Checks the longest `pause` between two acknowledgements.
///
/// # Errors
/// It exceeds `limit`.
pub fn check_pause(now: Instant, partition: PartitionNo, pause: Duration, limit: Duration) -> Result<(), Violation> {
    if pause <= limit {
        return Ok(());
    }
    let what = format!("{partition}: nothing was acknowledged for {pause:.3?}; the limit is {limit:?}");
    Err(Violation::new(NAME, now, what))
}

/// Checks that `why` points to an operator when a partition cannot elect a leader.
///
/// # Errors
/// `why` reports another state.
pub fn check_explanation(now: Instant, partition: PartitionNo, state: Diagnosis) -> Result<(), Violation> {
    if matches!(state, Diagnosis::NeedsOperator | Diagnosis::SuspectLogs | Diagnosis::NoMajority) {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{partition}: no replica can be elected, but `why` reports {state}")))
}

/// Checks that every record has an outcome after the faults have healed.
///
/// # Errors
/// `waiting` records have none. `which` lists them.
pub fn check_completed(now: Instant, waiting: u32, which: impl FnOnce() -> String) -> Result<(), Violation> {
    if waiting == 0 {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{waiting} records never got an outcome: {}", which())))
}
