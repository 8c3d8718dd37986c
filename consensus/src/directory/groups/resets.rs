//! Applies resets and deletions, and turns them into directives for the partitions (protocol G3).

use std::collections::BTreeMap;

use quorate_proto::groups::{GroupDirective, GroupName};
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
    live: BTreeMap<TopicId, Vec<(&'a GroupName, &'a Subscription)>>,
    deleted: BTreeMap<TopicId, Vec<&'a Tombstone>>,
}

impl Directives<'_> {
    /// The directives of one partition, ordered by group.
    pub fn of(&self, topic: TopicId, partition: PartitionNo) -> Vec<GroupDirective> {
        let live = self.live.get(&topic).into_iter().flatten().map(|(group, used)| {
            let reset = used.last_reset.as_ref().and_then(|reset| reset.partitions.get(partition.get() as usize));
            GroupDirective {
                reset_epoch: used.reset_epoch,
                offset: reset.and_then(|reset| reset.after).map(Offset),
                undoes: used.undoes,
                principal: used.principal.clone(),
                ..GroupDirective::new((*group).clone())
            }
        });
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
        let mut directives = Directives { live: BTreeMap::new(), deleted: BTreeMap::new() };
        for (name, group) in &self.groups {
            for (topic, subscription) in &group.topics {
                directives.live.entry(*topic).or_default().push((name, subscription));
            }
        }
        for tombstone in self.tombstones.iter() {
            directives.deleted.entry(tombstone.topic).or_default().push(tombstone);
        }
        directives
    }

    /// The epoch of the group's latest change, including its deletion. Zero if no such change is known.
    #[must_use]
    pub fn epoch_of(&self, name: &GroupName) -> GroupEpoch {
        let deleted = || self.tombstones.iter().rfind(|tombstone| tombstone.group == *name).map(|last| last.epoch);
        self.get(name).map(|group| group.epoch).or_else(deleted).unwrap_or_default()
    }

    /// Checks that the group may be reset on the topic now. Returns the reset to reverse if `undo` is set.
    ///
    /// # Errors
    /// `GROUP_ACTIVE`; `LIMIT_EXCEEDED`; for an undo, `UNKNOWN_GROUP`, or `INVALID_ARGUMENT` without a reset.
    pub fn check_reset(&self, name: &GroupName, topic: &Topic, undo: bool) -> Result<Option<&v1::GroupReset>, Refusal> {
        self.ensure_inactive(name)?;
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

    /// Checks that the group may be deleted now.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`; `GROUP_ACTIVE`.
    pub fn check_deletion(&self, name: &GroupName) -> Result<(), Refusal> {
        self.find(name)?;
        self.ensure_inactive(name)
    }

    fn ensure_inactive(&self, name: &GroupName) -> Result<(), Refusal> {
        let Some(group) = self.get(name).filter(|group| !group.members.is_empty()) else { return Ok(()) };
        let named: Vec<&str> = group.members.values().take(MEMBERS_NAMED).map(|member| member.name.as_str()).collect();
        let what =
            format!("the group has members: {}", with_remainder(named.join(", "), named.len(), group.members.len()));
        Err(refusal(Reason::GroupActive, what, name, "stop all its members first; see `quorate group describe`"))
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
        if self.epoch_of(name) != planned_at {
            let action = "call again without a plan, and review the new preview";
            return Err(refusal(Reason::PlanStale, "the group has changed since the preview", name, action));
        }
        let effect = describe_reset(&reset);
        let epoch = self.next_epoch();
        let group = self.subscribe(name, topic);
        group.epoch = epoch;
        let subscription = group.topics.get_mut(&topic.id).expect("the topic was just subscribed");
        subscription.undoes = if reset.undo { subscription.reset_epoch } else { GroupEpoch::ZERO };
        subscription.reset_epoch = epoch;
        subscription.principal.clone_from(&reset.principal);
        subscription.last_reset = Some(reset);
        Ok(effect)
    }

    /// Returns the effect, for the audit log.
    pub(super) fn delete(
        &mut self,
        name: &GroupName,
        principal: &str,
        topics: &BTreeMap<TopicId, Topic>,
    ) -> Result<String, Refusal> {
        self.check_deletion(name)?;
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
}

fn describe_reset(reset: &v1::GroupReset) -> String {
    let offset = |offset: Option<u64>| offset.map_or_else(|| "none".to_owned(), |offset| offset.to_string());
    let moves =
        reset.partitions.iter().map(|p| format!("{}: {} -> {}", p.partition, offset(p.before), offset(p.after)));
    // Only the partitions know the old offsets for certain. They record them for `quorate trace`.
    format!("offsets by partition: {} (old offsets as the caller read them)", bounded_list(moves))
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
