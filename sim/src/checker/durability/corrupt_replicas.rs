//! Invariant: a replica that is known to be corrupt does not serve (protocol B6). This holds from the event-loop
//! iteration in which its core learns of the corruption until the replica is replaced or reopened.

use std::collections::BTreeSet;

use quorate_proto::ids::{NodeId, RaftGroupId};
use quorate_proto::time::BootTime;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "no corrupt replica serves";

/// Replicas whose corruption was reported to their core.
#[derive(Debug, Default)]
pub struct CorruptReplicas {
    corrupt: BTreeSet<(NodeId, RaftGroupId)>,
}

impl CorruptReplicas {
    /// Records that corruption of a replica was reported to the core.
    pub fn reported(&mut self, node: NodeId, group: RaftGroupId) {
        self.corrupt.insert((node, group));
    }

    /// Records that the node opened a new replica of the group, or reopened this one.
    pub fn opened(&mut self, node: NodeId, group: RaftGroupId) {
        self.corrupt.remove(&(node, group));
    }

    /// Returns true if no replica is known to be corrupt.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.corrupt.is_empty()
    }

    /// Checks a node after the effects of an iteration. `until` returns a group's `serve_until` time (F1), and `clock`
    /// is the node's clock reading.
    ///
    /// # Errors
    /// A corrupt replica may still serve.
    pub fn check(
        &self,
        now: Instant,
        node: NodeId,
        clock: BootTime,
        until: impl Fn(RaftGroupId) -> BootTime,
    ) -> Result<(), Violation> {
        let serves = |(_, group): &&(NodeId, RaftGroupId)| until(*group) > clock;
        match self.corrupt.iter().filter(|(of, _)| *of == node).find(serves) {
            Some((_, group)) => {
                Err(Violation::new(NAME, now, format!("{node} serves {group} although it is known to be corrupt")))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_replica_may_not_serve_until_it_is_reopened() {
        let (mut checker, node, group) = (CorruptReplicas::default(), NodeId(1), RaftGroupId(2));
        let serves = |checker: &CorruptReplicas| checker.check(Instant(1), node, BootTime(5), |_| BootTime(6)).is_ok();
        assert!(serves(&checker));
        checker.reported(node, group);
        assert!(!serves(&checker));
        assert!(checker.check(Instant(1), node, BootTime(5), |_| BootTime::ZERO).is_ok(), "it stepped down");
        checker.opened(node, group);
        assert!(serves(&checker));
    }
}
