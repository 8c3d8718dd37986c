//! Rebuilds the directory from a data node's cached copy after the observers lost their disks (protocol M5).
//!
//! A node receives a new copy whenever nodes, topics or members change. The copy lacks later permits, leases and
//! releases. Every fencing counter therefore jumps beyond any value that may have been issued, so that nothing from the
//! rebuilt directory can be mistaken for something older.

use bytes::Bytes;
use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{DirectoryVersion, GroupId, Incarnation, NodeId, PermitEpoch, ReplicaId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::AuditRecord;

use super::command::Lease;
use super::{Applied, Directory};

/// Versions grow with every lease and permit; so many of them cannot have passed since a node was shown the directory.
const VERSION_JUMP: u64 = 1 << 40;
/// Permits are at least half a second apart: six days of them.
const EPOCH_JUMP: u64 = 1 << 20;
/// Groups, replicas and tasks that no node has heard of.
const ID_JUMP: u64 = 1 << 10;

/// What the nodes report of one partition.
#[derive(Clone, Debug, Default)]
pub struct PartitionEvidence {
    /// The newest permit epoch that any replica has seen or won with.
    pub epoch: PermitEpoch,
    /// The leader of the greatest term, if one leads.
    pub leader: Option<Lease>,
}

impl Directory {
    /// No topic was ever made in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.partitions.is_empty()
    }

    /// For data nodes to keep: without the history of failovers.
    #[must_use]
    pub fn encode_for_nodes(&self) -> Bytes {
        let mut copy = self.clone();
        copy.failovers.clear();
        copy.encode()
    }

    /// This directory, as a node kept it, raised beyond everything that anybody may have seen. `traces`: what the replicas of a
    /// partition report; `incarnations`: of the nodes that run now; `groups`: greatest group and replica id found on them.
    #[must_use]
    pub fn with_advanced_counters(
        &self,
        own: DirectoryVersion,
        evidence: impl Fn(GroupId) -> PartitionEvidence,
        incarnation: impl Fn(NodeId) -> Incarnation,
        newest: (GroupId, ReplicaId),
    ) -> Self {
        let mut advanced = self.clone();
        advanced.version = DirectoryVersion(self.version.max(own).get().saturating_add(VERSION_JUMP));
        advanced.topology_version = advanced.version;
        advanced.next_group = GroupId(self.next_group.max(newest.0.next()).get().saturating_add(ID_JUMP));
        advanced.next_replica = ReplicaId(self.next_replica.max(newest.1.next()).get().saturating_add(ID_JUMP));
        advanced.next_task = TaskId(self.next_task.get().saturating_add(ID_JUMP));
        for partition in advanced.partitions.values_mut() {
            let PartitionEvidence { epoch, leader } = evidence(partition.group);
            partition.permit_epoch = PermitEpoch(partition.permit_epoch.max(epoch).get().saturating_add(EPOCH_JUMP));
            // L1: whoever leads now has the right to the lease of its term; an older one has not.
            if let Some(leader) = leader.filter(|leader| partition.lease.is_none_or(|last| leader.term > last.term)) {
                partition.lease = Some(leader);
            }
            // V1c: any replica may have been permitted since. None is known to be over until it dies, or releases.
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

    pub(super) fn rebuild(
        &mut self,
        at: LogTime,
        state: &Bytes,
        principal: String,
        effect: String,
    ) -> Result<Applied, Refusal> {
        let refuse = |what: String| {
            Refusal::new(Reason::PlanStale, what, "the directory", "call again without a plan, and look at the effect")
        };
        if !self.is_empty() {
            return Err(refuse("the observers have a directory".to_owned()));
        }
        let rebuilt = Self::decode(state).map_err(|error| refuse(error.to_string()))?;
        if rebuilt.cluster != self.cluster || rebuilt.version <= self.version {
            return Err(refuse("it is of another cluster, or not newer than this one".to_owned()));
        }
        *self = Self { applied: self.applied, ..rebuilt };
        self.record_audit(AuditRecord {
            at_us: at.0,
            principal,
            operation: "observer rebuild".to_owned(),
            subject: "the directory".to_owned(),
            arguments: "--from-nodes".to_owned(),
            effect,
            ..AuditRecord::default()
        });
        Ok(Applied::Rebuilt)
    }
}
