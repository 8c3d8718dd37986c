//! Service returns: within a bound after a fault that stays (deaf), or after everything healed (S3, case 23).

use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::why::State;
use quorate_proto::ids::PartitionNo;

use super::Violation;
use crate::time::Instant;

/// Name in violations.
pub const NAME: &str = "serves again";

/// The newest acknowledged record of a partition was sent at `served`; one sent at `due` or later was due.
///
/// # Errors
/// There is none.
pub fn check(now: Instant, partition: PartitionNo, served: Instant, due: Instant) -> Result<(), Violation> {
    if served >= due {
        return Ok(());
    }
    let what = format!("{partition}: the newest acknowledged record was sent at {served}, {due} was due");
    Err(Violation::new(NAME, now, what))
}

/// Every record that was given up has been decided (I8).
///
/// # Errors
/// These have not.
pub fn decided<'a>(now: Instant, mut open: impl Iterator<Item = &'a Bytes>) -> Result<(), Violation> {
    let Some(first) = open.next() else { return Ok(()) };
    Err(Violation::new(NAME, now, format!("the fate of {first:?} and {} more is still unknown", open.count())))
}

/// Nothing was acknowledged for `pause`, at the longest.
///
/// # Errors
/// That is longer than `limit`.
pub fn paused(now: Instant, partition: PartitionNo, pause: Duration, limit: Duration) -> Result<(), Violation> {
    if pause <= limit {
        return Ok(());
    }
    let what = format!("{partition}: nothing was acknowledged for {pause:.3?}, {limit:?} are allowed");
    Err(Violation::new(NAME, now, what))
}

/// Nobody can be elected any more: the observers must say that it is a person's affair, or will be.
///
/// # Errors
/// `why` says something else.
pub fn told(now: Instant, partition: PartitionNo, says: State) -> Result<(), Violation> {
    if matches!(says, State::NeedsOperator | State::SuspectLogs | State::NoMajority) {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{partition}: nobody can be elected, and `why` says {says}")))
}

/// After healing every record has an outcome.
///
/// # Errors
/// `waiting` have none; `which` names them.
pub fn settled(now: Instant, waiting: u32, which: impl FnOnce() -> String) -> Result<(), Violation> {
    if waiting == 0 {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{waiting} records never got an outcome: {}", which())))
}
