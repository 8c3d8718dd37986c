//! An unfit observer leader transfers its leadership.
//!
//! It is unfit if its disk is stalled (protocol B4) or nearly full (protocol B5), or if data nodes reach another
//! observer but not this one. Those nodes' leases would expire although a majority of the observers is available.

use std::cmp::Ordering;

use quorate_consensus::timing::Timing;
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::{NodeId, ReplicaId};
use quorate_proto::time::BootTime;

use super::disk::DiskHealth;
use super::rejoin::RejoinBarrier;
use crate::observer::config::{observer_of, replica_of};
use crate::observer::context::Context;

/// Chooses the successor, and limits the rate of transfer attempts.
#[derive(Debug, Default)]
pub struct LeaderTransfer {
    next_attempt: BootTime,
}

impl LeaderTransfer {
    /// Called in every round, and on every tick while the disk is stalled.
    pub fn transfer_if_unfit(&mut self, ctx: &mut Context<'_>, disk: &DiskHealth, rejoin: &RejoinBarrier) {
        if !ctx.is_leading() {
            return;
        }
        let now = ctx.now;
        let members = ctx.cfg.members.iter().copied();
        let reachability: Vec<(NodeId, Ordering)> =
            members.map(|other| (other, ctx.view.compare_reachability(ctx.directory(), other, now))).collect();
        let less_reachable = reachability.iter().any(|(_, theirs)| theirs.is_gt());
        if !(less_reachable || disk.is_stalled() || disk.space_level() != DiskSpace::Sufficient) {
            return;
        }
        let untrusted = rejoin.untrusted_observers(ctx, now);
        let replica = ctx.log.replica();
        let is_fitter = |peer: ReplicaId| {
            // An observer with an untrusted log must not lead (B2).
            if untrusted.iter().any(|(node, _)| replica_of(*node) == peer) {
                return false;
            }
            let space = replica.peer_disk_space(peer);
            let enough_space = space <= disk.space_level().max(DiskSpace::Low);
            match reachability.iter().find(|(other, _)| *other == observer_of(peer)).map(|(_, theirs)| *theirs) {
                // The peer would transfer the leadership straight back.
                None | Some(Ordering::Less) => false,
                Some(Ordering::Greater) => enough_space,
                Some(Ordering::Equal) => {
                    !less_reachable && (space == DiskSpace::Sufficient || (disk.is_stalled() && enough_space))
                }
            }
        };
        let Some(to) = replica.successor(is_fitter) else { return };
        if self.try_attempt(now, &ctx.cfg.timing) {
            ctx.with_replica(|replica, fx| replica.transfer_leadership(now, to, fx));
        }
    }

    /// Returns whether an attempt is allowed now, and if so delays the next one.
    fn try_attempt(&mut self, now: BootTime, timing: &Timing) -> bool {
        let allowed = now >= self.next_attempt;
        if allowed {
            self.next_attempt = now + timing.observer_election_max * 2;
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_failed_transfer_is_retried_after_a_delay() {
        let (mut transfer, timing) = (LeaderTransfer::default(), Timing::default());
        let now = BootTime(1_000_000_000);
        assert!(transfer.try_attempt(now, &timing) && !transfer.try_attempt(now + Duration::from_millis(1), &timing));
        assert!(transfer.try_attempt(now + timing.observer_election_max * 2, &timing));
    }
}
