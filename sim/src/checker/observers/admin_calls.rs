//! Invariant: an admin call is executed at most once, so a delayed duplicate cannot act on newer state. A call
//! that reuses an operation ID for another request does not succeed.

use std::collections::BTreeMap;

use quorate_consensus::directory::Directory;
use quorate_proto::ids::{OperationId, Ticket};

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

/// The calls that have been sent, and the request that succeeded under each operation ID.
#[derive(Debug, Default)]
pub struct Calls {
    sent: BTreeMap<Ticket, (OperationId, String)>,
    succeeded: BTreeMap<OperationId, String>,
}

impl Calls {
    /// Notes a call.
    pub fn sent(&mut self, ticket: Ticket, operation: OperationId, request: String) {
        self.sent.insert(ticket, (operation, request));
    }

    /// Checks a successful answer.
    ///
    /// # Errors
    /// Another request has succeeded under the same ID, so one of the two had no effect.
    pub fn succeeded(&mut self, now: Instant, ticket: Ticket) -> Result<(), Violation> {
        let Some((operation, request)) = self.sent.remove(&ticket) else { return Ok(()) };
        let first = self.succeeded.entry(operation).or_insert_with(|| request.clone());
        if *first == request {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{operation} succeeded for both {first} and {request}")))
    }
}
