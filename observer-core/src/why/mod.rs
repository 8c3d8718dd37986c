//! `quorate why`: explains a partition's state, what it waits for, what happens next, and what an operator must do.
//!
//! ```text
//!  observer core ──► Facts ── classify ──► Diagnosis ── render ──► Explanation (with remarks about the replicas)
//! ```
//! It is a pure function from [`Facts`] to [`Explanation`]. A follower's explanation is not authoritative and says so.
//! It is still the only one available while the observers have no majority.

mod classify;
mod facts;
mod remarks;
mod render;
mod state;

use std::time::Duration;

use quorate_consensus::runbook::Runbook;

use crate::arbiter::Cause;

pub use classify::state_of;
pub use facts::{
    ChangeFacts, DiskState, Facts, HandoffFacts, HealthFacts, LeaderFacts, ObserverFacts, PermitFacts, Precision,
    ProcessState, ReplicaFacts, ReplicaProblem, ReportFacts, StallFacts, Timeouts, MAX_HEALTHY_LAG,
};
pub use remarks::{observer_remarks, Remark};
pub use state::Diagnosis;

/// The answer of `quorate why` for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// `topic/number`.
    pub partition: String,
    /// The partition's state.
    pub state: Diagnosis,
    /// The cause of the failover in progress, if any.
    pub cause: Option<Cause>,
    /// The node of the serving leader.
    pub leader: Option<String>,
    /// How long the partition has been available or unavailable; `None` if unknown.
    pub since: Option<Duration>,
    /// A summary of the situation.
    pub what: String,
    /// What the partition is waiting for.
    pub waits_for: String,
    /// What happens next without intervention.
    pub next: String,
    /// What the operator must do.
    pub action: String,
    /// The runbook to follow.
    pub runbook: Option<Runbook>,
    /// Additional findings, such as unhealthy replicas, drains and pins.
    pub remarks: Vec<Remark>,
}

/// Explains the state of a partition.
#[must_use]
pub fn explain(facts: &Facts) -> Explanation {
    let state = state_of(facts);
    let cause = match &facts.health {
        // Without a majority the cause is unknown, because an isolated observer sees every node as silent.
        HealthFacts::Leaderless { cause, .. } if !state.is_serving() && facts.observers.have_majority() => Some(*cause),
        _ => None,
    };
    let text = render::render(facts, state);
    let since = classify::state_duration(facts, state);
    let leader = facts.leader.as_ref().filter(|_| state.is_serving()).map(|leader| leader.node.clone());
    let remarks = remarks::remarks(facts);
    let has_fault = state == Diagnosis::Serving && remarks.iter().any(|remark| remark.runbook.is_some());
    Explanation {
        partition: facts.partition.clone(),
        state,
        cause,
        leader,
        since,
        what: text.what,
        waits_for: text.waits_for,
        next: text.next,
        action: if has_fault { "Follow the runbook of each warning.".to_owned() } else { text.action },
        runbook: state.runbook(cause),
        remarks,
    }
}

#[cfg(test)]
mod tests;
