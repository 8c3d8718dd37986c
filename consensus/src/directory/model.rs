//! The records of the directory, and the queries on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::control::{Hello, LeadershipEnd, MembershipChange, Permit, Retention};
use quorate_proto::ids::{
    ConfigVersion, Incarnation, NodeId, PartitionNo, PermitEpoch, RaftGroupId, ReplicaId, Term, TopicId,
};
use quorate_proto::slot::Partitioner;
use quorate_proto::time::LogTime;

/// A partition's route, as it is sent to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The leader's node, according to the directory.
    pub leader: Option<NodeId>,
    /// The term of the newest leader. It stays when that leader is gone, so that only a newer one can replace it.
    pub epoch: Term,
    /// Whether the newest leader was elected in a handoff (protocol H1). If so, the previous leader still answers the
    /// requests that it received.
    pub handed_over: bool,
}

/// A data node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The node's latest registration, without the cluster ID.
    pub registration: Hello,
    /// This incarnation and all older ones are dead (S2).
    pub dead_incarnation: Incarnation,
    /// Whether the node is being drained: its leaders are handed off, and it gets no new ones (protocol H2).
    pub draining: bool,
}

impl Node {
    /// Whether the registered process is not known to be dead.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.registration.incarnation > self.dead_incarnation
    }

    /// The registered incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.registration.incarnation
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic's ID. A re-created topic with the same name has a different one.
    pub id: TopicId,
    /// `namespace/name`.
    pub name: String,
    /// The group ID of each partition, indexed by partition number.
    pub groups: Vec<RaftGroupId>,
    /// Cluster time of its creation.
    pub created: LogTime,
    /// The settings that its partitions enforce.
    pub retention: Retention,
    /// Settings that keep less than `retention`, and replace it after their grace period (protocol W7).
    pub pending: Option<PendingSettings>,
    /// How it maps keys to partitions.
    pub partitioner: Partitioner,
    /// Its origin ID, if its partitions start from manifests in the bucket (protocol T5).
    pub recovered_from: Option<TopicId>,
    /// Set while it is deleted and can be restored.
    pub deleted: Option<GracePeriod>,
}

impl Topic {
    /// The settings that were last requested. They may not be enforced yet.
    #[must_use]
    pub fn requested_settings(&self) -> Retention {
        self.pending.map_or(self.retention, |pending| pending.settings)
    }

    /// The grace period that is counting down. That of pending settings stops while the topic is deleted.
    #[must_use]
    pub fn grace_period(&self) -> Option<GracePeriod> {
        self.deleted.or(self.pending.map(|pending| pending.grace_period))
    }
}

/// A change of a topic's settings that can still be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingSettings {
    /// All settings after the change.
    pub settings: Retention,
    /// The time until they are enforced.
    pub grace_period: GracePeriod,
}

/// The time in which a deletion, or a change that deletes data, can be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GracePeriod {
    /// Cluster time of its start.
    pub at: LogTime,
    /// The time left. The observer leader counts it down on its monotonic clock, so a wrong wall clock cannot delete
    /// data (protocol W5).
    pub remaining: Duration,
}

/// A partition.
#[derive(Clone, Debug, PartialEq)]
pub struct Partition {
    /// The ID of the partition's Raft group.
    pub group: RaftGroupId,
    /// The partition's topic.
    pub topic: TopicId,
    /// The partition number within the topic.
    pub number: PartitionNo,
    /// The members and their nodes. The first is the preferred initial leader.
    pub replicas: Vec<(ReplicaId, NodeId)>,
    /// Version of `replicas`.
    pub config_version: ConfigVersion,
    /// The newest permit epoch, or zero before the first permit.
    pub permit_epoch: PermitEpoch,
    /// Newest permit of each holder that is neither released nor dead (V1c).
    pub open_permits: Vec<Permit>,
    /// Newest permit.
    pub newest_permit: Option<Permit>,
    /// Newest lease ever granted.
    pub lease: Option<Lease>,
    /// The newest released term of each replica (protocol H1).
    pub released: BTreeMap<ReplicaId, Term>,
    /// The node to which an operator pinned the leader.
    pub pinned_node: Option<NodeId>,
    /// The membership change in progress (protocol M1).
    pub change: Option<MembershipChange>,
    /// Replicas whose disk was replaced by an empty one, or that break-glass abandoned.
    pub lost: BTreeSet<ReplicaId>,
    /// The only member after break-glass abandoned the others, until the first replacement is promoted (protocol B2).
    pub sole_survivor: Option<ReplicaId>,
    /// Replicas that were removed, with their nodes, oldest first.
    pub retired: Vec<(ReplicaId, NodeId)>,
    /// The time of the latest break-glass, or of the creation if the topic continues another one (protocol I9).
    pub lost_through: LogTime,
}

impl Partition {
    /// The node of a member, or of the new replica of a change in progress.
    #[must_use]
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.all_replicas().find(|(r, _)| *r == replica).map(|(_, node)| node)
    }

    /// The replica on a node. During a replacement on the same node, this is the new replica.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.all_replicas().filter(|(_, n)| *n == node).last().map(|(replica, _)| replica)
    }

    /// The replica that a node must host now. A leader stays until its handoff, even if it is being replaced on the
    /// same node (protocol M4).
    #[must_use]
    pub fn assigned_to(&self, node: NodeId, nodes: &BTreeMap<NodeId, Node>) -> Option<ReplicaId> {
        let here = self.replica_on(node)?;
        let leads = self.leader(nodes).map(|(_, lease)| lease.replica);
        match self.change {
            Some(change) if change.add == here && leads == Some(change.remove) => {
                let old = self.replicas.iter().find(|(replica, on)| *replica == change.remove && *on == node);
                Some(old.map_or(here, |(replica, _)| *replica))
            }
            _ => Some(here),
        }
    }

    /// The removed replicas whose data the node may delete.
    pub fn retired_on(&self, node: NodeId) -> impl Iterator<Item = (RaftGroupId, ReplicaId)> + '_ {
        self.retired.iter().filter(move |(_, on)| *on == node).map(|(replica, _)| (self.group, *replica))
    }

    /// The number of replicas that form a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        if self.sole_survivor.is_some() {
            1
        } else {
            self.replicas.len() / 2 + 1
        }
    }

    /// Whether the replica has released `term` or a later one (protocol H1).
    #[must_use]
    pub fn is_released(&self, replica: ReplicaId, term: Term) -> bool {
        self.released.get(&replica).is_some_and(|newest| term <= *newest)
    }

    /// The basis of a permit: the releases and deaths that ended earlier leaderships (protocol P1).
    #[must_use]
    pub fn permit_basis(&self, nodes: &BTreeMap<NodeId, Node>) -> Vec<LeadershipEnd> {
        let mut facts = Vec::new();
        for (replica, node) in self.all_replicas() {
            if let Some(term) = self.released.get(&replica) {
                facts.push(LeadershipEnd::Released { replica, term: *term });
            }
            if let Some(dead) = nodes.get(&node).and_then(|n| n.dead_incarnation.non_zero()) {
                facts.push(LeadershipEnd::Dead { replica, incarnation: dead });
            }
        }
        facts
    }

    /// Whether the holder of `permit` can never again lead under it. The release of a term covers the epoch with which
    /// that term was won, and all older epochs. Only a death covers an unused permit.
    fn is_permit_closed(&self, permit: &Permit, nodes: &BTreeMap<NodeId, Node>) -> bool {
        let dead = self
            .node_of(permit.candidate)
            .and_then(|n| nodes.get(&n))
            .map_or(Incarnation::ZERO, |n| n.dead_incarnation);
        let released = self.lease.is_some_and(|lease| {
            lease.replica == permit.candidate
                && lease.epoch >= permit.epoch
                && self.is_released(lease.replica, lease.term)
        });
        permit.candidate_incarnation <= dead || released
    }

    /// Removes the permits whose holder is released or dead.
    pub(super) fn prune_open_permits(&mut self, nodes: &BTreeMap<NodeId, Node>) {
        let mut open_permits = std::mem::take(&mut self.open_permits);
        open_permits.retain(|permit| !self.is_permit_closed(permit, nodes));
        self.open_permits = open_permits;
    }

    /// Records `permit` as open. One permit per process suffices, because closing a newer one closes the older ones
    /// too.
    pub(super) fn record_permit(&mut self, permit: Permit) {
        self.open_permits.retain(|earlier| earlier.holder() != permit.holder());
        self.open_permits.push(permit.clone());
        self.permit_epoch = permit.epoch;
        self.newest_permit = Some(permit);
    }

    fn handed_over(&self) -> bool {
        let won =
            |lease: &Lease| self.newest_permit.as_ref().is_some_and(|p| p.epoch == lease.epoch && p.handoff.is_some());
        self.lease.as_ref().is_some_and(won)
    }

    /// The partition's route, as it is sent to clients.
    #[must_use]
    pub fn route(&self, nodes: &BTreeMap<NodeId, Node>) -> Route {
        let leader = self.leader(nodes).map(|(node, _)| node);
        let epoch = self.lease.map_or(Term::ZERO, |lease| lease.term);
        Route { leader, epoch, handed_over: self.handed_over() }
    }

    /// The leader according to the directory: the holder of the newest lease, unless it is released or dead.
    #[must_use]
    pub fn leader(&self, nodes: &BTreeMap<NodeId, Node>) -> Option<(NodeId, Lease)> {
        let lease = self.lease?;
        let node = self.node_of(lease.replica)?;
        let dead = nodes.get(&node).is_some_and(|n| lease.incarnation <= n.dead_incarnation);
        (!dead && !self.is_released(lease.replica, lease.term)).then_some((node, lease))
    }
}

/// The number of replicas of a partition.
pub const REPLICATION_FACTOR: usize = 3;

/// The nodes of one partition's replicas. The first is the preferred initial leader.
pub type Placement = [NodeId; REPLICATION_FACTOR];

/// A leader's right to serve (protocol L1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The leader.
    pub replica: ReplicaId,
    /// The leader's term. Routes call it the leader epoch.
    pub term: Term,
    /// The epoch of the permit with which the leader was elected.
    pub epoch: PermitEpoch,
    /// The incarnation of the leader's node.
    pub incarnation: Incarnation,
}
