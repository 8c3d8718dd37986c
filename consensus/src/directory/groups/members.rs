//! Applies joins, removals and releases, and rebalances the group in the same command (protocol G5, G6).

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::groups::{GrantKey, GroupName, GROUP_MEMBERS_MAX, MEMBERS_MAX};
use quorate_proto::ids::{GroupEpoch, MemberId, PartitionNo, TopicId};
use quorate_proto::refusal::{Reason, Refusal};

use super::assignor::assign;
use super::{live_topic, refusal, ConsumerGroup, ConsumerGroups, Member, MemberUpdate, Ownership, Subscription};
use crate::directory::Topic;
use crate::rule::Rule;

impl ConsumerGroups {
    pub(super) fn check_join(&self, name: &GroupName, topic: &Topic, member: &Member) -> Result<(), Refusal> {
        self.get(name).map_or(Ok(()), |group| check_coordinator(name, group, member))?;
        let what = if self.get(name).is_some_and(|group| group.members.len() >= GROUP_MEMBERS_MAX) {
            format!("the group already has {GROUP_MEMBERS_MAX} members")
        } else if self.groups.values().map(|group| group.members.len()).sum::<usize>() >= MEMBERS_MAX {
            format!("all groups together already have {MEMBERS_MAX} members")
        } else {
            return self.check_subscription(name, topic);
        };
        Err(refusal(Reason::LimitExceeded, what, name, "stop other members; those beyond the partition count are idle"))
    }

    pub(super) fn update_members(
        &mut self,
        name: &GroupName,
        MemberUpdate { join, remove, end, grant_key }: MemberUpdate,
        topics: &BTreeMap<TopicId, Topic>,
    ) {
        if self.grant_key == GrantKey::NONE {
            self.grant_key = grant_key;
        }
        // The topics to rebalance, each with the partitions whose grant has ended.
        let mut changed: BTreeMap<TopicId, BTreeSet<PartitionNo>> = BTreeMap::new();
        if let Some(group) = self.groups.get_mut(name) {
            for member in remove.iter().filter_map(|id| group.members.remove(id)) {
                changed.entry(member.topic).or_default();
            }
            for (partition, ended) in end {
                let Some(topic) = group.members.get(&ended.member).map(|member| member.topic) else { continue };
                let owner = group.topics.get(&topic).and_then(|used| *used.owners.get(partition.get() as usize)?);
                if owner.is_some_and(|owner| (owner.member, owner.epoch) == (ended.member, ended.epoch)) {
                    changed.entry(topic).or_default().insert(partition);
                }
            }
        }
        for (id, member) in join {
            let Ok(topic) = live_topic(topics, member.topic, name) else { continue };
            let is_new = self.get(name).is_none_or(|group| !group.members.contains_key(&id));
            if is_new && self.check_join(name, topic, &member).is_ok() {
                changed.entry(topic.id).or_default();
                self.subscribe(name, topic).members.insert(id, member);
            }
        }
        if changed.is_empty() {
            return;
        }
        let epoch = self.next_epoch();
        let group = self.groups.get_mut(name).expect("a changed group exists");
        group.epoch = epoch;
        for (topic, ended) in changed {
            let members = group.members.iter().filter(|(_, member)| member.topic == topic).map(|(id, _)| *id).collect();
            let subscription = group.topics.get_mut(&topic).expect("the topic of a member is subscribed");
            subscription.epoch = epoch;
            rebalance(subscription, &members, &ended, epoch);
        }
    }
}

/// A group has either native members or one Kafka coordinator, which joins once per topic (protocol G7).
fn check_coordinator(name: &GroupName, group: &ConsumerGroup, new: &Member) -> Result<(), Refusal> {
    let what = match (group.kafka_coordinator(), new.kafka_coordinator) {
        (None, Some(_)) if !group.members.is_empty() => "the group has members that use Quorate's own protocol".into(),
        (Some(node), joining) if joining != Some(node) || group.members.values().any(|m| m.topic == new.topic) => {
            format!("the group's members are Kafka clients, which {node} coordinates")
        }
        _ => return Ok(()),
    };
    Err(refusal(Reason::GroupActive, what, name, "stop those members first; see `quorate group describe`"))
}

/// Grants the partitions that have no valid owner, and revokes those that must move. The successor of a revoked
/// partition is chosen only when its grant ends.
fn rebalance(
    subscription: &mut Subscription,
    members: &BTreeSet<MemberId>,
    ended: &BTreeSet<PartitionNo>,
    epoch: GroupEpoch,
) {
    // A lost grant still counts as its member's, so the replacement goes to the same member.
    let staying = |owner: &Option<Ownership>| owner.filter(|owner| owner.revoked.is_none()).map(|owner| owner.member);
    let targets = assign(members, &subscription.owners.iter().map(staying).collect::<Vec<_>>());
    for ((partition, slot), target) in (0..).map(PartitionNo).zip(&mut subscription.owners).zip(targets) {
        *slot = match slot.filter(|owner| members.contains(&owner.member) && !ended.contains(&partition)) {
            Some(owner) if owner.revoked.is_some() || target == Some(owner.member) => Some(owner),
            Some(owner) if Rule::ReleaseBeforeGrant.is_enforced() => Some(Ownership { revoked: Some(epoch), ..owner }),
            _ => target.map(|member| Ownership { member, epoch, revoked: None }),
        };
    }
}
