//! Applies resets and deletions, and turns them into directives for the partitions (protocol G3).

use std::collections::BTreeMap;

use quorate_proto::groups::{GrantKey, GroupDirective, GroupName};
use quorate_proto::ids::{GroupEpoch, Offset, PartitionNo, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::tombstones::Tombstone;
use super::{refusal, ConsumerGroups, Subscription};
use crate::directory::Topic;

/// An audit record lists partitions or topics until its text has this many bytes.
const AUDIT_LIST_BYTES: usize = 1_024;
/// A `GROUP_ACTIVE` refusal names this many members.
const MEMBERS_NAMED: usize = 3;

/// The directives of all partitions, indexed by topic.
pub(in crate::directory) struct Directives<'a> {
    live: BTreeMap<TopicId, Vec<&'a Subscription>>,
    deleted: BTreeMap<TopicId, Vec<&'a Tombstone>>,
    grant_key: GrantKey,
}

impl Directives<'_> {
    /// The directives of one partition, ordered by group.
    pub fn of(&self, topic: TopicId, partition: PartitionNo) -> Vec<GroupDirective> {
        let live = self.live.get(&topic).into_iter().flatten();
        let live = live.filter_map(|used| used.directives.get(partition.get() as usize));
        let live = live.map(|directive| GroupDirective { grant_key: self.grant_key, ..directive.clone() });
        let deleted = self.deleted.get(&topic).into_iter().flatten().map(|tombstone| GroupDirective {
            reset_epoch: tombstone.epoch,
            deleted: true,
            principal: tombstone.principal.clone(),
            ..GroupDirective::new(tombstone.group.clone())
        });
        let mut directives: Vec<GroupDirective> = live.chain(deleted).collect();
        directives.sort_by(|a, b| a.group.cmp(&b.group));
        directives
    }
}

impl ConsumerGroups {
    pub(in crate::directory) fn directives(&self) -> Directives<'_> {
        let mut directives = Directives { live: BTreeMap::new(), deleted: BTreeMap::new(), grant_key: self.grant_key };
        for group in self.groups.values() {
            for (topic, subscription) in &group.topics {
                directives.live.entry(*topic).or_default().push(subscription);
            }
        }
        for tombstone in self.tombstones.iter() {
            directives.deleted.entry(tombstone.topic).or_default().push(tombstone);
        }
        directives
    }

    /// The epoch of the group's latest change in a topic, including its deletion. Zero if no such change is known.
    #[must_use]
    pub fn epoch_of(&self, name: &GroupName, topic: TopicId) -> GroupEpoch {
        let is_own = |tombstone: &&Tombstone| tombstone.group == *name && tombstone.topic == topic;
        let deleted = || self.tombstones.iter().rfind(is_own).map(|last| last.epoch);
        self.subscription(name, topic).map(|used| used.epoch).or_else(deleted).unwrap_or_default()
    }

    /// Checks that the group may be reset on the topic now. Returns the reset to reverse if `undo` is set.
    ///
    /// # Errors
    /// `GROUP_ACTIVE`; `LIMIT_EXCEEDED`; for an undo, `UNKNOWN_GROUP`, or `INVALID_ARGUMENT` without a reset.
    pub fn check_reset(&self, name: &GroupName, topic: &Topic, undo: bool) -> Result<Option<&v1::GroupReset>, Refusal> {
        self.ensure_inactive(name, Some(topic.id))?;
        if !undo {
            return self.check_subscription(name, topic).map(|()| None);
        }
        let what = match self.find(name)?.topics.get(&topic.id).and_then(|used| used.last_reset.as_ref()) {
            Some(latest) if !latest.undo => return Ok(Some(latest)),
            Some(_) => format!("the latest reset on topic {} has already been undone", topic.name),
            None => format!("the group has no reset on topic {} to undo", topic.name),
        };
        Err(refusal(Reason::InvalidArgument, what, name, "set the offsets with `quorate group reset`"))
    }

    /// Checks that the group, or only its offsets in `topic`, may be deleted now.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`; `GROUP_ACTIVE`; `INVALID_ARGUMENT` if the group does not use the topic.
    pub fn check_deletion(&self, name: &GroupName, topic: Option<&Topic>) -> Result<(), Refusal> {
        let group = self.find(name)?;
        if let Some(unused) = topic.filter(|topic| !group.topics.contains_key(&topic.id)) {
            let what = format!("the group does not use topic {}", unused.name);
            return Err(refusal(Reason::InvalidArgument, what, name, "see `quorate group describe`"));
        }
        self.ensure_inactive(name, topic.map(|topic| topic.id))
    }

    /// Refuses if the group has members in `topic`, or without one, in any topic.
    fn ensure_inactive(&self, name: &GroupName, topic: Option<TopicId>) -> Result<(), Refusal> {
        let members = self.get(name).into_iter().flat_map(|group| group.members.values());
        let affected = members.filter(|member| topic.is_none_or(|topic| topic == member.topic));
        let names: Vec<&str> = affected.map(|member| member.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let named = names.len().min(MEMBERS_NAMED);
        let what = format!("the group has members: {}", with_remainder(names[..named].join(", "), named, names.len()));
        Err(refusal(Reason::GroupActive, what, name, "stop these members first; see `quorate group describe`"))
    }

    /// Takes a new epoch for a change of the group's offsets in a topic, and returns the subscription.
    fn begin_change(&mut self, name: &GroupName, topic: &Topic) -> &mut Subscription {
        let epoch = self.next_epoch();
        let group = self.subscribe(name, topic);
        group.epoch = epoch;
        let subscription = group.topics.get_mut(&topic.id).expect("the topic was just subscribed");
        subscription.epoch = epoch;
        subscription
    }

    /// Returns the effect, for the audit log.
    pub(super) fn reset(
        &mut self,
        name: &GroupName,
        topic: &Topic,
        planned_at: GroupEpoch,
        reset: v1::GroupReset,
    ) -> Result<String, Refusal> {
        self.check_reset(name, topic, reset.undo)?;
        check_partitions(name, topic, reset.partitions.iter().map(|change| PartitionNo(change.partition)))?;
        if self.epoch_of(name, topic.id) != planned_at {
            let action = "call again without a plan, and review the new preview";
            return Err(refusal(Reason::PlanStale, "the group has changed since the preview", name, action));
        }
        // Only the partitions know the old offsets for certain. They record them for `quorate trace`.
        let effect = format!("{} (old offsets as the caller read them)", describe_moves(&reset.partitions));
        let subscription = self.begin_change(name, topic);
        for change in &reset.partitions {
            let directive = subscription.next_directive(PartitionNo(change.partition), &reset.principal);
            directive.offset = change.after.map(Offset);
            directive.skip = change.skip.map(Offset);
            directive.undo = reset.undo;
        }
        subscription.last_reset = Some(reset);
        Ok(effect)
    }

    /// Applies [`GroupChange::Moved`](super::GroupChange::Moved).
    pub(super) fn note_move(&mut self, name: &GroupName, topic: TopicId, granted: GroupEpoch, reset: v1::GroupReset) {
        let Some(used) = self.groups.get_mut(name).and_then(|group| group.topics.get_mut(&topic)) else { return };
        if used.directives.iter().all(|directive| directive.reset_epoch < granted) {
            used.last_reset = Some(reset);
        }
    }

    /// Returns the effect, for the audit log.
    pub(super) fn delete(
        &mut self,
        name: &GroupName,
        principal: &str,
        topics: &BTreeMap<TopicId, Topic>,
    ) -> Result<String, Refusal> {
        self.check_deletion(name, None)?;
        let epoch = self.next_epoch();
        let used = self.groups.remove(name).unwrap_or_default().topics;
        self.tombstones.extend(used.iter().map(|(topic, subscription)| Tombstone {
            group: name.clone(),
            topic: *topic,
            partitions: subscription.owners.len(),
            epoch,
            principal: principal.to_owned(),
        }));
        let names = used.keys().map(|id| topics.get(id).map_or_else(|| id.to_string(), |topic| topic.name.clone()));
        Ok(match used.is_empty() {
            true => "the group had no offsets".to_owned(),
            false => format!("deleted the group's offsets in {}", bounded_list(names)),
        })
    }

    /// Returns the effect, for the audit log.
    pub(super) fn delete_offsets(
        &mut self,
        name: &GroupName,
        topic: &Topic,
        partitions: &[PartitionNo],
        principal: &str,
    ) -> Result<String, Refusal> {
        self.check_deletion(name, Some(topic))?;
        check_partitions(name, topic, partitions.iter().copied())?;
        let subscription = self.begin_change(name, topic);
        if (1..topic.groups.len()).contains(&partitions.len()) {
            subscription.last_reset = None;
            for partition in partitions {
                subscription.next_directive(*partition, principal);
            }
            let numbers = bounded_list(partitions.iter().map(|partition| partition.get().to_string()));
            return Ok(format!("deleted the group's offsets in {}, partitions {numbers}", topic.name));
        }
        let tombstone = Tombstone {
            group: name.clone(),
            topic: topic.id,
            partitions: topic.groups.len(),
            epoch: subscription.epoch,
            principal: principal.to_owned(),
        };
        self.tombstones.extend([tombstone]);
        self.groups.get_mut(name).expect("the group was just changed").topics.remove(&topic.id);
        Ok(format!("removed the group and its offsets from {}", topic.name))
    }
}

impl Subscription {
    /// Replaces a partition's directive with one of the current epoch that removes the offset, and returns it.
    fn next_directive(&mut self, partition: PartitionNo, principal: &str) -> &mut GroupDirective {
        let directive = &mut self.directives[partition.get() as usize];
        *directive = GroupDirective {
            reset_epoch: self.epoch,
            previous_epoch: directive.reset_epoch,
            principal: principal.to_owned(),
            ..GroupDirective::new(directive.group.clone())
        };
        directive
    }
}

/// Checks that the topic has these partitions, and that they are in ascending order.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub fn check_partitions(
    name: &GroupName,
    topic: &Topic,
    partitions: impl Iterator<Item = PartitionNo>,
) -> Result<(), Refusal> {
    let count = topic.groups.len();
    if partitions.map(|partition| partition.get() as usize).chain([count]).is_sorted_by(|a, b| a < b) {
        return Ok(());
    }
    let what = format!("topic {} has {count} partitions, which must be listed in ascending order", topic.name);
    Err(refusal(Reason::InvalidArgument, what, name, "correct the list of partitions"))
}

/// Describes the changes of a reset, for the audit log.
fn describe_moves(partitions: &[v1::PartitionReset]) -> String {
    let offset = |offset: Option<u64>| offset.map_or_else(|| "none".to_owned(), |offset| offset.to_string());
    let moves = partitions.iter().map(|change| match change.skip {
        Some(record) => format!("{}: skipped record {record}", change.partition),
        None => format!("{}: {} -> {}", change.partition, offset(change.before), offset(change.after)),
    });
    format!("offsets by partition: {}", bounded_list(moves))
}

/// Joins the items with commas, and only counts those beyond [`AUDIT_LIST_BYTES`].
fn bounded_list(items: impl ExactSizeIterator<Item = String>) -> String {
    let (total, mut bytes) = (items.len(), 0);
    let fits = |item: &String| {
        bytes += item.len() + ", ".len();
        bytes <= AUDIT_LIST_BYTES
    };
    let listed: Vec<String> = items.take_while(fits).collect();
    with_remainder(listed.join(", "), listed.len(), total)
}

fn with_remainder(list: String, listed: usize, total: usize) -> String {
    match total - listed {
        0 => list,
        more => format!("{list}, and {more} more"),
    }
}
