//! Invariant (Raft's Election Safety): at most one leader is elected per term.

use std::collections::BTreeMap;

use quorate_proto::ids::{NodeId, RaftGroupId, Term};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "one leader per term";

/// Leaders by term.
#[derive(Debug, Default)]
pub struct Election {
    leaders: BTreeMap<(RaftGroupId, Term), NodeId>,
}

impl Election {
    /// Records that `node` was elected.
    ///
    /// # Errors
    /// Another node was elected in the same term.
    pub fn elected(&mut self, now: Instant, group: RaftGroupId, node: NodeId, term: Term) -> Result<(), Violation> {
        let first = *self.leaders.entry((group, term)).or_insert(node);
        if first == node {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{first} and {node} were elected in {group} {term}")))
    }

    /// Returns the number of elections seen.
    #[must_use]
    pub fn count(&self) -> usize {
        self.leaders.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_leaders_of_one_term_are_a_violation() {
        let mut election = Election::default();
        assert!(election.elected(Instant(1), RaftGroupId(2), NodeId(1), Term(4)).is_ok());
        assert!(election.elected(Instant(2), RaftGroupId(2), NodeId(1), Term(4)).is_ok());
        assert!(election.elected(Instant(3), RaftGroupId(2), NodeId(2), Term(4)).is_err());
    }
}
