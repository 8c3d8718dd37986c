//! The records of a consumer group.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::groups::GroupDirective;
use quorate_proto::ids::{GroupEpoch, MemberId, NodeId, PartitionNo, TopicId};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerGroup {
    /// The epoch of its latest change.
    pub epoch: GroupEpoch,
    /// Its members.
    pub members: BTreeMap<MemberId, Member>,
    /// The topics that it has consumed or was reset on. A deleted topic stays until it is purged.
    pub topics: BTreeMap<TopicId, Subscription>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The name that operators see.
    pub name: String,
    /// The caller that opened its first stream.
    pub principal: String,
    /// The topic that it consumes.
    pub topic: TopicId,
    /// Cluster time of its first heartbeat.
    pub joined_at: LogTime,
    /// How long it may take to release a revoked partition.
    pub revoke_timeout: Duration,
    /// Set if the member is a data node, which holds the topic for the Kafka clients that it coordinates (protocol G7).
    pub kafka_coordinator: Option<NodeId>,
}

/// A group's use of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct Subscription {
    /// The owner of each partition. Either all partitions have one, or the topic has no members.
    pub owners: Vec<Option<Ownership>>,
    /// The epoch of the latest change of its members or offsets.
    pub epoch: GroupEpoch,
    /// The latest reset or deletion in each partition.
    pub directives: Vec<GroupDirective>,
    /// The latest reset, unless offsets were deleted since.
    pub last_reset: Option<v1::GroupReset>,
}

/// A member's grant of one partition (protocol G1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The owner.
    pub member: MemberId,
    /// The fencing epoch.
    pub epoch: GroupEpoch,
    /// The group epoch at which the owner was asked to release the partition (protocol G6). It is never withdrawn.
    pub revoked: Option<GroupEpoch>,
}

impl Subscription {
    /// The partitions that have an owner, in order.
    pub fn ownerships(&self) -> impl Iterator<Item = (PartitionNo, Ownership)> + '_ {
        (0..).map(PartitionNo).zip(&self.owners).filter_map(|(partition, owner)| Some((partition, (*owner)?)))
    }

    /// The grant with which the owner claims the partition, still without its proof.
    #[must_use]
    pub fn grant(&self, partition: PartitionNo, ownership: Ownership) -> v1::Grant {
        let reset_epoch = self.directives[partition.get() as usize].reset_epoch.get();
        v1::Grant { partition: partition.get(), epoch: ownership.epoch.get(), reset_epoch, proof: 0 }
    }
}

impl ConsumerGroup {
    /// The grants of each member that has any, including revoked ones, in partition order.
    #[must_use]
    pub fn grants_by_member(&self) -> BTreeMap<MemberId, Vec<(v1::Grant, Ownership)>> {
        let mut grants: BTreeMap<MemberId, Vec<_>> = BTreeMap::new();
        for subscription in self.topics.values() {
            for (partition, ownership) in subscription.ownerships() {
                grants.entry(ownership.member).or_default().push((subscription.grant(partition, ownership), ownership));
            }
        }
        grants
    }

    /// The data node that coordinates the group, if its members are Kafka clients.
    #[must_use]
    pub fn kafka_coordinator(&self) -> Option<NodeId> {
        self.members.values().next()?.kafka_coordinator
    }

    /// Whether the group is empty, stable or rebalancing.
    #[must_use]
    pub fn state(&self) -> v1::GroupState {
        if self.members.is_empty() {
            v1::GroupState::Empty
        } else if self.topics.values().flat_map(Subscription::ownerships).any(|(_, owner)| owner.revoked.is_some()) {
            v1::GroupState::Rebalancing
        } else {
            v1::GroupState::Stable
        }
    }
}
