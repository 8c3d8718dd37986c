//! Invariant: a replica wins an election only with a permit that the observers committed for it, and a permit elects at
//! most one leader (protocol P1).

use std::collections::BTreeMap;

use quorate_proto::control::Permit;
use quorate_proto::ids::{Incarnation, NodeId, PermitEpoch, RaftGroupId, Term};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "a committed permit elects one leader";

/// The permits in the observers' log, and their winners.
#[derive(Debug, Default)]
pub struct Permits {
    committed: BTreeMap<(RaftGroupId, PermitEpoch), (NodeId, Incarnation)>,
    winners: BTreeMap<(RaftGroupId, PermitEpoch), (NodeId, Term)>,
    /// The initial epochs of a rebuilt directory. They stand for all permits of the lost one and elect no leader (M5).
    rebuild_epochs: BTreeMap<RaftGroupId, PermitEpoch>,
}

impl Permits {
    /// Records a directory rebuild, after which the group's permits continue from `epoch`.
    pub fn rebuilt(&mut self, group: RaftGroupId, epoch: PermitEpoch) {
        self.rebuild_epochs.insert(group, epoch);
    }

    /// Records that an observer applied `permit` for a replica on `node`. Returns true if the permit is new.
    ///
    /// # Errors
    /// Another permit has that epoch.
    pub fn applied(&mut self, now: Instant, permit: &Permit, node: NodeId) -> Result<bool, Violation> {
        if self.rebuild_epochs.get(&permit.group) == Some(&permit.epoch) {
            return Ok(false);
        }
        let key = (permit.group, permit.epoch);
        let named = (node, permit.candidate_incarnation);
        match self.committed.insert(key, named) {
            None => Ok(true),
            Some(first) if first == named => Ok(false),
            Some(first) => {
                let what = format!("{} {} names {named:?} and {first:?}", permit.group, permit.epoch);
                Err(Violation::new(NAME, now, what))
            }
        }
    }

    /// Records that `node`, in `incarnation`, won `term` with the permit of `epoch`.
    ///
    /// # Errors
    /// The permit is not committed, names another candidate, or has already elected a leader.
    pub fn won(
        &mut self,
        now: Instant,
        (group, epoch): (RaftGroupId, PermitEpoch),
        (node, incarnation): (NodeId, Incarnation),
        term: Term,
    ) -> Result<(), Violation> {
        let wrong = |what: String| Err(Violation::new(NAME, now, what));
        match self.committed.get(&(group, epoch)) {
            Some(named) if *named == (node, incarnation) => {}
            named => {
                return wrong(format!("{node} {incarnation} won {group} {term} with {epoch}, which names {named:?}"))
            }
        }
        let first = *self.winners.entry((group, epoch)).or_insert((node, term));
        if first != (node, term) {
            return wrong(format!("{epoch} of {group} elected {} in {} and {node} in {term}", first.0, first.1));
        }
        Ok(())
    }

    /// Returns the node and term that won with a permit epoch.
    #[must_use]
    pub fn winner(&self, group: RaftGroupId, epoch: PermitEpoch) -> Option<(NodeId, Term)> {
        self.winners.get(&(group, epoch)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_must_be_committed_for_its_winner_and_elects_once() {
        let mut permits = Permits::default();
        let permit = Permit {
            group: RaftGroupId(2),
            epoch: PermitEpoch(3),
            candidate: quorate_proto::ids::ReplicaId(7),
            candidate_incarnation: Incarnation(1),
            config_version: quorate_proto::ids::ConfigVersion(1),
            evidence: Vec::new(),
            predecessors_ended: false,
            open_holders: Vec::new(),
            flushed: Vec::new(),
            kind: quorate_proto::control::PermitKind::Normal,
            handoff: None,
        };
        let (key, who) = ((RaftGroupId(2), PermitEpoch(3)), (NodeId(1), Incarnation(1)));
        assert!(permits.won(Instant(1), key, who, Term(5)).is_err(), "not committed");
        assert_eq!(permits.applied(Instant(1), &permit, NodeId(1)), Ok(true));
        assert!(permits.won(Instant(1), key, (NodeId(1), Incarnation(2)), Term(5)).is_err(), "another process");
        assert!(permits.won(Instant(1), key, who, Term(5)).is_ok());
        assert!(permits.won(Instant(2), key, who, Term(6)).is_err(), "twice");
    }
}
