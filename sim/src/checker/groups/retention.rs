//! Invariant: with `until_consumed`, retention deletes no record that a group has not acknowledged (protocol W6).

use std::ops::Range;

use quorate_proto::ids::Offset;
use quorate_proto::v1;

use super::{first_unacknowledged, Cursor};
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "unconsumed records are retained";

/// Checks a group's progress just after the records in `trimmed` were deleted.
///
/// # Errors
/// The group still needs a deleted record.
pub fn check(now: Instant, cursor: &Cursor, trimmed: Range<Offset>, progress: &v1::Progress) -> Result<(), Violation> {
    match first_unacknowledged(progress).filter(|needed| !trimmed.is_empty() && *needed < trimmed.end) {
        Some(needed) => Err(Violation::new(NAME, now, format!("{cursor} needs {needed}, but {trimmed:?} was trimmed"))),
        None => Ok(()),
    }
}
