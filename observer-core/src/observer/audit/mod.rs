//! What an observer does for the [audit log](quorate_consensus::directory::AuditLog) before a record is in the directory.
//!
//! - [`Auditor`] holds the record of each administrative call until the call is answered. The call's command carries
//!   it. If the call is refused, it becomes a denial.
//! - `describe`: the texts of a request.
//! - `denials`: the denials that wait to be recorded.

mod denials;
mod describe;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::ids::Ticket;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::AuditRecord;

pub use self::denials::DenialQueue;
pub use self::describe::describe;

/// The leader records this many refused calls in a row, and then one per [`REFUSAL_INTERVAL`].
const REFUSAL_BURST: u32 = 50;
const REFUSAL_INTERVAL: Duration = Duration::from_secs(1);

/// The records that are not in the directory yet.
#[derive(Debug, Default)]
pub struct Auditor {
    calls: BTreeMap<Ticket, AuditRecord>,
    /// The time at which the rate limit allows a whole burst again.
    refilled_at: BootTime,
    /// The refused calls that were not recorded since the last one that was.
    suppressed: u64,
}

impl Auditor {
    pub fn begin(&mut self, ticket: Ticket, record: AuditRecord) {
        self.calls.insert(ticket, record);
    }

    /// The record of a call that has not been answered.
    pub fn call(&self, ticket: Ticket) -> Option<&AuditRecord> {
        self.calls.get(&ticket)
    }

    pub fn set_effect(&mut self, ticket: Ticket, effect: String) {
        self.calls.entry(ticket).and_modify(|record| record.effect = effect);
    }

    pub fn on_success(&mut self, ticket: Ticket) {
        self.calls.remove(&ticket);
    }

    /// Returns the denial to record. There is none if the client will retry the call, or if the rate is too high.
    pub fn on_refusal(&mut self, now: BootTime, at: LogTime, ticket: Ticket, why: &Refusal) -> Option<AuditRecord> {
        let call = self.calls.remove(&ticket)?;
        if matches!(why.reason, Reason::NotLeader | Reason::NoLeader | Reason::Busy) {
            return None;
        }
        let refilled_at = self.refilled_at.max(now) + REFUSAL_INTERVAL;
        if refilled_at.since(now) > REFUSAL_INTERVAL * REFUSAL_BURST {
            self.suppressed += 1;
            return None;
        }
        self.refilled_at = refilled_at;
        Some(AuditRecord {
            at_us: at.0,
            result: why.reason.as_str().to_owned(),
            effect: why.message.clone(),
            suppressed: std::mem::take(&mut self.suppressed),
            ..call
        })
    }
}
