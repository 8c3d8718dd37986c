//! Replica assignments and membership changes (protocol M1).

use super::Retention;
use crate::groups::GroupDirective;
use crate::ids::{
    ConfigVersion, DirectoryVersion, FeatureLevel, Incarnation, NodeId, PartitionNo, RaftGroupId, ReplicaId, TaskId,
    TopicId,
};
use crate::slot::Partitioner;
use crate::time::LogTime;

/// The phase of a membership change (M1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangePhase {
    /// The new replica catches up as a learner. The change can still be cancelled.
    #[default]
    Learn,
    /// The new replica is promoted and the old one removed, by joint consensus. The change can no longer be cancelled.
    Promote,
    /// The change was cancelled, and the learner is being removed.
    Cancel,
}

/// The replacement of one replica by another (M1). A partition has at most one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MembershipChange {
    /// The task that tracks the change.
    pub task: TaskId,
    /// The new replica.
    pub add: ReplicaId,
    /// The node that hosts the new replica.
    pub node: NodeId,
    /// The replica to remove.
    pub remove: ReplicaId,
    /// The current phase.
    pub phase: ChangePhase,
}

/// A leader's report on a membership change: the membership that it has applied, and the learner's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeReport {
    /// The task that tracks the change.
    pub task: TaskId,
    /// The phase that the leader knows of.
    pub phase: ChangePhase,
    /// Voters.
    pub voters: Vec<ReplicaId>,
    /// The voters of the outgoing configuration. Empty except during joint consensus.
    pub outgoing: Vec<ReplicaId>,
    /// Learners.
    pub learners: Vec<ReplicaId>,
    /// The learner has reached the commit index, apart from entries in flight.
    pub caught_up: bool,
}

/// A replica that the directory assigns to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The replica that this node hosts.
    pub replica: ReplicaId,
    /// `namespace/name`.
    pub topic: String,
    /// The topic's identity.
    pub topic_id: TopicId,
    /// The partition's number within the topic.
    pub partition: PartitionNo,
    /// How many partitions the topic has.
    pub partition_count: u32,
    /// How the topic maps keys to partitions.
    pub partitioner: Partitioner,
    /// The topic's origin ID, if the partition starts from a manifest in the bucket. It serves no clients before it has
    /// loaded that (protocol T5).
    pub recovered_from: Option<TopicId>,
    /// Records that were acknowledged before this cluster time may have been lost (protocol I9). Zero if none.
    pub lost_through: LogTime,
    /// All replicas with their nodes.
    pub members: Vec<(ReplicaId, NodeId)>,
    /// Version of `members`.
    pub config_version: ConfigVersion,
    /// The membership change in progress. Its new replica is included in `members`.
    pub change: Option<MembershipChange>,
    /// How long the topic's records are kept.
    pub retention: Retention,
    /// The topic is deleted but restorable: the replica keeps running and serves no clients.
    pub deleted: bool,
    /// The consumer groups of the topic, including recently deleted ones, ordered by name (protocol G3).
    pub consumer_groups: Vec<GroupDirective>,
}

/// A node's addresses and its latest registered incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The `host:port` for peers.
    pub peer_address: String,
    /// The `host:port` for clients.
    pub address: String,
    /// Registered incarnation.
    pub incarnation: Incarnation,
}

/// The replicas that a node must host, and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignments {
    /// The directory version. Assignments with an older version are ignored.
    pub version: DirectoryVersion,
    /// All data nodes.
    pub peers: Vec<PeerInfo>,
    /// Replicas of the receiving node.
    pub replicas: Vec<Assignment>,
    /// Replicas on the receiving node that have been replaced. Their data can be deleted (M1).
    pub retired: Vec<(RaftGroupId, ReplicaId)>,
    /// The cluster's finalized feature level; zero means the first. Nothing that needs a higher level may be written to
    /// a log.
    pub feature_level: FeatureLevel,
}
