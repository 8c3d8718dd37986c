//! The records of the directory, and the queries on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::control::{Hello, LeadershipEnd, MembershipChange, Permit, Retention};
use quorate_proto::ids::{
    ConfigVersion, GroupId, Incarnation, NodeId, PartitionNo, PermitEpoch, ReplicaId, Term, TopicId,
};
use quorate_proto::time::LogTime;

use super::command::Lease;

/// What clients are told of a partition's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// Who leads by the log.
    pub leader: Option<NodeId>,
    /// Term of the newest leader. One that is gone keeps it: only a newer one may take its place.
    pub epoch: Term,
    /// The newest leader was elected in a planned handoff (H1): the one before answers what was sent to it.
    pub handed_over: bool,
}

/// A data node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// What it said when it last registered; `cluster` is left out.
    pub registration: Hello,
    /// This incarnation and all older ones are dead (S2).
    pub dead_incarnation: Incarnation,
    /// An operator drains it: its leaders are handed over, and it gets none (H2).
    pub draining: bool,
}

impl Node {
    /// Its registered process is not known to be dead.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.registration.incarnation > self.dead_incarnation
    }

    /// Its registered incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.registration.incarnation
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Identity; a re-created namesake has another one.
    pub id: TopicId,
    /// `namespace/name`.
    pub name: String,
    /// By partition number.
    pub groups: Vec<GroupId>,
    /// Cluster time of its creation.
    pub created: LogTime,
    /// How long its records are kept.
    pub retention: Retention,
    /// Set while it is deleted and can be restored.
    pub deleted: Option<Deletion>,
}

/// A topic that nobody sees any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// Cluster time of its deletion.
    pub at: LogTime,
    /// For so long its data still stay. Counted while an observer leads, on its own monotonic clock: no wall clock deletes
    /// anything (W5).
    pub remaining: Duration,
}

/// A partition.
#[derive(Clone, Debug, PartialEq)]
pub struct Partition {
    /// Its incarnation.
    pub group: GroupId,
    /// Topic that it is part of.
    pub topic: TopicId,
    /// Which part.
    pub number: PartitionNo,
    /// Replicas with their nodes; the first is the preferred first leader.
    pub replicas: Vec<(ReplicaId, NodeId)>,
    /// Version of `replicas`.
    pub config_version: ConfigVersion,
    /// Newest permit epoch; zero = never permitted.
    pub permit_epoch: PermitEpoch,
    /// Newest permit of each holder that is neither released nor dead (V1c).
    pub open_permits: Vec<Permit>,
    /// Newest permit.
    pub newest_permit: Option<Permit>,
    /// Newest lease ever granted.
    pub lease: Option<Lease>,
    /// Newest released term by replica (H1).
    pub released: BTreeMap<ReplicaId, Term>,
    /// Node that an operator placed the leader on.
    pub pinned_node: Option<NodeId>,
    /// The change of members that is under way (M1).
    pub change: Option<MembershipChange>,
    /// Replicas whose disk was replaced by an empty one, or that an operator gave up.
    pub lost: BTreeSet<ReplicaId>,
    /// An operator gave all other members up: this one is the whole membership, until the first of them is replaced (B2).
    pub sole_survivor: Option<ReplicaId>,
    /// Replicas that were removed, with their nodes, oldest first.
    pub retired: Vec<(ReplicaId, NodeId)>,
}

impl Partition {
    /// Node of a replica, also of one that is to become a member.
    #[must_use]
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.all_replicas().find(|(r, _)| *r == replica).map(|(_, node)| node)
    }

    /// Replica that a node hosts: the one that is to become a member, before one that it replaces in the same place.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.all_replicas().filter(|(_, n)| *n == node).last().map(|(replica, _)| replica)
    }

    /// Replica that a node is to host now. One that leads hands over before another takes its place on its node (M4).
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

    /// Replicas of the node whose data may go.
    pub fn retired_on(&self, node: NodeId) -> impl Iterator<Item = (GroupId, ReplicaId)> + '_ {
        self.retired.iter().filter(move |(_, on)| *on == node).map(|(replica, _)| (self.group, *replica))
    }

    /// Replicas that make a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        if self.sole_survivor.is_some() {
            1
        } else {
            self.replicas.len() / 2 + 1
        }
    }

    /// (replica, term) was given up for good (H1).
    #[must_use]
    pub fn is_released(&self, replica: ReplicaId, term: Term) -> bool {
        self.released.get(&replica).is_some_and(|newest| term <= *newest)
    }

    /// The basis of a permit: what ended earlier leaders, by the log (P1).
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

    /// The holder of `permit` is released or dead: it leads no more and never will under it. A release of term T
    /// covers the epoch that T was won with and all older ones; an unspent permit is covered by death only.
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

    /// Forgets permits whose holder is released or dead.
    pub(super) fn prune_open_permits(&mut self, nodes: &BTreeMap<NodeId, Node>) {
        let mut open_permits = std::mem::take(&mut self.open_permits);
        open_permits.retain(|permit| !self.is_permit_closed(permit, nodes));
        self.open_permits = open_permits;
    }

    /// Remembers `permit` as not yet over. One per process is enough: whatever covers a newer one of it covers the older.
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

    /// What clients are told of its leader.
    #[must_use]
    pub fn route(&self, nodes: &BTreeMap<NodeId, Node>) -> Route {
        let leader = self.leader(nodes).map(|(node, _)| node);
        let epoch = self.lease.map_or(Term::ZERO, |lease| lease.term);
        Route { leader, epoch, handed_over: self.handed_over() }
    }

    /// The leader that serves by the log: holder of the newest lease, if it is neither released nor dead.
    #[must_use]
    pub fn leader(&self, nodes: &BTreeMap<NodeId, Node>) -> Option<(NodeId, Lease)> {
        let lease = self.lease?;
        let node = self.node_of(lease.replica)?;
        let dead = nodes.get(&node).is_some_and(|n| lease.incarnation <= n.dead_incarnation);
        (!dead && !self.is_released(lease.replica, lease.term)).then_some((node, lease))
    }
}
