//! `quorate why`: explains a partition's state, what it waits for, what happens next, and what an operator must do.
//!
//! ```text
//!  observer core ──► Facts ── classify ──► State ── render ──► Explanation (with remarks about the replicas)
//! ```
//! It is a pure function from [`Facts`] to [`Explanation`]. A follower's explanation is not authoritative and says so.
//! It is still the only one available while the observers have no majority.

mod classify;
mod facts;
mod remarks;
mod render;
mod state;

use std::time::Duration;

use crate::arbiter::Cause;

pub use classify::state_of;
pub use facts::{
    ChangeFacts, DiskState, Facts, HandoffFacts, HealthFacts, LeaderFacts, ObserverFacts, PermitFacts, Precision,
    ProcessState, ReplicaFacts, ReplicaProblem, ReportFacts, StallFacts, Timeouts, MAX_HEALTHY_LAG,
};
pub use remarks::{observer_remarks, Remark};
pub use state::{Diagnosis, Runbook};

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// `topic/number`.
    pub partition: String,
    /// What it is doing.
    pub state: Diagnosis,
    /// What ended the last leader, while there is no new one.
    pub cause: Option<Cause>,
    /// The node that serves.
    pub leader: Option<String>,
    /// For how long it has been served, or not served; `None` = not known.
    pub since: Option<Duration>,
    /// One sentence: what is so, and since when.
    pub what: String,
    /// Who waits for what.
    pub waits_for: String,
    /// What happens next, by itself.
    pub next: String,
    /// What the reader must do.
    pub action: String,
    /// The page to follow.
    pub runbook: Option<Runbook>,
    /// What else an operator should know: replicas that are not in order, drains, pins.
    pub remarks: Vec<Remark>,
}

/// Says what the partition is doing.
#[must_use]
pub fn explain(facts: &Facts) -> Explanation {
    let state = state_of(facts);
    let cause = match &facts.health {
        // One observer alone cannot tell why: to it, everything may be silent.
        HealthFacts::Leaderless { cause, .. } if !state.is_serving() && facts.observers.have_majority() => Some(*cause),
        _ => None,
    };
    let text = render::render(facts, state);
    let since = classify::state_duration(facts, state);
    let leader = facts.leader.as_ref().filter(|_| state.is_serving()).map(|leader| leader.node.clone());
    Explanation {
        partition: facts.partition.clone(),
        state,
        cause,
        leader,
        since,
        what: text.what,
        waits_for: text.waits_for,
        next: text.next,
        action: text.action,
        runbook: state.runbook(cause),
        remarks: remarks::remarks(facts),
    }
}

#[cfg(test)]
mod tests;
