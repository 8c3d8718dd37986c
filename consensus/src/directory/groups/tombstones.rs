//! Tombstones of deleted groups. They stay in the assignments, so that a partition that was unavailable during the
//! deletion still applies it (protocol G3).

use std::collections::BTreeMap;

use quorate_proto::groups::{GroupName, GROUP_PARTITIONS_MAX, TOPIC_GROUPS_MAX};
use quorate_proto::ids::{GroupEpoch, TopicId};

/// The deletion of a group in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tombstone {
    pub group: GroupName,
    pub topic: TopicId,
    /// The topic's partition count.
    pub partitions: usize,
    pub epoch: GroupEpoch,
    pub principal: String,
}

/// The newest tombstones. They have the same limits as live groups, so those of one deletion always fit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tombstones {
    /// Oldest first.
    retained: Vec<Tombstone>,
    /// The highest epoch of an evicted tombstone.
    evicted_epoch: GroupEpoch,
}

impl Tombstones {
    pub fn restore(retained: Vec<Tombstone>, evicted_epoch: GroupEpoch) -> Self {
        Self { retained, evicted_epoch }
    }

    /// The tombstones, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Tombstone> {
        self.retained.iter()
    }

    pub fn evicted_epoch(&self) -> GroupEpoch {
        self.evicted_epoch
    }

    /// Adds tombstones, and evicts the oldest ones that exceed a limit.
    pub fn extend(&mut self, new: impl IntoIterator<Item = Tombstone>) {
        self.retained.extend(new);
        let (mut pairs, mut per_topic) = (0, BTreeMap::<TopicId, usize>::new());
        self.retained.reverse();
        self.retained.retain(|tombstone| {
            let in_topic = per_topic.entry(tombstone.topic).or_default();
            let fits = *in_topic < TOPIC_GROUPS_MAX && pairs + tombstone.partitions <= GROUP_PARTITIONS_MAX;
            if fits {
                *in_topic += 1;
                pairs += tombstone.partitions;
            } else {
                self.evicted_epoch = self.evicted_epoch.max(tombstone.epoch);
            }
            fits
        });
        self.retained.reverse();
    }

    /// Removes the tombstone of a group that begins to use the topic, and returns the reset epoch and the principal
    /// that the group inherits. Without a tombstone, the group's deletion may be one of the evicted ones. It then
    /// inherits their epoch, so that it never finds the offsets of a deleted group.
    pub fn take(&mut self, group: &GroupName, topic: TopicId) -> (GroupEpoch, String) {
        let position = self.retained.iter().position(|known| known.topic == topic && known.group == *group);
        let tombstone = position.map(|position| self.retained.remove(position));
        tombstone.map_or((self.evicted_epoch, String::new()), |tombstone| (tombstone.epoch, tombstone.principal))
    }

    pub fn remove_topic(&mut self, topic: TopicId) {
        self.retained.retain(|tombstone| tombstone.topic != topic);
    }
}
