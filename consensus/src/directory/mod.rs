//! The directory: the observers' replicated state machine. It holds nodes, topics, partitions, permits, leases,
//! releases, deaths and failover records, and changes only through committed commands (protocol P1, L1, S2).
//!
//! IDs are never reused and versions only grow. A death, release or grant is never undone. A lagging observer may
//! therefore refuse a request based on its state, but must not approve one.
//!
//! - `model`: the records. `command`, `topic_command`, `schema`: the log entries. `snapshot`: the encoded state.
//! - `apply`: dispatches commands to `leadership`, `membership`, `topics`, `accept_time` and `rebuild`.
//! - `placement`, `key_capacity`: where a new topic goes, and whether it fits. `operations`: idempotent retries.

mod accept_time;
mod apply;
mod command;
mod key_capacity;
mod leadership;
mod membership;
mod model;
mod operations;
mod placement;
mod rebuild;
mod schema;
mod snapshot;
mod topic_command;
mod topics;

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::control::{Assignment, Assignments, PeerInfo};
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{
    ClusterId, DirectoryVersion, FeatureLevel, GroupId, LogIndex, NodeId, OperationId, ReplicaId, TaskId, Term, TopicId,
};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{AuditRecord, Failover};

pub use apply::{Applied, ApplyOutcome};
pub use command::{CommandKind, Death, DirectoryCommand, Lease, Placement, REPLICATION_FACTOR};
pub(crate) use key_capacity::replicas_per_node;
pub use membership::{Task, MAX_TASKS};
pub use model::{Deletion, Node, Partition, Route, Topic};
use operations::RecentOperations;
pub use operations::MAX_RECENT_OPERATIONS;
pub use placement::place_partitions;
pub use rebuild::PartitionEvidence;
pub use schema::{CommandError, SCHEMA};
pub use snapshot::SnapshotDecodeError;
pub use topic_command::TopicCommand;

/// Failover records kept.
pub const MAX_FAILOVER_RECORDS: usize = 5_000;
/// Audit records kept.
pub const MAX_AUDIT_RECORDS: usize = 10_000;
/// Replicas of deleted topics remembered, for nodes that were away when their data were to go. What is forgotten before its
/// node was told stays there, and is deleted by nobody.
pub const MAX_PURGED_REPLICAS: usize = 10_000;
/// Partitions of one topic.
pub const MAX_PARTITIONS: u32 = 1_024;

/// The machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Directory {
    applied: (LogIndex, Term),
    version: DirectoryVersion,
    /// `version` of the last change of nodes or of where replicas live.
    topology_version: DirectoryVersion,
    cluster: ClusterId,
    /// When it was begun: another one, begun later, is no successor of it (M5). Zero: written before this was kept.
    created_at: LogTime,
    /// When an operator last accepted cluster time after a leap (W5), on that time.
    time_accepted: LogTime,
    clock_jump_accepted: LogTime,
    next_group: GroupId,
    next_replica: ReplicaId,
    nodes: BTreeMap<NodeId, Node>,
    topics: BTreeMap<TopicId, Topic>,
    topic_ids: BTreeMap<String, TopicId>,
    partitions: BTreeMap<GroupId, Partition>,
    failovers: VecDeque<Failover>,
    operations: RecentOperations,
    next_task: TaskId,
    tasks: VecDeque<Task>,
    audit: VecDeque<AuditRecord>,
    /// Replicas of deleted topics whose data may go, with their nodes, oldest first.
    purged: VecDeque<(GroupId, ReplicaId, NodeId)>,
    feature_level: FeatureLevel,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            applied: (LogIndex::ZERO, Term::ZERO),
            version: DirectoryVersion::ZERO,
            topology_version: DirectoryVersion::ZERO,
            cluster: ClusterId::NONE,
            created_at: LogTime::ZERO,
            time_accepted: LogTime::ZERO,
            clock_jump_accepted: LogTime::ZERO,
            next_group: GroupId::DIRECTORY.next(),
            next_replica: ReplicaId(1),
            nodes: BTreeMap::new(),
            topics: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            partitions: BTreeMap::new(),
            failovers: VecDeque::new(),
            operations: RecentOperations::default(),
            next_task: TaskId(1),
            tasks: VecDeque::new(),
            audit: VecDeque::new(),
            purged: VecDeque::new(),
            feature_level: FIRST_LEVEL,
        }
    }
}

impl Directory {
    /// An empty directory that the log after `index` applies to.
    #[must_use]
    pub fn starting_at(index: LogIndex, term: Term) -> Self {
        Self { applied: (index, term), ..Self::default() }
    }

    /// Position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// Grows with every change; readers ignore older pictures.
    #[must_use]
    pub fn version(&self) -> DirectoryVersion {
        self.version
    }

    /// Version of the last change of nodes, or of where replicas live: only then do assignments change.
    #[must_use]
    pub fn topology_version(&self) -> DirectoryVersion {
        self.topology_version
    }

    /// The cluster; `NONE` before its first command.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// All data nodes.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeId, Node> {
        &self.nodes
    }

    /// One data node.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&node)
    }

    /// The name of a node, or its ID if it is not registered.
    #[must_use]
    pub fn node_name(&self, node: NodeId) -> String {
        self.node(node).map_or_else(|| node.to_string(), |known| known.registration.name.clone())
    }

    /// The partitions that have a replica on the node.
    #[must_use]
    pub fn groups_on(&self, node: NodeId) -> Vec<GroupId> {
        self.partitions.values().filter(|p| p.replica_on(node).is_some()).map(|p| p.group).collect()
    }

    /// The node of this name, or of this number. One that is dead may have left its name to another.
    #[must_use]
    pub fn node_by_name(&self, text: &str) -> Option<&Node> {
        let number = text.parse().ok().map(NodeId);
        let mut named =
            self.nodes.values().filter(|node| node.registration.name == text || Some(node.registration.node) == number);
        let first = named.clone().next();
        named.find(|node| node.is_live()).or(first)
    }

    /// All topics but those that are deleted.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| topic.deleted.is_none())
    }

    /// One topic, also a deleted one.
    #[must_use]
    pub fn topic(&self, topic: TopicId) -> Option<&Topic> {
        self.topics.get(&topic)
    }

    /// The topic of a full name (`namespace/name`).
    #[must_use]
    pub fn topic_by_name(&self, name: &str) -> Option<&Topic> {
        self.topic_ids.get(name).and_then(|id| self.topics.get(id))
    }

    /// All partitions, also those of deleted topics: until their data go they are led and repaired like any other.
    #[must_use]
    pub fn partitions(&self) -> &BTreeMap<GroupId, Partition> {
        &self.partitions
    }

    /// One partition.
    #[must_use]
    pub fn partition(&self, group: GroupId) -> Option<&Partition> {
        self.partitions.get(&group)
    }

    /// What clients are told of a partition's leader.
    #[must_use]
    pub fn route_of(&self, group: GroupId) -> Route {
        self.partitions.get(&group).map(|partition| partition.route(&self.nodes)).unwrap_or_default()
    }

    /// The node that leads a partition by the log, with its lease.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<(NodeId, Lease)> {
        self.partitions.get(&group).and_then(|p| p.leader(&self.nodes))
    }

    /// When it was begun.
    #[must_use]
    pub fn created_at(&self) -> LogTime {
        self.created_at
    }

    /// Cluster time at which an operator last accepted it after a leap (W5); zero: never.
    #[must_use]
    pub fn time_accepted(&self) -> LogTime {
        self.time_accepted
    }

    /// The same, of acceptances after a leap forward: a log that ends before it would age by that leap.
    #[must_use]
    pub fn clock_jump_accepted(&self) -> LogTime {
        self.clock_jump_accepted
    }

    /// The finalized feature level: nothing above it is proposed, so that until it is raised the older version can come back.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Recorded failovers, oldest first.
    #[must_use]
    pub fn failovers(&self) -> &VecDeque<Failover> {
        &self.failovers
    }

    /// What operators did that is dangerous, oldest first.
    #[must_use]
    pub fn audit(&self) -> &VecDeque<AuditRecord> {
        &self.audit
    }

    /// An operator's call with this id was applied before.
    #[must_use]
    pub fn has_applied_operation(&self, operation: OperationId) -> bool {
        self.operations.contains(operation)
    }

    /// `topic/partition` for people.
    #[must_use]
    pub fn label(&self, group: GroupId) -> String {
        let named = self.partitions.get(&group).and_then(|p| self.topics.get(&p.topic).map(|t| (t, p)));
        named.map_or_else(|| group.to_string(), |(topic, p)| format!("{}/{}", topic.name, p.number.get()))
    }

    /// What a node is to host, and who its peers are.
    #[must_use]
    pub fn assignments_for(&self, node: NodeId) -> Assignments {
        let peer = |peer: &Node| PeerInfo {
            node: peer.registration.node,
            name: peer.registration.name.clone(),
            peer_address: peer.registration.peer_address.clone(),
            address: peer.registration.address.clone(),
            incarnation: peer.registration.incarnation,
        };
        let hosted = self.partitions.values().filter_map(|p| {
            let replica = p.assigned_to(node, &self.nodes)?;
            // A disk hosts nothing of what was lost with an older one, or given up, and waits for its successor (M1, B2).
            if p.lost.contains(&replica) {
                return None;
            }
            let topic = self.topics.get(&p.topic);
            Some(Assignment {
                group: p.group,
                replica,
                topic: topic.map(|t| t.name.clone()).unwrap_or_default(),
                topic_id: p.topic,
                partition: p.number,
                partition_count: topic.map_or(0, |t| t.groups.len() as u32),
                members: p.all_replicas().collect(),
                config_version: p.config_version,
                change: p.change,
                retention: topic.map(|t| t.retention).unwrap_or_default(),
                deleted: topic.is_some_and(|t| t.deleted.is_some()),
            })
        });
        Assignments {
            version: self.topology_version,
            peers: self.nodes.values().map(peer).collect(),
            replicas: hosted.collect(),
            retired: self.partitions.values().flat_map(|p| p.retired_on(node)).chain(self.purged_on(node)).collect(),
            feature_level: self.feature_level,
        }
    }
}

#[cfg(test)]
mod tests;
