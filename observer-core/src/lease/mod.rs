//! The observer leader's side of leases (protocol L1, L3, L5).
//!
//! Grants are directory commands, but renewals are not logged. Only the observer leader keeps this table of expiry
//! times. A lease never ends earlier here than for its holder: the holder counts from sending the request and subtracts
//! a margin (L2), while the table counts from sending the response.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::directory::{Directory, Lease};
use quorate_proto::control::LeaseItem;
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId};
use quorate_proto::time::BootTime;

/// The decision on one lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseDecision {
    /// The requester holds the newest lease. Renew it, after a read-index that started after the request arrived (L3).
    Renew,
    /// The requester won an election and has no lease yet. Propose the grant (L1).
    Grant(Lease),
    /// Final refusal: a greater term has the lease, the term was released, or the lease expired and a later permit is
    /// committed.
    Superseded,
    /// The requester should retry.
    Retry,
}

/// When each lease ends, on the observer leader's clock.
#[derive(Clone, Debug, Default)]
pub struct LeaseTable {
    expires_at: BTreeMap<RaftGroupId, BootTime>,
}

impl LeaseTable {
    /// A new observer leader assumes that all leases were just renewed (L5).
    pub fn renew_all(&mut self, directory: &Directory, now: BootTime, lease: Duration) {
        self.expires_at =
            directory.partitions().values().filter(|p| p.lease.is_some()).map(|p| (p.group, now + lease)).collect();
    }

    /// Records a grant or renewal whose response is sent now.
    pub fn extend(&mut self, group: RaftGroupId, now: BootTime, lease: Duration) {
        self.expires_at.insert(group, now + lease);
    }

    /// The remaining time of the lease: zero if it has expired, `None` if there was none.
    #[must_use]
    pub fn remaining(&self, group: RaftGroupId, now: BootTime) -> Option<Duration> {
        self.expires_at.get(&group).map(|until| until.since(now))
    }

    /// True if there was a lease and it has expired (S1).
    #[must_use]
    pub fn is_expired(&self, group: RaftGroupId, now: BootTime) -> bool {
        self.expires_at.get(&group).is_some_and(|until| *until <= now)
    }

    /// Decides one request, based on the applied directory.
    #[must_use]
    pub fn decide(
        &self,
        directory: &Directory,
        requester: LeaseRequester,
        item: &LeaseItem,
        now: BootTime,
    ) -> LeaseDecision {
        let Some(partition) = directory.partition(item.group) else { return LeaseDecision::Retry };
        let live_node =
            directory.node(requester.node).filter(|n| n.is_live() && n.incarnation() == requester.incarnation);
        if live_node.is_none() || partition.node_of(item.replica) != Some(requester.node) {
            return LeaseDecision::Retry;
        }
        if partition.is_released(item.replica, item.term) {
            return LeaseDecision::Superseded;
        }
        if let Some(last) = partition.lease.filter(|last| item.term <= last.term) {
            if item.term < last.term || item.replica != last.replica || item.permit_epoch != last.epoch {
                return LeaseDecision::Superseded;
            }
            if last.incarnation != requester.incarnation {
                return LeaseDecision::Superseded;
            }
            if !requester.write_proof {
                return LeaseDecision::Retry;
            }
            // An expired lease can be renewed until a later permit is committed (L2).
            return match (self.is_expired(item.group, now), partition.permit_epoch > last.epoch) {
                (true, true) => LeaseDecision::Superseded,
                (true, false) if requester.permit_pending => LeaseDecision::Retry,
                _ => LeaseDecision::Renew,
            };
        }
        if !requester.write_proof || item.permit_epoch > partition.permit_epoch {
            return LeaseDecision::Retry;
        }
        LeaseDecision::Grant(Lease {
            replica: item.replica,
            term: item.term,
            epoch: item.permit_epoch,
            incarnation: requester.incarnation,
        })
    }
}

/// The node that requests a lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRequester {
    /// The node.
    pub node: NodeId,
    /// The incarnation of its session.
    pub incarnation: Incarnation,
    /// It has flushed within the last second (L4).
    pub write_proof: bool,
    /// A permit for the partition is proposed but not applied, so an expired lease must not be renewed.
    pub permit_pending: bool,
}

#[cfg(test)]
mod tests;
