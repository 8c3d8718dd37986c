//! Leaderships that are known to have ended, by release or by death (protocol P1). This knowledge only grows.

use std::collections::BTreeMap;

use quorate_proto::control::{LeadershipEnd, Permit};
use quorate_proto::ids::{Incarnation, ReplicaId, Term};
use raft::eraftpb::MessageType;

use crate::envelope::Envelope;

#[derive(Clone, Debug, Default)]
pub struct EndedLeaderships {
    released: BTreeMap<ReplicaId, Term>,
    dead: BTreeMap<ReplicaId, Incarnation>,
}

impl EndedLeaderships {
    pub fn record(&mut self, evidence: LeadershipEnd) {
        match evidence {
            LeadershipEnd::Released { replica, term } => {
                let known = self.released.entry(replica).or_default();
                *known = term.max(*known);
            }
            LeadershipEnd::Dead { replica, incarnation } => {
                let known = self.dead.entry(replica).or_default();
                *known = incarnation.max(*known);
            }
        }
    }

    /// Records the sender's own release, and releases that are relayed with an election message. Deaths are accepted
    /// only from permits.
    pub fn record_releases(&mut self, me: ReplicaId, envelope: &Envelope) {
        use MessageType as M;
        let relays =
            matches!(envelope.message.get_msg_type(), M::MsgRequestVote | M::MsgRequestPreVote | M::MsgTimeoutNow);
        for &evidence in &envelope.ended {
            match evidence {
                LeadershipEnd::Released { replica, .. } if replica == envelope.from || (relays && replica != me) => {
                    self.record(evidence);
                }
                _ => {}
            }
        }
    }

    /// True if the leadership that `replica` held in `term`, in this incarnation of its node, has ended.
    pub fn contains(&self, replica: ReplicaId, term: Term, incarnation: Incarnation) -> bool {
        self.is_released(replica, term) || self.is_dead(replica, incarnation)
    }

    fn is_released(&self, replica: ReplicaId, term: Term) -> bool {
        self.released.get(&replica).is_some_and(|&released| released >= term)
    }

    pub fn is_dead(&self, replica: ReplicaId, incarnation: Incarnation) -> bool {
        self.dead.get(&replica).is_some_and(|&dead| dead >= incarnation)
    }

    /// False for a planned permit until the old leader has released its term (H1).
    pub fn activates(&self, permit: &Permit) -> bool {
        permit.handoff.is_none_or(|planned| self.is_released(planned.from, planned.term))
    }

    /// The releases to relay with an election message.
    pub fn releases(&self) -> Vec<LeadershipEnd> {
        self.released.iter().map(|(&replica, &term)| LeadershipEnd::Released { replica, term }).collect()
    }
}
