//! The protobuf encoding of the groups' commands and state.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::groups::{GrantKey, GroupDirective, GroupName};
use quorate_proto::ids::{GroupEpoch, MemberId, NodeId, PartitionNo, TopicId};
use quorate_proto::internal as wire;
use quorate_proto::internal::group_command::Kind;
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use super::tombstones::{Tombstone, Tombstones};
use super::{ConsumerGroup, ConsumerGroups, GroupChange, GroupCommand, Member, MemberUpdate, Ownership, Subscription};
use crate::directory::schema::{required_field, CommandError};
use crate::directory::topic_command::millis;
use crate::directory::MAX_PARTITIONS;

type Decoded<T> = Result<T, CommandError>;

impl GroupCommand {
    pub(in crate::directory) fn to_wire(&self) -> wire::GroupCommand {
        let kind = match &self.change {
            GroupChange::Members(update) => Kind::Update(wire::UpdateGroupMembers {
                join: update.join.iter().map(|(id, member)| member_to_wire(*id, member)).collect(),
                remove: update.remove.iter().map(|id| id_to_wire(id.to_bytes())).collect(),
                end: update.end.iter().copied().map(ownership_to_wire).collect(),
                grant_key: update.grant_key.0,
            }),
            GroupChange::Reset { topic, planned_at, reset } => Kind::Reset(reset_to_wire(*topic, *planned_at, reset)),
            GroupChange::Moved { topic, granted_at, reset } => Kind::Moved(reset_to_wire(*topic, *granted_at, reset)),
            GroupChange::Delete => Kind::Delete(wire::DeleteGroup::default()),
            GroupChange::DeleteOffsets { topic, partitions } => Kind::Delete(wire::DeleteGroup {
                topic_id: id_to_wire(topic.to_bytes()),
                partitions: partitions.iter().map(|partition| partition.get()).collect(),
            }),
        };
        wire::GroupCommand { group: self.group.to_string(), kind: Some(kind) }
    }

    pub(in crate::directory) fn from_wire(raw: wire::GroupCommand) -> Decoded<Self> {
        let change = match raw.kind.ok_or(CommandError::UnknownKind)? {
            Kind::Update(raw) => GroupChange::Members(MemberUpdate {
                join: raw.join.into_iter().map(member_from_wire).collect::<Decoded<_>>()?,
                remove: raw.remove.iter().map(member_id).collect::<Decoded<_>>()?,
                end: raw.end.iter().map(ownership_from_wire).collect::<Decoded<_>>()?,
                grant_key: GrantKey(raw.grant_key),
            }),
            Kind::Reset(raw) => GroupChange::Reset {
                topic: topic_id(&raw.topic_id)?,
                planned_at: GroupEpoch(raw.group_epoch),
                reset: required_field(raw.reset, "ResetGroup", "reset")?,
            },
            Kind::Moved(raw) => GroupChange::Moved {
                topic: topic_id(&raw.topic_id)?,
                granted_at: GroupEpoch(raw.group_epoch),
                reset: required_field(raw.reset, "ResetGroup", "reset")?,
            },
            Kind::Delete(raw) if raw.topic_id.is_empty() => GroupChange::Delete,
            Kind::Delete(raw) => GroupChange::DeleteOffsets {
                topic: topic_id(&raw.topic_id)?,
                partitions: raw.partitions.into_iter().map(PartitionNo).collect(),
            },
        };
        Ok(Self { group: group_name(&raw.group)?, change })
    }
}

impl ConsumerGroups {
    pub(in crate::directory) fn to_wire(&self) -> wire::ConsumerGroupsState {
        let group = |(name, group): (&GroupName, &ConsumerGroup)| wire::ConsumerGroupRecord {
            name: name.to_string(),
            epoch: group.epoch.get(),
            members: group.members.iter().map(|(id, member)| member_to_wire(*id, member)).collect(),
            topics: group.topics.iter().map(|(topic, used)| subscription_to_wire(*topic, used)).collect(),
        };
        let tombstone = |tombstone: &Tombstone| wire::GroupTombstoneRecord {
            group: tombstone.group.to_string(),
            topic_id: id_to_wire(tombstone.topic.to_bytes()),
            partitions: tombstone.partitions as u32,
            epoch: tombstone.epoch.get(),
            principal: tombstone.principal.clone(),
        };
        wire::ConsumerGroupsState {
            last_epoch: self.last_epoch.get(),
            groups: self.groups.iter().map(group).collect(),
            tombstones: self.tombstones.iter().map(tombstone).collect(),
            evicted_epoch: self.tombstones.evicted_epoch().get(),
            grant_key: self.grant_key.0,
        }
    }

    pub(in crate::directory) fn from_wire(raw: wire::ConsumerGroupsState) -> Decoded<Self> {
        let tombstone = |raw: wire::GroupTombstoneRecord| {
            Ok(Tombstone {
                group: group_name(&raw.group)?,
                topic: topic_id(&raw.topic_id)?,
                partitions: raw.partitions as usize,
                epoch: GroupEpoch(raw.epoch),
                principal: raw.principal,
            })
        };
        let tombstones = raw.tombstones.into_iter().map(tombstone).collect::<Decoded<_>>()?;
        Ok(Self {
            last_epoch: GroupEpoch(raw.last_epoch),
            groups: raw.groups.into_iter().map(group_from_wire).collect::<Decoded<_>>()?,
            tombstones: Tombstones::restore(tombstones, GroupEpoch(raw.evicted_epoch)),
            grant_key: GrantKey(raw.grant_key),
        })
    }
}

fn reset_to_wire(topic: TopicId, epoch: GroupEpoch, reset: &v1::GroupReset) -> wire::ResetGroup {
    wire::ResetGroup { topic_id: id_to_wire(topic.to_bytes()), group_epoch: epoch.get(), reset: Some(reset.clone()) }
}

fn group_from_wire(raw: wire::ConsumerGroupRecord) -> Decoded<(GroupName, ConsumerGroup)> {
    let name = group_name(&raw.name)?;
    let group = ConsumerGroup {
        epoch: GroupEpoch(raw.epoch),
        members: raw.members.into_iter().map(member_from_wire).collect::<Decoded<_>>()?,
        topics: raw.topics.into_iter().map(|used| subscription_from_wire(&name, used)).collect::<Decoded<_>>()?,
    };
    let is_consistent = group.members.values().all(|member| group.topics.contains_key(&member.topic));
    Ok((name, required_field(is_consistent.then_some(group), "ConsumerGroupRecord", "topics")?))
}

fn subscription_to_wire(topic: TopicId, subscription: &Subscription) -> wire::SubscriptionRecord {
    let directive = |directive: &GroupDirective| wire::GroupDirective { group: String::new(), ..directive.into() };
    wire::SubscriptionRecord {
        topic_id: id_to_wire(topic.to_bytes()),
        epoch: subscription.epoch.get(),
        owners: subscription.ownerships().map(ownership_to_wire).collect(),
        directives: subscription.directives.iter().map(directive).collect(),
        last_reset: subscription.last_reset.clone(),
    }
}

fn subscription_from_wire(group: &GroupName, raw: wire::SubscriptionRecord) -> Decoded<(TopicId, Subscription)> {
    let partitions = Some(raw.directives.len()).filter(|count| *count <= MAX_PARTITIONS as usize);
    let mut owners = vec![None; required_field(partitions, "SubscriptionRecord", "directives")?];
    for record in &raw.owners {
        let (partition, ownership) = ownership_from_wire(record)?;
        *required_field(owners.get_mut(partition.get() as usize), "OwnershipRecord", "partition")? = Some(ownership);
    }
    let subscription = Subscription {
        owners,
        epoch: GroupEpoch(raw.epoch),
        directives: raw.directives.into_iter().map(|raw| GroupDirective::from_wire(group.clone(), raw)).collect(),
        last_reset: raw.last_reset,
    };
    Ok((topic_id(&raw.topic_id)?, subscription))
}

fn member_to_wire(id: MemberId, member: &Member) -> wire::GroupMemberRecord {
    wire::GroupMemberRecord {
        member_id: id_to_wire(id.to_bytes()),
        name: member.name.clone(),
        principal: member.principal.clone(),
        topic_id: id_to_wire(member.topic.to_bytes()),
        joined_at_us: member.joined_at.0,
        revoke_timeout_ms: millis(member.revoke_timeout),
        kafka_coordinator: member.kafka_coordinator.map_or(0, NodeId::get),
    }
}

fn member_from_wire(raw: wire::GroupMemberRecord) -> Decoded<(MemberId, Member)> {
    let member = Member {
        name: raw.name,
        principal: raw.principal,
        topic: topic_id(&raw.topic_id)?,
        joined_at: LogTime(raw.joined_at_us),
        revoke_timeout: Duration::from_millis(raw.revoke_timeout_ms),
        kafka_coordinator: NodeId(raw.kafka_coordinator).non_zero(),
    };
    Ok((member_id(&raw.member_id)?, member))
}

fn ownership_to_wire((partition, ownership): (PartitionNo, Ownership)) -> wire::OwnershipRecord {
    wire::OwnershipRecord {
        partition: partition.get(),
        member_id: id_to_wire(ownership.member.to_bytes()),
        epoch: ownership.epoch.get(),
        revoked_epoch: ownership.revoked.map_or(0, GroupEpoch::get),
    }
}

fn ownership_from_wire(raw: &wire::OwnershipRecord) -> Decoded<(PartitionNo, Ownership)> {
    let (epoch, revoked) = (GroupEpoch(raw.epoch), GroupEpoch(raw.revoked_epoch).non_zero());
    Ok((PartitionNo(raw.partition), Ownership { member: member_id(&raw.member_id)?, epoch, revoked }))
}

fn id_to_wire(id: [u8; 16]) -> Bytes {
    Bytes::copy_from_slice(&id)
}

fn group_name(text: &str) -> Decoded<GroupName> {
    required_field(text.parse().ok(), "consumer group", "name")
}

fn topic_id(bytes: &Bytes) -> Decoded<TopicId> {
    required_field(TopicId::from_slice(bytes), "consumer group", "topic_id")
}

fn member_id(bytes: &Bytes) -> Decoded<MemberId> {
    required_field(MemberId::from_slice(bytes), "consumer group", "member_id")
}
