//! The state of one term of leadership: quorum contact (protocol C1, C2), lease (L2) and the leader's no-op (F1).
//!
//! ```text
//!   stamp sent ── follower processes ── echo returns          contact of a peer = newest stamp it echoed (C1)
//!   │◄──────────────── F ────────────────►│                   quorum contact = newest stamp a quorum echoed (C2)
//!   └ serves ─────────────────────────────┘ fenced ── R ──► steps down (F3)
//! ```
//!
//! All times are on this node's clock. Contact is never the arrival time of a response, because the response may have
//! waited in a queue or in a stopped process.

use quorate_proto::ids::{PermitEpoch, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::ConfState;

use crate::replica::config::ObserverLoss;
use crate::small_map::SmallMap;
use crate::timing::Timing;

/// The first lease is requested this many times per `lease_retry`, because nothing is served without it.
const FIRST_LEASE_RETRIES: u32 = 5;

/// Which halves of a joint membership must be in contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JointQuorum {
    /// Protocol C2.
    Both,
    /// Only in a mutant.
    Incoming,
}

/// One leadership, from the election to its end.
#[derive(Clone, Debug)]
pub struct LeaderState {
    pub term: Term,
    pub won_epoch: PermitEpoch,
    elected_at: BootTime,
    /// Index of the leader's no-op, which must be applied before it serves (F1).
    pub noop_index: u64,
    contacts: SmallMap<u64, BootTime>,
    requested_at: Option<BootTime>,
    lease: Option<BootTime>,
    /// The observers have logged a lease for this term. A lease from a planned permit (H1) is not logged yet.
    lease_logged: bool,
}

impl LeaderState {
    pub fn new(term: Term, won_epoch: PermitEpoch, elected_at: BootTime, noop_index: u64) -> Self {
        Self {
            term,
            won_epoch,
            elected_at,
            noop_index,
            contacts: SmallMap::default(),
            requested_at: None,
            lease: None,
            lease_logged: false,
        }
    }

    /// Records a stamp that `peer` echoed.
    pub fn record_contact(&mut self, peer: u64, stamp: BootTime) {
        let known = self.contacts.entry(peer, stamp);
        *known = stamp.max(*known);
    }

    /// The newest stamp that a quorum of voters has reached, counting this replica as `now` (C2).
    pub fn quorum_contact(&self, conf: &ConfState, quorum: JointQuorum, me: u64, now: BootTime) -> BootTime {
        let half = |voters: &[u64]| newest_of_majority(voters, |id| self.contact(id, me, now));
        let incoming = half(&conf.voters);
        if conf.voters_outgoing.is_empty() || quorum == JointQuorum::Incoming {
            incoming
        } else {
            incoming.min(half(&conf.voters_outgoing))
        }
    }

    /// The newest stamp that replica `id` echoed; `now` for this replica.
    pub fn contact(&self, id: u64, me: u64, now: BootTime) -> BootTime {
        if id == me {
            now
        } else {
            self.contacts.get(id).unwrap_or_default()
        }
    }

    /// The permit contained the first lease, valid from `sent` (H1). The lease is still requested, so that the
    /// observers log the winner.
    pub fn on_lease_promised(&mut self, sent: BootTime) {
        self.lease = Some(sent);
    }

    /// A lease counts from the time its request was *sent* (L2).
    pub fn on_lease_granted(&mut self, sent: BootTime) {
        self.lease_logged = true;
        self.lease = Some(self.lease.map_or(sent, |known| known.max(sent)));
    }

    pub fn on_lease_requested(&mut self, now: BootTime) {
        self.requested_at = Some(now);
    }

    /// The end of the lease minus the holder's margin; zero before the first lease.
    pub fn lease_end(&self, timing: &Timing) -> BootTime {
        self.lease.map_or(BootTime::ZERO, |sent| sent + timing.lease.saturating_sub(timing.lease_margin))
    }

    /// Until when the lease allows serving (L6).
    pub fn lease_allows_until(&self, timing: &Timing, loss: ObserverLoss) -> BootTime {
        match (loss, self.lease) {
            (ObserverLoss::ReadIndex, Some(_)) => BootTime::MAX,
            _ => self.lease_end(timing),
        }
    }

    pub fn has_logged_lease(&self) -> bool {
        self.lease_logged
    }

    /// When the next lease request is due.
    pub fn lease_request_at(&self, timing: &Timing) -> BootTime {
        match (self.lease.filter(|_| self.lease_logged), self.requested_at) {
            (None, None) => self.elected_at,
            (None, Some(requested_at)) => requested_at + timing.lease_retry / FIRST_LEASE_RETRIES,
            (Some(sent), requested_at) => {
                let renew = sent + timing.lease_renew;
                requested_at.filter(|&a| a > sent).map_or(renew, |a| renew.max(a + timing.lease_retry))
            }
        }
    }

    /// When a leader without a valid lease steps down (F3).
    pub fn lease_step_down_at(&self, timing: &Timing, loss: ObserverLoss) -> BootTime {
        let unleased_since = self.lease_allows_until(timing, loss).max(self.elected_at);
        unleased_since + timing.lease_resign
    }

    /// The serving deadline (F1), without the condition on the no-op.
    pub fn serving_deadline(
        &self,
        contact: BootTime,
        timing: &Timing,
        loss: ObserverLoss,
        needs_lease: bool,
    ) -> BootTime {
        let fence = contact + timing.fence;
        if needs_lease {
            fence.min(self.lease_allows_until(timing, loss))
        } else {
            fence
        }
    }

    /// When a leader without contact steps down (F3). If its votes took long to flush, a new leader has no fresh
    /// contact. It does not serve, but gets the full time to make contact.
    pub fn fence_step_down_at(&self, contact: BootTime, timing: &Timing) -> BootTime {
        contact.max(self.elected_at) + timing.fence + timing.resign
    }
}

/// The newest time that a majority of `ids` has reached. Zero for the empty membership of a new learner.
pub fn newest_of_majority(ids: &[u64], value: impl Fn(u64) -> BootTime) -> BootTime {
    if ids.is_empty() {
        return BootTime::ZERO;
    }
    // This runs for every message, so avoid allocating for a membership of normal size.
    let mut inline = [BootTime::ZERO; 8];
    let mut spilled = Vec::new();
    let values = if let Some(inline) = inline.get_mut(..ids.len()) {
        inline
    } else {
        spilled.resize(ids.len(), BootTime::ZERO);
        &mut spilled[..]
    };
    for (slot, &id) in values.iter_mut().zip(ids) {
        *slot = value(id);
    }
    values.sort_unstable_by(|a, b| b.cmp(a));
    values[ids.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    fn conf(voters: &[u64], outgoing: &[u64]) -> ConfState {
        let mut conf = ConfState::default();
        conf.set_voters(voters.to_vec());
        conf.set_voters_outgoing(outgoing.to_vec());
        conf
    }

    fn leader() -> LeaderState {
        LeaderState::new(Term(3), PermitEpoch(1), at(1000), 7)
    }

    #[test]
    fn contact_is_the_newest_stamp_echoed_by_both_majorities() {
        let mut leader = leader();
        leader.record_contact(2, at(500));
        leader.record_contact(3, at(700));
        leader.record_contact(2, at(400));
        assert_eq!(leader.quorum_contact(&conf(&[1, 2, 3], &[]), JointQuorum::Both, 1, at(900)), at(700));
        assert_eq!(leader.quorum_contact(&conf(&[1, 2, 3, 4, 5], &[]), JointQuorum::Both, 1, at(900)), at(500));
        assert_eq!(leader.quorum_contact(&conf(&[1, 2, 3], &[1, 4, 5]), JointQuorum::Both, 1, at(900)), BootTime::ZERO);
        leader.record_contact(4, at(600));
        assert_eq!(leader.quorum_contact(&conf(&[1, 2, 3], &[1, 4, 5]), JointQuorum::Both, 1, at(900)), at(600));
        assert_eq!(leader.quorum_contact(&conf(&[1], &[]), JointQuorum::Both, 1, at(900)), at(900));
        assert_eq!(leader.quorum_contact(&conf(&[], &[]), JointQuorum::Both, 1, at(900)), BootTime::ZERO);
    }

    #[test]
    fn a_lease_counts_from_its_request_and_is_renewed_on_schedule() {
        let (timing, mut leader) = (Timing::default(), leader());
        assert_eq!(leader.lease_request_at(&timing), at(1000));
        leader.on_lease_requested(at(1000));
        assert_eq!(leader.lease_request_at(&timing), at(1100));
        leader.on_lease_granted(at(1000));
        assert_eq!(leader.lease_end(&timing), at(8750));
        assert_eq!(leader.lease_request_at(&timing), at(6000));
        leader.on_lease_requested(at(6000));
        assert_eq!(leader.lease_request_at(&timing), at(6500));
        leader.on_lease_granted(at(6000));
        assert_eq!((leader.lease_end(&timing), leader.lease_request_at(&timing)), (at(13_750), at(11_000)));
        leader.on_lease_granted(at(1000));
        assert_eq!(leader.lease_end(&timing), at(13_750), "a late answer to an old request shortens nothing");
    }

    #[test]
    fn a_handoff_lease_is_valid_at_once_and_still_requested() {
        let (timing, mut leader) = (Timing::default(), leader());
        leader.on_lease_promised(at(600));
        assert_eq!(leader.lease_end(&timing), at(8350));
        assert_eq!(leader.lease_request_at(&timing), at(1000));
        leader.on_lease_requested(at(1000));
        assert_eq!(leader.lease_request_at(&timing), at(1100));
        leader.on_lease_granted(at(1000));
        assert_eq!((leader.lease_end(&timing), leader.lease_request_at(&timing)), (at(8750), at(6000)));
    }

    #[test]
    fn a_leader_steps_down_after_one_second_without_a_lease() {
        let (timing, mut leader) = (Timing::default(), leader());
        assert_eq!(leader.lease_step_down_at(&timing, ObserverLoss::Stop), at(2000));
        assert_eq!(leader.lease_step_down_at(&timing, ObserverLoss::ReadIndex), at(2000));
        leader.on_lease_granted(at(1000));
        assert_eq!(leader.lease_step_down_at(&timing, ObserverLoss::Stop), at(9750));
        assert_eq!(leader.lease_step_down_at(&timing, ObserverLoss::ReadIndex), BootTime::MAX);
    }
}
