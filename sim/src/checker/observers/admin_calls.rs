//! Invariant: an admin call is executed at most once, so a delayed duplicate cannot act on newer state.

use quorate_consensus::directory::Directory;
use quorate_proto::ids::OperationId;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "admin calls execute once";

/// Checks that the observer leader may start executing `call`.
///
/// # Errors
/// Its directory records the call as executed.
pub fn executes(now: Instant, call: OperationId, directory: &Directory) -> Result<(), Violation> {
    if call == OperationId::NONE || !directory.has_applied_operation(call) {
        return Ok(());
    }
    Err(Violation::new(NAME, now, format!("{call} is executed a second time")))
}
