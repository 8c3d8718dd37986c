//! The read-only API of [`NodeCore`].

use std::time::Duration;

use quorate_consensus::replica::Replica;
use quorate_proto::control::Role;
use quorate_proto::ids::{FeatureLevel, LogIndex, Offset, PermitEpoch, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::BootTime;

use super::NodeCore;
use crate::node::config::NodeConfig;
use crate::node::offsets::query::GroupLags;
use crate::node::shards::LogTrust;
use crate::node::status::{NodeStatus, PartitionStatus};
use crate::partition::{Digest, Partition};

/// For the shell and its metrics.
impl NodeCore {
    /// The configuration given at the start.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// The cluster's finalized feature level, which every current and future member supports.
    #[must_use]
    pub const fn feature_level(&self) -> FeatureLevel {
        self.sessions.feature_level()
    }

    /// This shard's part in the decision to trust a suspect WAL again (protocol B2).
    #[must_use]
    pub fn log_trust(&self, now: BootTime) -> LogTrust {
        self.replicas.log_trust(now)
    }

    /// The state of this shard. [`NodeStatus::merge`] gives that of the node.
    #[must_use]
    pub fn status(&self, now: BootTime) -> NodeStatus {
        NodeStatus {
            replicas: self.replicas.groups().len(),
            leaders: self.replicas.iter_live().filter(|partition| partition.local().is_leader()).count(),
            wal_age: self.wal.queue_age(now),
            disk_ok: self.wal.is_ok(),
            disk_space: self.disks.level(),
            no_drain_target: self.sessions.has_no_drain_target(),
            pending_bytes: self.load.usage().pending_bytes,
            quarantined: self.groups().filter(|group| self.replicas.live(*group).is_none()).collect(),
            counters: self.counters,
        }
    }

    /// The hosted groups, including the quarantined ones.
    pub fn groups(&self) -> impl Iterator<Item = RaftGroupId> + '_ {
        self.replicas.groups()
    }

    /// The state of one replica.
    #[must_use]
    pub fn partition(&self, group: RaftGroupId, now: BootTime) -> Option<PartitionStatus> {
        self.replicas.get(group).map(|hosted| hosted.status(now))
    }

    /// The lags of the consumer groups in a partition that this node leads.
    #[must_use]
    pub fn group_lags(&self, group: RaftGroupId, now: BootTime) -> Option<GroupLags> {
        GroupLags::of(self.replicas.live(group)?.local(), now)
    }
}

/// For the simulator's checkers, which call these after every event.
impl NodeCore {
    fn raft(&self, group: RaftGroupId) -> Option<&Replica> {
        self.replicas.live(group).map(|partition| partition.local().raft())
    }

    /// The replica's state machine, unless it is quarantined.
    #[must_use]
    pub fn state_machine(&self, group: RaftGroupId) -> Option<&Partition> {
        self.replicas.live(group).map(|partition| partition.local().state_machine())
    }

    /// Until when the leader is within its fence, ignoring lease and no-op; `ZERO` if the replica does not lead.
    #[must_use]
    pub fn fence_until(&self, group: RaftGroupId, now: BootTime) -> BootTime {
        self.raft(group).map_or(BootTime::ZERO, |raft| raft.fence_until(now))
    }

    /// How long publishes have been held back for a planned handoff (protocol H2).
    #[must_use]
    pub fn handoff_elapsed(&self, group: RaftGroupId, now: BootTime) -> Duration {
        self.replicas.live(group).map_or(Duration::ZERO, |partition| partition.handoff_elapsed(now))
    }

    /// The term and the permit epoch in which the replica leads.
    #[must_use]
    pub fn leadership(&self, group: RaftGroupId) -> Option<(Term, PermitEpoch)> {
        self.raft(group).filter(|raft| raft.role() == Role::Leader).map(|raft| (raft.term(), raft.won_epoch()))
    }

    /// The replica's Raft term.
    #[must_use]
    pub fn term(&self, group: RaftGroupId) -> Option<Term> {
        self.raft(group).map(|raft| raft.term())
    }

    /// The voter sets of which the replica needs a majority: two during a joint configuration (protocol C2).
    #[must_use]
    pub fn voter_sets(&self, group: RaftGroupId) -> Vec<Vec<ReplicaId>> {
        self.raft(group).map(|raft| raft.voter_sets()).unwrap_or_default()
    }

    /// The voter sets that may have committed the applied entry at `index`.
    #[must_use]
    pub fn voter_sets_at(&self, group: RaftGroupId, index: LogIndex) -> Vec<Vec<ReplicaId>> {
        self.raft(group).map(|raft| raft.voter_sets_at(index)).unwrap_or_default()
    }

    /// The state machine's high watermark, and its digest there.
    #[must_use]
    pub fn digest(&self, group: RaftGroupId) -> Option<(Offset, Digest)> {
        self.state_machine(group).map(|state| (state.high_watermark(), state.digest()))
    }

    /// The state machine's applied index, low watermark and high watermark.
    #[must_use]
    pub fn applied_range(&self, group: RaftGroupId) -> Option<(LogIndex, Offset, Offset)> {
        self.state_machine(group).map(|state| (state.applied().0, state.low_watermark(), state.high_watermark()))
    }
}

#[cfg(test)]
impl NodeCore {
    pub(crate) fn config_mut(&mut self) -> &mut NodeConfig {
        &mut self.config
    }

    pub(crate) fn replica_mut(&mut self, group: RaftGroupId) -> &mut crate::node::partition_replica::PartitionReplica {
        self.replicas.live_mut(group).expect("the replica is live")
    }

    pub(crate) fn load_mut(&mut self) -> &mut crate::node::limits::load::NodeLoad {
        &mut self.load
    }

    pub(crate) fn ticks_due(&self, at: BootTime) -> usize {
        self.scheduler.due(at).len()
    }
}
