//! What checkers ask of a replica after every event: cheap, and never asked by a shell.

use std::time::Duration;

use quorate_proto::control::Role;
use quorate_proto::ids::{GroupId, LogIndex, Offset, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;

use crate::node::core::NodeCore;
use crate::node::hosting::Hosted;
use crate::node::partition_replica::PartitionReplica;
use crate::partition::Digest;
use crate::policy::Policy;

impl<P: Policy> NodeCore<P> {
    fn live(&self, group: GroupId) -> Option<&PartitionReplica<P>> {
        self.partitions.get(&group).and_then(Hosted::live)
    }

    /// Until when a leader is within its fence, lease and no-op ignored; `ZERO` if it does not lead.
    #[must_use]
    pub fn fence_until(&self, group: GroupId, now: BootTime) -> BootTime {
        self.live(group).map_or(BootTime::ZERO, |partition| partition.replica.fence_until(now))
    }

    /// For how long publishes have been held back for a planned handoff (H2).
    #[must_use]
    pub fn held_for(&self, group: GroupId, now: BootTime) -> Duration {
        self.live(group).map_or(Duration::ZERO, |partition| partition.handoff.held_for(now))
    }

    /// Term and permit epoch in which the replica leads.
    #[must_use]
    pub fn leads(&self, group: GroupId) -> Option<(Term, PermitEpoch)> {
        let replica = &self.live(group)?.replica;
        (replica.role() == Role::Leader).then(|| (replica.term(), replica.won_epoch()))
    }

    /// Raft term of the replica.
    #[must_use]
    pub fn term(&self, group: GroupId) -> Option<Term> {
        self.live(group).map(|partition| partition.replica.term())
    }

    /// The sets of voters by whose majorities the replica goes (C2).
    #[must_use]
    pub fn electorates(&self, group: GroupId) -> Vec<Vec<ReplicaId>> {
        self.live(group).map(|partition| partition.replica.electorates()).unwrap_or_default()
    }

    /// Those by whom an applied entry may have been committed.
    #[must_use]
    pub fn electorates_at(&self, group: GroupId, index: LogIndex) -> Vec<Vec<ReplicaId>> {
        self.live(group).map(|partition| partition.replica.electorates_at(index)).unwrap_or_default()
    }

    /// Digest of the machine at its high watermark.
    #[must_use]
    pub fn digest(&self, group: GroupId) -> Option<(Offset, Digest)> {
        let machine = &self.live(group)?.machine;
        Some((machine.high_watermark(), machine.digest()))
    }

    /// Position of the machine: applied index, first and last offset that may be read.
    #[must_use]
    pub fn range(&self, group: GroupId) -> Option<(LogIndex, Offset, Offset)> {
        let machine = &self.live(group)?.machine;
        Some((machine.applied().0, machine.low_watermark(), machine.high_watermark()))
    }
}
