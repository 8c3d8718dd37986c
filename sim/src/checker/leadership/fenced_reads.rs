//! Invariant: a fenced leader serves no reads and no duplicate receipts (protocol F1, F2, R2).
//!
//! The checker does not trust the core's view of quorum contact. It records which replica handled which timestamp of
//! which leader. A leader may respond at clock reading t only if a majority, including itself, has handled a timestamp
//! of its term that is younger than the fence window F.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::ids::{NodeId, RaftGroupId, Term};
use quorate_proto::time::BootTime;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "no reads from a fenced leader";

/// The newest timestamp of each leader that each replica has handled.
#[derive(Debug, Default)]
pub struct QuorumContact {
    handled: BTreeMap<(RaftGroupId, NodeId, Term), BTreeMap<NodeId, BootTime>>,
}

impl QuorumContact {
    /// Records that `by` handled a message that `leader` sent in `term` at its clock reading `stamp`.
    pub fn handled(&mut self, group: RaftGroupId, leader: NodeId, term: Term, by: NodeId, stamp: BootTime) {
        let known = self.handled.entry((group, leader, term)).or_default().entry(by).or_default();
        *known = stamp.max(*known);
    }

    /// Checks a read or duplicate receipt that `node` serves as leader of `term` at its clock reading `at`. The last
    /// argument lists the voters' nodes: two sets during joint consensus (C2).
    ///
    /// # Errors
    /// The node is not the leader, or had no contact with a majority within `fence`.
    pub fn check_response(
        &self,
        now: Instant,
        group: RaftGroupId,
        (node, term): (NodeId, Option<Term>),
        at: BootTime,
        fence: Duration,
        voter_sets: &[Vec<NodeId>],
    ) -> Result<(), Violation> {
        let Some(term) = term else {
            return Err(Violation::new(NAME, now, format!("{node} responded for {group} without being its leader")));
        };
        let none = BTreeMap::new();
        let stamps = self.handled.get(&(group, node, term)).unwrap_or(&none);
        let fresh = |voter: &&NodeId| **voter == node || stamps.get(voter).is_some_and(|s| at.since(*s) < fence);
        if voter_sets.iter().all(|voters| voters.iter().filter(fresh).count() * 2 > voters.len()) {
            return Ok(());
        }
        let newest = stamps.values().max().map(|stamp| at.since(*stamp));
        let what = format!("{node} responded for {group} in {term}; its newest handled timestamp is {newest:?} old");
        Err(Violation::new(NAME, now, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_needs_a_majority_of_timestamps_within_the_fence_window() {
        let mut contact = QuorumContact::default();
        let (group, leader, fence) = (RaftGroupId(2), NodeId(1), Duration::from_millis(1_200));
        let at = |ms: u64| BootTime(ms * 1_000_000);
        let voters = [vec![NodeId(1), NodeId(2), NodeId(3)]];
        let ask = |contact: &QuorumContact, ms| {
            contact.check_response(Instant(1), group, (leader, Some(Term(3))), at(ms), fence, &voters).is_ok()
        };
        assert!(!ask(&contact, 1_000));
        contact.handled(group, leader, Term(3), NodeId(2), at(1_000));
        assert!(ask(&contact, 2_199));
        assert!(!ask(&contact, 2_200));
        contact.handled(group, leader, Term(2), NodeId(3), at(2_200));
        assert!(!ask(&contact, 2_200), "the timestamp is from another term");
    }
}
