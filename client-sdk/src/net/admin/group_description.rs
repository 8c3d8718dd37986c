//! What the observers and the partitions know about a consumer group.

use std::time::Duration;

use quorate_proto::enums::GroupState;
use quorate_proto::ids::{GroupEpoch, MemberId, NodeId, Offset, PartitionNo, TopicId};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use crate::core::group::dead_letter::DeliveryFailure;
use crate::net::wire::{fields, from_wire, FromWire};

/// A consumer group in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSummary {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: GroupState,
    /// The number of its members.
    pub members: u32,
    /// The topics that it has consumed or was reset on, as `namespace/name`. Deleted topics are left out.
    pub topics: Vec<String>,
}

fields!(v1::GroupSummary => GroupSummary { name, state, members, topics });

/// A consumer group's members and topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: GroupState,
    /// Increases with every change of the group.
    pub epoch: GroupEpoch,
    /// Its members.
    pub members: Vec<MemberDescription>,
    /// The topics that it has consumed or was reset on. Deleted topics are left out.
    pub topics: Vec<GroupTopic>,
    /// If the members are Kafka clients, the data node that coordinates them.
    pub kafka_coordinator: Option<NodeId>,
}

fields!(v1::GroupDescription => GroupDescription { name, state, epoch, members, topics, kafka_coordinator });

/// A member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDescription {
    /// Its random ID.
    pub id: MemberId,
    /// The name that it gave itself.
    pub name: String,
    /// Who it is authenticated as.
    pub principal: String,
    /// The topic that it consumes, as `namespace/name`.
    pub topic: String,
    /// When it joined.
    pub joined_at: LogTime,
    /// The time since its last heartbeat, or since the observer leader took over.
    pub silent_for: Duration,
    /// The partitions that it owns.
    pub partitions: Vec<PartitionNo>,
    /// The partitions that it has been asked to release.
    pub revoking: Vec<PartitionNo>,
    /// Deliveries that exceed its [`max_processing`](crate::GroupConsumerBuilder::max_processing).
    pub slow: Vec<SlowDelivery>,
}

fields!(v1::MemberDescription => MemberDescription {
    id: member_id, name, principal, topic, joined_at: joined_at_us, silent_for: silent_ms, partitions, revoking, slow,
});

/// A record that a member has been processing for too long.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlowDelivery {
    /// Its partition.
    pub partition: PartitionNo,
    /// Its offset.
    pub offset: Offset,
    /// How long the application has had it.
    pub elapsed: Duration,
}

fields!(v1::SlowDelivery => SlowDelivery { partition, offset, elapsed: elapsed_ms });

/// A topic of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupTopic {
    /// The topic, as `namespace/name`.
    pub topic: String,
    /// Its ID.
    pub topic_id: TopicId,
    /// The latest reset of the group in this topic.
    pub last_reset: Option<GroupReset>,
}

fields!(v1::GroupTopic => GroupTopic { topic, topic_id, last_reset });

/// An executed reset of a group's offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupReset {
    /// The description of the new position.
    pub target: String,
    /// It reversed the reset to `target`.
    pub undo: bool,
    /// Who executed it.
    pub principal: String,
    /// When it was executed.
    pub at: LogTime,
}

fields!(v1::GroupReset => GroupReset { target, undo, principal, at: at_us });

/// An unacknowledged record that has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retry {
    /// Its offset.
    pub offset: Offset,
    /// It is not delivered again before this log time.
    pub not_before: LogTime,
    /// The latest 8 failures, oldest first.
    pub failures: Vec<DeliveryFailure>,
    /// It is moving to the dead-letter topic, and is not delivered again.
    pub is_dead_lettering: bool,
}

impl FromWire<v1::Retry> for Retry {
    fn from_wire(wire: v1::Retry) -> Self {
        Self {
            offset: from_wire(wire.offset),
            not_before: from_wire(wire.not_before_us),
            failures: wire.failures.into_iter().map(DeliveryFailure::new).collect(),
            is_dead_lettering: wire.dead_letter_id != 0,
        }
    }
}
