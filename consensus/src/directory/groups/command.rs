//! The commands that change a consumer group.

use quorate_proto::groups::{GrantKey, GroupName};
use quorate_proto::ids::{GroupEpoch, MemberId, PartitionNo, TopicId};
use quorate_proto::v1;

use super::{Member, Ownership};

/// A command for one consumer group.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupCommand {
    /// The group.
    pub group: GroupName,
    /// The change.
    pub change: GroupChange,
}

/// A change of a consumer group.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupChange {
    /// Changes the members, and rebalances the group (protocol G5, G6).
    Members(MemberUpdate),
    /// Sets the group's offsets in some or all partitions of a topic (protocol G3).
    Reset {
        /// The topic.
        topic: TopicId,
        /// The subscription's epoch when the reset was planned. The command is refused if it has changed.
        planned_at: GroupEpoch,
        /// The offsets, and the caller.
        reset: v1::GroupReset,
    },
    /// Notes offsets that a Kafka client has already moved as the latest reset, so that it can be undone (protocol G7).
    Moved {
        /// The topic.
        topic: TopicId,
        /// The epoch of the coordinator's grants. A later reset remains the latest.
        granted_at: GroupEpoch,
        /// The offsets, and the client.
        reset: v1::GroupReset,
    },
    /// Deletes the group and its offsets (protocol G3).
    Delete,
    /// Deletes the group's offsets in one topic (protocol G3).
    DeleteOffsets {
        /// The topic.
        topic: TopicId,
        /// The partitions, in ascending order. If these are none or all, the group leaves the topic.
        partitions: Vec<PartitionNo>,
    },
}

/// A batch of changes to a group's members. Items that no longer apply are skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberUpdate {
    /// New members. The first one creates the group.
    pub join: Vec<(MemberId, Member)>,
    /// Members that have left or timed out.
    pub remove: Vec<MemberId>,
    /// Grants that were released or lost, or whose revoke timeout has passed. Their partitions are granted again.
    pub end: Vec<(PartitionNo, Ownership)>,
    /// Becomes the key of all grants, unless the directory has one.
    pub grant_key: GrantKey,
}

impl MemberUpdate {
    /// Whether the update changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.join.is_empty() && self.remove.is_empty() && self.end.is_empty()
    }
}
