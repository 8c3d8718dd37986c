//! Invariant: leadership moves away from a node with slow links and does not return, and no other leader moves
//! (protocol S4).

use std::time::Duration;

use quorate_proto::ids::{NodeId, RaftGroupId};

use crate::checker::Violation;
use crate::coverage::Coverage;
use crate::time::Instant;

/// Name in violations, when a leader stays that should move.
pub const MOVES: &str = "a leader behind slow links moves";
/// Name in violations, when a leader moves that should stay.
pub const STAYS: &str = "a leader stays if its links are not the cause";

/// The last leader change must be complete this long after the fault began.
pub const BOUND: Duration = Duration::from_secs(10);

/// Checks the final `leader` of `group`, in place since `changed`. The links of `victim` have been slow since `began`.
///
/// # Errors
/// The victim still leads, there is no leader, or the leader changed after the bound.
pub fn moved(
    now: Instant,
    group: RaftGroupId,
    (victim, began): (NodeId, Instant),
    (leader, changed): (Option<NodeId>, Instant),
) -> Result<(), Violation> {
    if leader.is_some_and(|leader| leader != victim) && changed <= began + BOUND {
        return Ok(());
    }
    let what = format!("{victim} has been slow since {began}, and {group} is led by {leader:?} since {changed}");
    Err(Violation::new(MOVES, now, what))
}

/// Checks a run in which no leader's own links were slow.
///
/// # Errors
/// A leader was forced to hand off.
pub fn stayed(now: Instant, coverage: &Coverage) -> Result<(), Violation> {
    match coverage.get("resigned handoff") + coverage.get("resigned slow links") {
        0 => Ok(()),
        moves => Err(Violation::new(STAYS, now, format!("{moves} leaders were moved"))),
    }
}
