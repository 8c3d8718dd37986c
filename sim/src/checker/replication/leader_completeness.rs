//! Invariant (Raft's Leader Completeness): a leader's log contains every entry committed in an earlier term.
//!
//! A paused candidate can win an old term late. It need not have the entries that newer terms have committed since.

use quorate_proto::ids::{LogIndex, NodeId, RaftGroupId, Term};

use super::offsets::Offsets;
use super::replica_logs::Logs;
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "leader completeness";

/// Checks the log of `node`, which was elected in `term`. An entry counts as committed once any replica has applied it.
/// Entries before the start of the log are in the snapshot, which [`super::offsets`] checks.
///
/// # Errors
/// A committed entry is missing.
pub fn elected(
    now: Instant,
    group: RaftGroupId,
    node: NodeId,
    term: Term,
    offsets: &Offsets,
    logs: &Logs,
) -> Result<(), Violation> {
    let first = logs.first(node, group);
    let due = |(index, _, by): &(LogIndex, Term, Term)| first.is_some_and(|first| *index >= first) && *by < term;
    for (index, committed, _) in offsets.entries(group).filter(due) {
        let found = logs.term(node, group, index);
        if found != Some(committed) {
            let what = format!(
                "{node} leads {group} in {term}; its log has {found:?} at {index}, where {committed} was committed"
            );
            return Err(Violation::new(NAME, now, what));
        }
    }
    Ok(())
}
