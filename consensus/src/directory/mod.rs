//! The directory: the observers' replicated state machine. It holds nodes, topics, partitions, permits, leases,
//! releases, deaths, failover records and consumer groups, and changes only through committed commands (protocol P1,
//! L1, S2).
//!
//! IDs are never reused and versions only grow. A death, release or grant is never undone. A lagging observer may
//! therefore refuse a request based on its state, but must not approve one.
//!
//! - `model`: the records. `command`, `topic_command`, `schema`: the log entries. `snapshot`: the encoded state.
//! - `apply`: dispatches commands to `leadership`, `membership`, `topics`, `access`, `accept_time` and `rebuild`.
//! - `groups`: consumer groups, with their own records and commands. `audit`: the audit log.
//! - `scaling`: the tasks that rebalance the cluster or remove nodes, and the removed nodes.
//! - `placement`, `key_capacity`: where a new topic goes, and whether it fits. `operations`: idempotent retries.

mod accept_time;
mod access;
mod apply;
mod audit;
mod command;
pub mod groups;
mod key_capacity;
mod leadership;
mod membership;
mod model;
mod operations;
mod outcome;
mod placement;
mod rebuild;
mod scaling;
mod schema;
mod snapshot;
mod topic_command;
mod topics;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_proto::access::AccessPolicy;
use quorate_proto::control::{Assignment, Assignments, PeerInfo};
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{
    ClusterId, DirectoryVersion, FeatureLevel, LogIndex, NodeId, OperationId, RaftGroupId, ReplicaId, TaskId, Term,
    TopicId,
};
use quorate_proto::refusal::Refusal;
use quorate_proto::settings::ClusterSettings;
use quorate_proto::time::LogTime;
use quorate_proto::v1::Failover;

pub use audit::{bounded, AuditLog, Chain};
pub use command::{CommandKind, Death, DirectoryCommand};
pub use groups::{
    ConsumerGroup, ConsumerGroups, GroupChange, GroupCommand, Member, MemberUpdate, Ownership, Subscription,
};
pub use key_capacity::replicas_per_node;
pub use membership::{Task, MAX_TASKS};
pub use model::{GracePeriod, Lease, Node, Partition, PendingSettings, Placement, Route, Topic, REPLICATION_FACTOR};
use operations::RecentOperations;
pub use operations::{operation_id, MAX_RECENT_OPERATIONS};
pub use outcome::{Applied, ApplyOutcome};
pub use placement::place_partitions;
pub use rebuild::PartitionEvidence;
pub use scaling::{RemovedNode, Scaling, ScalingCommand, ScalingTask};
pub use schema::{CommandError, SCHEMA};
pub use snapshot::SnapshotDecodeError;
pub use topic_command::TopicCommand;
pub use topics::describe_change;

/// The number of failover records retained.
pub const MAX_FAILOVER_RECORDS: usize = 5_000;
/// The number of purged replicas retained, for nodes that were offline during the purge. If an entry is evicted before
/// its node has seen it, that replica's data stays on the node.
pub const MAX_PURGED_REPLICAS: usize = 10_000;
/// The maximum number of partitions of a topic.
pub const MAX_PARTITIONS: u32 = 1_024;

/// The cluster's metadata, as a deterministic state machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Directory {
    applied: (LogIndex, Term),
    version: DirectoryVersion,
    /// The `version` of the last change that affects assignments.
    topology_version: DirectoryVersion,
    cluster: ClusterId,
    /// Cluster time of the bootstrap. A directory with another creation time is unrelated to this one (protocol M5).
    created_at: LogTime,
    /// Cluster time at which an operator last accepted a clock jump (protocol W5).
    time_accepted: LogTime,
    clock_jump_accepted: LogTime,
    next_group: RaftGroupId,
    next_replica: ReplicaId,
    nodes: BTreeMap<NodeId, Node>,
    topics: BTreeMap<TopicId, Topic>,
    topic_ids: BTreeMap<String, TopicId>,
    partitions: BTreeMap<RaftGroupId, Partition>,
    failovers: VecDeque<Failover>,
    operations: RecentOperations,
    access: Arc<AccessPolicy>,
    next_task: TaskId,
    tasks: VecDeque<Task>,
    audit: AuditLog,
    /// The replicas of purged topics, with their nodes, oldest first.
    purged: VecDeque<(RaftGroupId, ReplicaId, NodeId)>,
    /// The purged topics, oldest first.
    purged_topics: VecDeque<TopicId>,
    /// Their names, each once. A new topic with one of them is a re-created one (protocol I9).
    purged_names: VecDeque<String>,
    feature_level: FeatureLevel,
    consumer_groups: ConsumerGroups,
    scaling: Scaling,
    settings: ClusterSettings,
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
            next_group: RaftGroupId::DIRECTORY.next(),
            next_replica: ReplicaId(1),
            nodes: BTreeMap::new(),
            topics: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            partitions: BTreeMap::new(),
            failovers: VecDeque::new(),
            operations: RecentOperations::default(),
            access: Arc::default(),
            next_task: TaskId(1),
            tasks: VecDeque::new(),
            audit: AuditLog::default(),
            purged: VecDeque::new(),
            purged_topics: VecDeque::new(),
            purged_names: VecDeque::new(),
            feature_level: FIRST_LEVEL,
            consumer_groups: ConsumerGroups::default(),
            scaling: Scaling::default(),
            settings: ClusterSettings::default(),
        }
    }
}

impl Directory {
    /// An empty directory whose next entry follows `index`.
    #[must_use]
    pub fn starting_at(index: LogIndex, term: Term) -> Self {
        Self { applied: (index, term), ..Self::default() }
    }

    /// Position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// A counter that increases with every visible change. Readers ignore older versions.
    #[must_use]
    pub fn version(&self) -> DirectoryVersion {
        self.version
    }

    /// The version of the last change that affects assignments, such as a change of nodes, topics or members.
    #[must_use]
    pub fn topology_version(&self) -> DirectoryVersion {
        self.topology_version
    }

    /// The cluster ID, or `NONE` before the bootstrap.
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

    /// The name of a node, even a removed one, or its ID if it never registered.
    #[must_use]
    pub fn node_name(&self, node: NodeId) -> String {
        let registered = self.node(node).map(|known| &known.registration.name);
        let name = registered.or_else(|| self.scaling.last_removal(node).map(|removed| &removed.name));
        name.map_or_else(|| node.to_string(), String::clone)
    }

    /// The partitions that have a replica on the node.
    #[must_use]
    pub fn groups_on(&self, node: NodeId) -> Vec<RaftGroupId> {
        self.partitions.values().filter(|p| p.replica_on(node).is_some()).map(|p| p.group).collect()
    }

    /// Finds a node by name or by ID. A live node is preferred, because a dead node's name can be reused.
    #[must_use]
    pub fn node_by_name(&self, text: &str) -> Option<&Node> {
        let number = text.parse().ok().map(NodeId);
        let mut named =
            self.nodes.values().filter(|node| node.registration.name == text || Some(node.registration.node) == number);
        let first = named.clone().next();
        named.find(|node| node.is_live()).or(first)
    }

    /// All topics that are not deleted.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| topic.deleted.is_none())
    }

    /// Finds a topic by ID, even if it is deleted.
    #[must_use]
    pub fn topic(&self, topic: TopicId) -> Option<&Topic> {
        self.topics.get(&topic)
    }

    /// Finds a topic that is not deleted by its full name (`namespace/name`).
    #[must_use]
    pub fn topic_by_name(&self, name: &str) -> Option<&Topic> {
        self.topic_ids.get(name).and_then(|id| self.topics.get(id))
    }

    /// All partitions. Those of deleted topics are included: until the purge they have leaders and are repaired.
    #[must_use]
    pub fn partitions(&self) -> &BTreeMap<RaftGroupId, Partition> {
        &self.partitions
    }

    /// One partition.
    #[must_use]
    pub fn partition(&self, group: RaftGroupId) -> Option<&Partition> {
        self.partitions.get(&group)
    }

    /// The partition's route, as it is sent to clients.
    #[must_use]
    pub fn route_of(&self, group: RaftGroupId) -> Route {
        self.partitions.get(&group).map(|partition| partition.route(&self.nodes)).unwrap_or_default()
    }

    /// The partition's leader according to the directory: its node and its lease.
    #[must_use]
    pub fn leader_of(&self, group: RaftGroupId) -> Option<(NodeId, Lease)> {
        self.partitions.get(&group).and_then(|p| p.leader(&self.nodes))
    }

    /// Cluster time of the directory's bootstrap.
    #[must_use]
    pub fn created_at(&self) -> LogTime {
        self.created_at
    }

    /// Cluster time at which an operator last accepted a clock jump (protocol W5), or zero if that never happened.
    #[must_use]
    pub fn time_accepted(&self) -> LogTime {
        self.time_accepted
    }

    /// Like [`Self::time_accepted`], for forward jumps only. A log that ends before this time must not age by the jump.
    #[must_use]
    pub fn clock_jump_accepted(&self) -> LogTime {
        self.clock_jump_accepted
    }

    /// The finalized feature level. No feature above it is used, so an upgrade can be rolled back until it is raised.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// The cluster settings.
    #[must_use]
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// Recorded failovers, oldest first.
    #[must_use]
    pub fn failovers(&self) -> &VecDeque<Failover> {
        &self.failovers
    }

    /// The audit log.
    #[must_use]
    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// Whether an administrative operation with this ID was recently applied.
    #[must_use]
    pub fn has_applied_operation(&self, operation: OperationId) -> bool {
        self.operations.contains(operation)
    }

    /// Checks that the operation's ID was not recently used for another request.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    pub fn check_operation(&self, operation: OperationId) -> Result<(), Refusal> {
        self.operations.check(operation)
    }

    /// The partition's display name, `topic/partition`.
    #[must_use]
    pub fn label(&self, group: RaftGroupId) -> String {
        let named = self.partitions.get(&group).and_then(|p| self.topics.get(&p.topic).map(|t| (t, p)));
        named.map_or_else(|| group.to_string(), |(topic, p)| format!("{}/{}", topic.name, p.number.get()))
    }

    /// The replicas that a node must host or delete, and the addresses of its peers.
    #[must_use]
    pub fn assignments_for(&self, node: NodeId) -> Assignments {
        let peer = |peer: &Node| PeerInfo {
            node: peer.registration.node,
            name: peer.registration.name.clone(),
            peer_address: peer.registration.peer_address.clone(),
            address: peer.registration.address.clone(),
            incarnation: peer.registration.incarnation,
        };
        let directives = self.consumer_groups.directives();
        let hosted = self.partitions.values().filter_map(|p| {
            let replica = p.assigned_to(node, &self.nodes)?;
            // A lost or abandoned replica is never hosted again. The node waits for its replacement (protocol M1, B2).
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
                partitioner: topic.map(|t| t.partitioner).unwrap_or_default(),
                recovered_from: topic.and_then(|t| t.recovered_from),
                lost_through: p.lost_through,
                members: p.all_replicas().collect(),
                config_version: p.config_version,
                change: p.change,
                retention: topic.map(|t| t.retention).unwrap_or_default(),
                deleted: topic.is_some_and(|t| t.deleted.is_some()),
                consumer_groups: directives.of(p.topic, p.number),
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
