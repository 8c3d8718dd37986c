//! Mutual exclusion in true time, for the leadership checkers: the intervals of two holders must not overlap, and terms
//! must not decrease.

use std::collections::BTreeMap;

use quorate_proto::ids::{NodeId, RaftGroupId, Term};

use crate::checker::Violation;
use crate::time::Instant;

/// The current holder of each partition. Checked whenever an interval starts or changes.
#[derive(Debug)]
pub struct ExclusiveIntervals {
    name: &'static str,
    held: BTreeMap<RaftGroupId, BTreeMap<NodeId, (Instant, Term)>>,
    newest: BTreeMap<RaftGroupId, Term>,
}

impl ExclusiveIntervals {
    /// Creates a tracker with no holders. Its violations carry `name`.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self { name, held: BTreeMap::new(), newest: BTreeMap::new() }
    }

    /// Records that `node` holds the partition in `term` until true time `until`. A time up to `now` ends its interval.
    ///
    /// # Errors
    /// Another node's interval is still open, or a newer term has already held the partition.
    pub fn update(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        node: NodeId,
        term: Term,
        until: Instant,
    ) -> Result<(), Violation> {
        let held = self.held.entry(group).or_default();
        held.retain(|holder, (end, _)| *end > now && *holder != node);
        if until <= now {
            return Ok(());
        }
        if let Some((other, (end, other_term))) = held.first_key_value() {
            let what = format!("{node} ({term}) and {other} ({other_term}, until {end}) both in {group}");
            return Err(Violation::new(self.name, now, what));
        }
        let newest = self.newest.entry(group).or_default();
        if term < *newest {
            let what = format!("{node} in {group} in {term} after {newest}");
            return Err(Violation::new(self.name, now, what));
        }
        *newest = term;
        held.insert(node, (until, term));
        Ok(())
    }

    /// Ends all intervals of a process that has exited.
    pub fn release_all(&mut self, node: NodeId) {
        for held in self.held.values_mut() {
            held.remove(&node);
        }
    }

    /// Returns true if `node` was a holder at the last update.
    #[must_use]
    pub fn holds(&self, group: RaftGroupId, node: NodeId) -> bool {
        self.held.get(&group).is_some_and(|held| held.contains_key(&node))
    }

    /// Returns the current holder.
    #[must_use]
    pub fn holder(&self, now: Instant, group: RaftGroupId) -> Option<NodeId> {
        self.held.get(&group)?.iter().find(|(_, (end, _))| *end > now).map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_intervals_are_a_violation_and_consecutive_ones_are_not() {
        let (a, b) = (NodeId(1), NodeId(2));
        let mut intervals = ExclusiveIntervals::new("test");
        assert!(intervals.update(Instant(10), RaftGroupId(2), a, Term(1), Instant(20)).is_ok());
        assert!(intervals.update(Instant(19), RaftGroupId(2), b, Term(2), Instant(30)).is_err());
        assert!(intervals.update(Instant(20), RaftGroupId(2), b, Term(2), Instant(30)).is_ok());
        assert!(
            intervals.update(Instant(31), RaftGroupId(2), a, Term(1), Instant(40)).is_err(),
            "an old term came back"
        );
    }

    #[test]
    fn an_interval_ends_on_release_or_process_exit() {
        let (a, b) = (NodeId(1), NodeId(2));
        let mut intervals = ExclusiveIntervals::new("test");
        assert!(intervals.update(Instant(10), RaftGroupId(2), a, Term(1), Instant(90)).is_ok());
        assert!(intervals.update(Instant(11), RaftGroupId(2), a, Term(1), Instant(0)).is_ok());
        assert!(intervals.update(Instant(12), RaftGroupId(2), b, Term(2), Instant(90)).is_ok());
        intervals.release_all(b);
        assert!(intervals.update(Instant(13), RaftGroupId(2), a, Term(3), Instant(90)).is_ok());
    }
}
