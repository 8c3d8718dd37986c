//! Consumer groups in the directory: their members, the owner of each partition, and their resets (protocol G1, G3, G5,
//! G6). The groups' offsets are not here, but in the partitions' own logs.
//!
//! A command that changes a group takes one new epoch from a directory-wide counter. That epoch becomes the group's,
//! and that of every grant, revocation or reset that the command makes.
//!
//! - `model`: the records. `command`: the log entries. `encoding`: both as protobuf.
//! - `members`: joins, removals and rebalances, which use `assignor`.
//! - `resets`: resets, deletions, and the directives that carry them to the partitions. `tombstones`: deleted groups.

mod assignor;
mod command;
mod encoding;
mod members;
mod model;
mod resets;
mod tombstones;

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_proto::groups::{GrantKey, GroupDirective, GroupName, GROUPS_MAX, GROUP_PARTITIONS_MAX, TOPIC_GROUPS_MAX};
use quorate_proto::ids::{GroupEpoch, OperationId, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::AuditRecord;

use super::outcome::ApplyResult;
use super::{Applied, Directory, Topic};
pub use command::{GroupChange, GroupCommand, MemberUpdate};
pub use model::{ConsumerGroup, Member, Ownership, Subscription};
pub use resets::check_partitions;
use tombstones::Tombstones;

/// A rebuild adds this to the epoch counter. It exceeds the number of commands that can have followed a node's copy.
const EPOCH_JUMP: u64 = 1 << 40;

/// All consumer groups of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerGroups {
    /// The highest epoch that has been issued.
    last_epoch: GroupEpoch,
    groups: BTreeMap<GroupName, ConsumerGroup>,
    tombstones: Tombstones,
    grant_key: GrantKey,
}

impl ConsumerGroups {
    /// The groups, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&GroupName, &ConsumerGroup)> {
        self.groups.iter()
    }

    /// One group.
    #[must_use]
    pub fn get(&self, name: &GroupName) -> Option<&ConsumerGroup> {
        self.groups.get(name)
    }

    /// Like [`Self::get`], for a group that must exist.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub fn find(&self, name: &GroupName) -> Result<&ConsumerGroup, Refusal> {
        self.get(name).ok_or_else(|| {
            refusal(Reason::UnknownGroup, "there is no such group", name, "check the name (`quorate group list`)")
        })
    }

    /// The key with which the proofs of grants are computed (protocol G1).
    #[must_use]
    pub fn grant_key(&self) -> GrantKey {
        self.grant_key
    }

    fn next_epoch(&mut self) -> GroupEpoch {
        self.last_epoch = self.last_epoch.next();
        self.last_epoch
    }

    fn subscription(&self, name: &GroupName, topic: TopicId) -> Option<&Subscription> {
        self.get(name)?.topics.get(&topic)
    }

    /// Checks that the group already uses the topic, or may begin to.
    fn check_subscription(&self, name: &GroupName, topic: &Topic) -> Result<(), Refusal> {
        if self.subscription(name, topic.id).is_some() {
            return Ok(());
        }
        let all = self.groups.values();
        let pairs: usize = all.clone().flat_map(|group| group.topics.values()).map(|used| used.owners.len()).sum();
        let what = if self.get(name).is_none() && self.groups.len() >= GROUPS_MAX {
            format!("the cluster already has {GROUPS_MAX} groups")
        } else if all.filter(|group| group.topics.contains_key(&topic.id)).count() >= TOPIC_GROUPS_MAX {
            format!("topic {} already has {TOPIC_GROUPS_MAX} groups", topic.name)
        } else if pairs + topic.groups.len() > GROUP_PARTITIONS_MAX {
            format!(
                "all groups together may consume {GROUP_PARTITIONS_MAX} partitions; they consume {pairs}, and topic {} \
                 has {}",
                topic.name,
                topic.groups.len()
            )
        } else {
            return Ok(());
        };
        Err(refusal(Reason::LimitExceeded, what, name, "delete unused groups (`quorate group delete`)"))
    }

    /// Creates the group and its subscription to the topic unless they exist, and returns the group.
    fn subscribe(&mut self, name: &GroupName, topic: &Topic) -> &mut ConsumerGroup {
        let group = self.groups.entry(name.clone()).or_default();
        group.topics.entry(topic.id).or_insert_with(|| {
            let (reset_epoch, principal) = self.tombstones.take(name, topic.id);
            let directive = GroupDirective { reset_epoch, principal, ..GroupDirective::new(name.clone()) };
            Subscription {
                owners: vec![None; topic.groups.len()],
                epoch: reset_epoch,
                directives: vec![directive; topic.groups.len()],
                last_reset: None,
            }
        });
        group
    }

    /// Subscribes all of these groups to a recovered topic, or none of them.
    pub(super) fn subscribe_all(&mut self, names: &[GroupName], topic: &Topic) -> Result<(), Refusal> {
        let mut changed = Cow::Borrowed(&*self);
        for name in names {
            changed.check_subscription(name, topic)?;
            changed.to_mut().subscribe(name, topic);
        }
        if let Cow::Owned(changed) = changed {
            *self = changed;
        }
        Ok(())
    }

    /// Removes the members that consume a deleted topic. The subscriptions stay, because the topic can be restored.
    pub(super) fn on_topic_deleted(&mut self, topic: TopicId) {
        for group in self.groups.values_mut() {
            let Some(subscription) = group.topics.get_mut(&topic) else { continue };
            subscription.owners.fill(None);
            group.members.retain(|_, member| member.topic != topic);
            self.last_epoch = self.last_epoch.next();
            group.epoch = self.last_epoch;
            subscription.epoch = self.last_epoch;
        }
    }

    pub(super) fn on_topic_purged(&mut self, topic: TopicId) {
        for group in self.groups.values_mut() {
            group.topics.remove(&topic);
        }
        self.tombstones.remove_topic(topic);
    }

    /// Removes all members. The copy that data nodes cache is not renewed when members change, so it must have none.
    pub(super) fn clear_members(&mut self) {
        for group in self.groups.values_mut() {
            group.members.clear();
            group.topics.values_mut().for_each(|subscription| subscription.owners.fill(None));
        }
    }

    /// Raises the epoch counter above any value that a lost directory may have issued (protocol M5).
    pub(super) fn advance_epoch(&mut self) {
        self.last_epoch = GroupEpoch(self.last_epoch.get().saturating_add(EPOCH_JUMP));
    }
}

impl Directory {
    /// The consumer groups.
    #[must_use]
    pub fn consumer_groups(&self) -> &ConsumerGroups {
        &self.consumer_groups
    }

    /// Applies a command. Only a change of the directives changes the directory's version, so joins and leaves cause
    /// no new assignments or routes.
    pub(super) fn group_command(
        &mut self,
        operation: OperationId,
        GroupCommand { group: name, change }: GroupCommand,
        call: &mut AuditRecord,
    ) -> ApplyResult {
        if self.has_applied_operation(operation) {
            return Ok(Applied::Unchanged);
        }
        let groups = &mut self.consumer_groups;
        call.effect = match change {
            GroupChange::Members(update) => {
                let assigned = |groups: &ConsumerGroups| {
                    (groups.get(&name).map_or(0, |group| group.topics.len()), groups.grant_key)
                };
                let before = assigned(groups);
                groups.update_members(&name, update, &self.topics);
                if assigned(groups) != before {
                    self.bump_topology();
                }
                return Ok(Applied::ConsumerGroupChanged);
            }
            GroupChange::Reset { topic, planned_at, reset } => {
                groups.reset(&name, live_topic(&self.topics, topic, &name)?, planned_at, reset)?
            }
            GroupChange::Moved { topic, granted_at, reset } => {
                groups.note_move(&name, topic, granted_at, reset);
                return Ok(Applied::ConsumerGroupChanged);
            }
            GroupChange::Delete => groups.delete(&name, &call.principal, &self.topics)?,
            GroupChange::DeleteOffsets { topic, partitions } => {
                groups.delete_offsets(&name, live_topic(&self.topics, topic, &name)?, &partitions, &call.principal)?
            }
        };
        self.bump_topology();
        Ok(Applied::ConsumerGroupChanged)
    }

    /// Checks whether a member may join now. A join that fails this check at apply is skipped.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `LIMIT_EXCEEDED`; `GROUP_ACTIVE` if the group has another coordinator (protocol G7).
    pub fn check_join(&self, name: &GroupName, member: &Member) -> Result<(), Refusal> {
        self.consumer_groups.check_join(name, live_topic(&self.topics, member.topic, name)?, member)
    }
}

fn live_topic<'a>(topics: &'a BTreeMap<TopicId, Topic>, id: TopicId, name: &GroupName) -> Result<&'a Topic, Refusal> {
    topics.get(&id).filter(|topic| topic.deleted.is_none()).ok_or_else(|| topic_deleted(name))
}

/// The refusal for a member, or a reset, whose topic has been deleted.
pub fn topic_deleted(name: &GroupName) -> Refusal {
    refusal(Reason::UnknownTopic, "the topic was deleted", name, "see `quorate topic list --deleted`")
}

/// A refusal whose subject is the group.
pub fn refusal(reason: Reason, what: impl Into<String>, name: &GroupName, action: &str) -> Refusal {
    Refusal::new(reason, what, format!("group {name}"), action)
}
