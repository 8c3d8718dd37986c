//! The observer leader's side of leases (protocol L1, L3, L5).
//!
//! Grants are directory commands, but renewals are not logged. Only the observer leader keeps this table of expiry
//! times. A lease never ends earlier here than for its holder: the holder counts from sending the request and subtracts
//! a margin (L2), while the table counts from sending the response.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::LeaseItem;
use quorate_proto::ids::{GroupId, Incarnation, NodeId};
use quorate_proto::time::BootTime;

use crate::directory::{Directory, Lease};

/// The decision on one lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// The requester holds the newest lease. Renew it, after a read-index that started after the request arrived (L3).
    Renew,
    /// The requester won an election and has no lease yet. Propose the grant (L1).
    Grant(Lease),
    /// Final refusal: a greater term has the lease, the term was released, or the lease expired and a later permit is
    /// committed.
    Superseded,
    /// The requester should retry.
    NotNow,
}

/// When each lease ends, on the observer leader's clock.
#[derive(Clone, Debug, Default)]
pub struct LeaseTable {
    until: BTreeMap<GroupId, BootTime>,
}

impl LeaseTable {
    /// A new observer leader assumes that all leases were just renewed (L5).
    pub fn take_over(&mut self, directory: &Directory, now: BootTime, lease: Duration) {
        self.until =
            directory.partitions().values().filter(|p| p.lease.is_some()).map(|p| (p.group, now + lease)).collect();
    }

    /// Records a grant or renewal whose response is sent now.
    pub fn extend(&mut self, group: GroupId, now: BootTime, lease: Duration) {
        self.until.insert(group, now + lease);
    }

    /// The remaining time of the lease: zero if it has expired, `None` if there was none.
    #[must_use]
    pub fn remaining(&self, group: GroupId, now: BootTime) -> Option<Duration> {
        self.until.get(&group).map(|until| until.since(now))
    }

    /// True if there was a lease and it has expired (S1).
    #[must_use]
    pub fn lapsed(&self, group: GroupId, now: BootTime) -> bool {
        self.until.get(&group).is_some_and(|until| *until <= now)
    }

    /// Decides one request, based on the applied directory.
    #[must_use]
    pub fn judge(&self, directory: &Directory, asker: Asker, item: &LeaseItem, now: BootTime) -> Judgement {
        let Some(partition) = directory.partition(item.group) else { return Judgement::NotNow };
        let known = directory.node(asker.node).filter(|n| n.is_live() && n.incarnation() == asker.incarnation);
        if known.is_none() || partition.node_of(item.replica) != Some(asker.node) {
            return Judgement::NotNow;
        }
        if partition.is_released(item.replica, item.term) {
            return Judgement::Superseded;
        }
        if let Some(last) = partition.lease.filter(|last| item.term <= last.term) {
            if item.term < last.term || item.replica != last.replica || item.permit_epoch != last.epoch {
                return Judgement::Superseded;
            }
            if last.incarnation != asker.incarnation {
                return Judgement::Superseded;
            }
            if !asker.write_proof {
                return Judgement::NotNow;
            }
            // An expired lease can be renewed until a later permit is committed (L2).
            return match (self.lapsed(item.group, now), partition.permit_epoch > last.epoch) {
                (true, true) => Judgement::Superseded,
                (true, false) if asker.permit_pending => Judgement::NotNow,
                _ => Judgement::Renew,
            };
        }
        if !asker.write_proof || item.permit_epoch > partition.permit_epoch {
            return Judgement::NotNow;
        }
        Judgement::Grant(Lease {
            replica: item.replica,
            term: item.term,
            epoch: item.permit_epoch,
            incarnation: asker.incarnation,
        })
    }
}

/// The node that requests a lease.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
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
