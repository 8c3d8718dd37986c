//! Invariant: an acknowledged record is flushed on a majority, in the term that the receipt names (protocol W1).
//!
//! The checker inspects the disks at the instant of the acknowledgement. It does not trust append responses.

use quorate_proto::ids::{LogIndex, NodeId, Offset, RaftGroupId, Term};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "acknowledged records are on a majority";

/// An acknowledgement and the state of the disks at that instant.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    /// The partition.
    pub group: RaftGroupId,
    /// The acknowledging node.
    pub node: NodeId,
    /// First offset acknowledged.
    pub offset: Offset,
    /// Leader epoch in the receipt.
    pub epoch: Term,
    /// The entry that holds the record, if it was applied anywhere.
    pub entry: Option<(LogIndex, Term)>,
    /// Number of disks that hold the entry.
    pub disks: usize,
    /// Number of voting replicas.
    pub replicas: usize,
}

/// Checks one acknowledgement.
///
/// # Errors
/// The record was not applied, was committed in another term, or is not on a majority.
pub fn check(now: Instant, ack: &Acknowledged) -> Result<(), Violation> {
    let Acknowledged { group, node, offset, epoch, .. } = *ack;
    let Some((index, term)) = ack.entry else {
        let what = format!("{node} acknowledged {group} {offset}, which no replica has applied");
        return Err(Violation::new(NAME, now, what));
    };
    if term != epoch {
        let what = format!("{node} acknowledged {group} {offset} for {epoch}; it was committed in {term}");
        return Err(Violation::new(NAME, now, what));
    }
    if ack.disks * 2 <= ack.replicas {
        let what = format!("{node} acknowledged {group} {offset} ({index}), which {} disks hold", ack.disks);
        return Err(Violation::new(NAME, now, what));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_disk_of_three_or_another_term_is_a_violation() {
        let good = Acknowledged {
            group: RaftGroupId(2),
            node: NodeId(1),
            offset: Offset(4),
            epoch: Term(3),
            entry: Some((LogIndex(9), Term(3))),
            disks: 2,
            replicas: 3,
        };
        assert!(check(Instant(1), &good).is_ok());
        assert!(check(Instant(1), &Acknowledged { disks: 1, ..good }).is_err());
        assert!(check(Instant(1), &Acknowledged { epoch: Term(4), ..good }).is_err());
        assert!(check(Instant(1), &Acknowledged { entry: None, ..good }).is_err());
    }
}
