//! Invariant: there is at most one lease per partition and term, and its holder won the election with the lease's
//! permit (protocol L1).

use std::collections::BTreeMap;

use quorate_consensus::directory::Lease;
use quorate_proto::ids::{NodeId, RaftGroupId, Term};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "one lease per partition and term";

/// Leases as observers applied them.
#[derive(Debug, Default)]
pub struct Leases {
    granted: BTreeMap<(RaftGroupId, Term), Lease>,
}

impl Leases {
    /// Records that an observer applied `lease`, held by a replica on `node`. `winner` is the node and term that won
    /// with the lease's permit. Returns true if the lease is new.
    ///
    /// # Errors
    /// Another lease was granted for that term, or the holder did not win the election.
    pub fn applied(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        node: NodeId,
        lease: Lease,
        winner: Option<(NodeId, Term)>,
    ) -> Result<bool, Violation> {
        let is_new = !self.granted.contains_key(&(group, lease.term));
        let first = *self.granted.entry((group, lease.term)).or_insert(lease);
        if first != lease {
            let what = format!("{group} {} is leased to {first:?} and {lease:?}", lease.term);
            return Err(Violation::new(NAME, now, what));
        }
        if winner != Some((node, lease.term)) {
            let what = format!("{group} is leased to {node} ({lease:?}); its permit was won by {winner:?}");
            return Err(Violation::new(NAME, now, what));
        }
        Ok(is_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId};

    #[test]
    fn a_lease_goes_to_the_winner_and_to_one_per_term() {
        let lease = Lease { replica: ReplicaId(7), term: Term(5), epoch: PermitEpoch(3), incarnation: Incarnation(1) };
        let mut leases = Leases::default();
        let (group, node) = (RaftGroupId(2), NodeId(1));
        assert!(leases.applied(Instant(1), group, node, lease, None).is_err());
        assert_eq!(leases.applied(Instant(1), group, node, lease, Some((node, Term(5)))), Ok(false));
        let other = Lease { replica: ReplicaId(8), ..lease };
        assert!(leases.applied(Instant(1), group, NodeId(2), other, Some((NodeId(2), Term(5)))).is_err());
    }
}
