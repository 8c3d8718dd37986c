//! The permits that this replica knows (protocol P1).
//!
//! A permit elects at most one leader. It is valid for 5 s from its *first* receipt, on the candidate's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::Permit;
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId};
use quorate_proto::time::BootTime;

#[derive(Clone, Debug, Default)]
pub struct Permits {
    seen: PermitEpoch,
    spent: PermitEpoch,
    /// The newest permit if it names this process, and when it was received.
    own: Option<(Permit, BootTime)>,
    /// Peers that were neither leader nor candidate when they knew of this epoch.
    stood_down: BTreeMap<ReplicaId, (Incarnation, PermitEpoch)>,
}

impl Permits {
    pub fn seen(&self) -> PermitEpoch {
        self.seen
    }

    /// Records a received permit. Returns true if its epoch is the newest so far.
    pub fn record(&mut self, permit: &Permit, now: BootTime, me: ReplicaId, incarnation: Incarnation) -> bool {
        if permit.epoch <= self.seen {
            return false;
        }
        self.seen = permit.epoch;
        let is_own = permit.candidate == me && permit.candidate_incarnation == incarnation;
        self.own = is_own.then(|| (permit.clone(), now));
        true
    }

    /// A leader has won with `epoch`, which spends that permit and all older ones.
    pub fn spend(&mut self, epoch: PermitEpoch) {
        self.spent = self.spent.max(epoch);
        self.seen = self.seen.max(epoch);
    }

    pub fn is_spent(&self, epoch: PermitEpoch) -> bool {
        epoch <= self.spent
    }

    /// Checks that `epoch` is the newest and is not spent (V1a). `single_use` is false only in a mutant.
    pub fn check_epoch(&self, epoch: PermitEpoch, single_use: bool) -> Result<(), &'static str> {
        if epoch < self.seen {
            return Err("permit");
        }
        if single_use && self.is_spent(epoch) {
            return Err("spent");
        }
        Ok(())
    }

    /// True if no leader that this replica acknowledged before its restart can still lead (V1c).
    ///
    /// A peer's stand-down counts only for this replica's own permit. That permit names this process, so both the
    /// permit and any statement that refers to it are newer than the process.
    pub fn is_clear(&self, permit: &Permit, me: (ReplicaId, Incarnation)) -> bool {
        let stood_down = |(replica, incarnation): &(ReplicaId, Incarnation)| {
            let known = self.stood_down.get(replica);
            permit.holder() == me && known.is_some_and(|(i, epoch)| i == incarnation && *epoch >= permit.epoch)
        };
        // An empty list of earlier holders proves nothing.
        let all_ended = !permit.open_holders.is_empty()
            && permit.open_holders.iter().all(|holder| *holder == me || stood_down(holder));
        permit.predecessors_ended || all_ended
    }

    /// `replica` was neither leader nor candidate when it knew of `epoch`, so it cannot win with an older permit.
    /// Returns true if that is new information.
    pub fn stand_down(&mut self, replica: ReplicaId, incarnation: Incarnation, epoch: PermitEpoch) -> bool {
        let known = self.stood_down.entry(replica).or_default();
        let is_new = (incarnation, epoch) > *known;
        *known = (incarnation, epoch).max(*known);
        is_new
    }

    /// The permit under which this replica may campaign now, and when it expires.
    pub fn usable(&self, now: BootTime, validity: Duration, single_use: bool) -> Option<(&Permit, BootTime)> {
        let (permit, received) = self.own.as_ref()?;
        let expires = *received + validity;
        let is_valid = now < expires || !single_use;
        (is_valid && self.check_epoch(permit.epoch, single_use).is_ok()).then_some((permit, expires))
    }
}
