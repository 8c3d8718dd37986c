//! An observer that leads and is not fit for it passes its leadership on: its disk hangs (B4) or is nearly full (B5), or data
//! nodes that reach another observer do not reach this one. Nobody renews their leases then, and all of them would end
//! although no majority is missing.

use std::cmp::Ordering;

use quorate_proto::control::Room;
use quorate_proto::ids::{NodeId, ReplicaId};
use quorate_proto::time::BootTime;

use crate::observer::config::{observer_of, replica_of};
use crate::observer::core::ObserverCore;
use crate::policy::Policy;
use crate::timing::Timing;

/// When leadership may be passed on once more: a transfer that came to nothing is repeated later.
#[derive(Debug, Default)]
pub(in crate::observer) struct Succession {
    next: BootTime,
}

impl Succession {
    fn due(&mut self, now: BootTime, timing: &Timing) -> bool {
        let due = now >= self.next;
        if due {
            self.next = now + timing.observer_election_max * 2;
        }
        due
    }
}

impl<P: Policy> ObserverCore<P> {
    /// At every arbiter tick, and at once when the disk hangs. A follower has nothing to pass on.
    pub(in crate::observer) fn pass_leadership_on(&mut self, now: BootTime) {
        if !self.leading {
            return;
        }
        let members = self.cfg.members.iter().copied();
        let reach: Vec<(NodeId, Ordering)> =
            members.map(|other| (other, self.view.compare_reach(&self.directory, other, now))).collect();
        let out_of_reach = reach.iter().any(|(_, theirs)| theirs.is_gt());
        if !(out_of_reach || self.disk.stalled() || self.disk.room() != Room::Ample) {
            return;
        }
        let forgetful = self.forgetful(now);
        let fitter = |peer: ReplicaId| {
            let theirs = reach.iter().find(|(other, _)| *other == observer_of(peer)).map(|(_, theirs)| *theirs);
            // B2: it does not lead.
            if forgetful.iter().any(|(node, _)| replica_of(*node) == peer) {
                return false;
            }
            match theirs {
                // It would only give it back.
                None | Some(Ordering::Less) => false,
                Some(Ordering::Greater) => self.replica.room_of(peer) <= self.disk.room().max(Room::Scarce),
                Some(Ordering::Equal) => !out_of_reach && self.has_better_disk(peer),
            }
        };
        let Some(to) = self.replica.successor(fitter) else { return };
        if self.succession.due(now, &self.cfg.timing) {
            self.with_replica(|replica, fx| replica.transfer(now, to, fx));
        }
    }

    fn has_better_disk(&self, peer: ReplicaId) -> bool {
        match self.replica.room_of(peer) {
            Room::Ample => true,
            theirs => self.disk.stalled() && theirs <= self.disk.room().max(Room::Scarce),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_transfer_that_came_to_nothing_is_repeated_later() {
        let (mut succession, timing) = (Succession::default(), Timing::default());
        let now = BootTime(1_000_000_000);
        assert!(succession.due(now, &timing) && !succession.due(now + Duration::from_millis(1), &timing));
        assert!(succession.due(now + timing.observer_election_max * 2, &timing));
    }
}
