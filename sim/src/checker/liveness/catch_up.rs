//! Invariant: at the end of a run, every healthy replica has all of its leader's records (protocol M1).

use quorate_proto::ids::{NodeId, Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "every replica catches up";

/// Checks the high watermarks of `members` against the leader's, `end`.
///
/// # Errors
/// A replica is behind.
pub fn check(
    now: Instant,
    group: RaftGroupId,
    end: Offset,
    members: impl IntoIterator<Item = (NodeId, Offset)>,
) -> Result<(), Violation> {
    match members.into_iter().find(|(_, at)| *at < end) {
        Some((node, at)) => {
            Err(Violation::new(NAME, now, format!("{group}: {node} is at {at}, but its leader's log ends at {end}")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_stays_behind_is_a_violation() {
        let ask = |at| {
            check(Instant(1), RaftGroupId(2), Offset(9), [(NodeId(1), Offset(9)), (NodeId(2), Offset(at))]).is_ok()
        };
        assert!(ask(9) && !ask(8));
    }
}
