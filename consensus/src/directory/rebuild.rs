//! Rebuilds the directory from a data node's cached copy after the observers lost their disks (protocol M5).
//!
//! A node receives a new copy whenever nodes, topics, members or the access policy change. The copy lacks later
//! permits, leases and releases. Every fencing counter therefore jumps beyond any value that may have been issued, so
//! that nothing from the rebuilt directory can be mistaken for something older.

use bytes::Bytes;
use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{DirectoryVersion, Incarnation, NodeId, PermitEpoch, RaftGroupId, ReplicaId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::model::Lease;
use super::{Applied, Directory};

/// Added to the version. It exceeds the number of leases and permits that can have followed a node's copy.
const VERSION_JUMP: u64 = 1 << 40;
/// Added to each permit epoch. Permits are at least 500 ms apart, so this covers six days of them.
const EPOCH_JUMP: u64 = 1 << 20;
/// Added to the next group, replica and task IDs, to skip those that no node has seen.
const ID_JUMP: u64 = 1 << 10;

/// What the data nodes report about one partition.
#[derive(Clone, Debug, Default)]
pub struct PartitionEvidence {
    /// The newest permit epoch that any replica has seen or won with.
    pub epoch: PermitEpoch,
    /// The leader with the highest term, if there is one.
    pub leader: Option<Lease>,
}

impl Directory {
    /// Whether the directory has no topics, not even deleted ones.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.partitions.is_empty()
    }

    /// Encodes the copy that data nodes cache. It omits the failover records, the members of consumer groups, and
    /// all but the newest audit records.
    #[must_use]
    pub fn encode_for_nodes(&self) -> Bytes {
        let mut copy = self.clone();
        copy.failovers.clear();
        copy.audit.shorten_for_nodes();
        copy.consumer_groups.clear_members();
        copy.encode()
    }

    /// Returns this cached directory with every counter raised above any value that may have been issued. `own` is the
    /// version of the observers' current directory. `evidence` returns what a partition's replicas report, and
    /// `incarnation` a node's current incarnation. `newest` holds the highest group and replica IDs on the nodes.
    #[must_use]
    pub fn with_advanced_counters(
        &self,
        own: DirectoryVersion,
        evidence: impl Fn(RaftGroupId) -> PartitionEvidence,
        incarnation: impl Fn(NodeId) -> Incarnation,
        newest: (RaftGroupId, ReplicaId),
    ) -> Self {
        let mut advanced = self.clone();
        advanced.version = DirectoryVersion(self.version.max(own).get().saturating_add(VERSION_JUMP));
        advanced.topology_version = advanced.version;
        advanced.reissue_access_policy();
        advanced.next_group = RaftGroupId(self.next_group.max(newest.0.next()).get().saturating_add(ID_JUMP));
        advanced.next_replica = ReplicaId(self.next_replica.max(newest.1.next()).get().saturating_add(ID_JUMP));
        advanced.next_task = TaskId(self.next_task.get().saturating_add(ID_JUMP));
        advanced.consumer_groups.advance_epoch();
        for partition in advanced.partitions.values_mut() {
            let PartitionEvidence { epoch, leader } = evidence(partition.group);
            partition.permit_epoch = PermitEpoch(partition.permit_epoch.max(epoch).get().saturating_add(EPOCH_JUMP));
            // The current leader keeps the lease of its term, and older leaders cannot get one (protocol L1).
            if let Some(leader) = leader.filter(|leader| partition.lease.is_none_or(|last| leader.term > last.term)) {
                partition.lease = Some(leader);
            }
            // Any replica may have got a permit since the copy. It stays open until a death or a release (protocol
            // V1c).
            let holders: Vec<(ReplicaId, NodeId)> = partition.all_replicas().collect();
            for (candidate, node) in holders {
                partition.open_permits.retain(|permit| permit.candidate != candidate);
                partition.open_permits.push(Permit {
                    group: partition.group,
                    epoch: partition.permit_epoch,
                    candidate,
                    candidate_incarnation: incarnation(node),
                    config_version: partition.config_version,
                    evidence: Vec::new(),
                    predecessors_ended: false,
                    open_holders: Vec::new(),
                    flushed: Vec::new(),
                    kind: PermitKind::Normal,
                    handoff: None,
                });
            }
        }
        advanced
    }

    pub(super) fn rebuild(&mut self, at: LogTime, state: &Bytes) -> Result<Applied, Refusal> {
        let refuse = |what: String| {
            Refusal::new(Reason::PlanStale, what, "the directory", "call again without a plan, and review it")
        };
        if !self.is_empty() {
            return Err(refuse("the observers already have a directory".to_owned()));
        }
        let rebuilt = Self::decode(state).map_err(|error| refuse(error.to_string()))?;
        if rebuilt.cluster != self.cluster || rebuilt.version <= self.version {
            return Err(refuse(
                "the rebuilt directory belongs to another cluster, or is not newer than the current one".to_owned(),
            ));
        }
        let interim = std::mem::replace(self, Self { applied: self.applied, ..rebuilt });
        self.audit.resume_after_rebuild(at, &interim.audit);
        Ok(Applied::Rebuilt)
    }
}
