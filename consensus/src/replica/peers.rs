//! Liveness and incarnations of the other replicas, and which of their messages are admitted (protocol M3).
//!
//! A message for another group or replica, or from an older incarnation of the sender's node, is never stepped; the
//! owner answers it with `STALE_INCARNATION`. A message from a sender that is known to be dead is dropped.
//!
//! Liveness counts any frame from a peer's node, because the followers of one group exchange no messages.

use std::collections::BTreeMap;

use quorate_proto::ids::{Incarnation, ReplicaId};
use quorate_proto::time::BootTime;

use super::leadership::ended::EndedLeaderships;
use super::leadership::leader_state::newest_of_majority;
use super::plausibility::Claim;
use super::raft_node::RaftNode;
use crate::envelope::Envelope;
use crate::small_map::SmallMap;

#[derive(Default)]
pub struct Peers {
    last_frame: SmallMap<ReplicaId, BootTime>,
    last_disconnect: BTreeMap<ReplicaId, BootTime>,
    /// The newest incarnation seen of each peer's node.
    incarnations: SmallMap<ReplicaId, Incarnation>,
    /// Peers that keep sending with an incarnation below the newest seen.
    older_incarnations: BTreeMap<ReplicaId, Claim>,
}

impl Peers {
    pub fn on_frame(&mut self, peer: ReplicaId, now: BootTime) {
        let last = self.last_frame.entry(peer, now);
        *last = now.max(*last);
    }

    pub fn on_disconnect(&mut self, peer: ReplicaId, now: BootTime) {
        self.last_disconnect.insert(peer, now);
    }

    pub fn last_frame(&self, peer: ReplicaId) -> Option<BootTime> {
        self.last_frame.get(peer)
    }

    pub fn is_disconnected(&self, peer: ReplicaId) -> bool {
        self.last_disconnect.get(&peer).is_some_and(|at| self.last_frame(peer).is_none_or(|frame| frame <= *at))
    }

    /// True if frames arrived within F from a majority (of both halves, if joint), counting this replica.
    pub fn hears_quorum(&self, raft: &RaftNode, now: BootTime) -> bool {
        let last_frame =
            |id: u64| if id == raft.me().0 { now } else { self.last_frame(ReplicaId(id)).unwrap_or_default() };
        let conf = raft.members.conf();
        let mut oldest = newest_of_majority(&conf.voters, last_frame);
        if !conf.voters_outgoing.is_empty() {
            oldest = oldest.min(newest_of_majority(&conf.voters_outgoing, last_frame));
        }
        oldest > BootTime::ZERO && now.since(oldest) < raft.cfg.timing.fence
    }

    pub fn incarnation(&self, peer: ReplicaId) -> Option<Incarnation> {
        self.incarnations.get(peer)
    }

    pub fn raise_incarnation(&mut self, peer: ReplicaId, incarnation: Incarnation) {
        let newest = self.incarnations.entry(peer, Incarnation::ZERO);
        *newest = incarnation.max(*newest);
    }

    /// Goes back to an older incarnation once only that one has been sending for a while, which shows that the newer
    /// one is not running.
    pub fn correct_incarnation(&mut self, peer: ReplicaId, incarnation: Incarnation, now: BootTime) {
        let is_older = self.incarnation(peer).is_some_and(|newest| incarnation < newest);
        let claim = Claim::repeated(self.older_incarnations.remove(&peer), now);
        if is_older && claim.is_confirmed() {
            self.incarnations.insert(peer, incarnation);
        } else if is_older {
            self.older_incarnations.insert(peer, claim);
        }
    }

    /// Why the message has no receiver here, if it has none.
    pub fn stale_reason(&self, raft: &RaftNode, envelope: &Envelope) -> Option<&'static str> {
        if envelope.group != raft.cfg.group {
            return Some("group");
        }
        if envelope.to != raft.me() || envelope.from == raft.me() {
            return Some("replica");
        }
        (envelope.from_incarnation < self.incarnation(envelope.from).unwrap_or_default()).then_some("incarnation")
    }

    /// Records the sender's incarnation and liveness, or returns the reason to drop the message.
    pub fn admit(
        &mut self,
        raft: &RaftNode,
        ended: &EndedLeaderships,
        now: BootTime,
        envelope: &Envelope,
    ) -> Result<(), &'static str> {
        if let Some(reason) = self.stale_reason(raft, envelope) {
            return Err(reason);
        }
        if envelope.stale {
            return Err("stale response");
        }
        if envelope.message.to != envelope.to.0 || envelope.message.from != envelope.from.0 {
            return Err("sender");
        }
        self.incarnations.insert(envelope.from, envelope.from_incarnation);
        if ended.is_dead(envelope.from, envelope.from_incarnation) {
            return Err("dead");
        }
        self.on_frame(envelope.from, now);
        Ok(())
    }

    /// Stops following a leader that has released its term or died, so that no client is redirected to it.
    pub fn forget_ended_leader(&self, raft: &mut RaftNode, ended: &EndedLeaderships) {
        let Some(leader) = raft.leader().filter(|&leader| leader != raft.me()) else { return };
        let incarnation = self.incarnation(leader).unwrap_or_default();
        if ended.contains(leader, raft.term(), incarnation) && raft.state() == raft::StateRole::Follower {
            raft.forget_leader();
        }
    }
}
