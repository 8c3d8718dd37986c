//! Tests of consumer groups: their invariants, their limits and their size.

use std::time::Duration;

use prost::Message as _;
use quorate_proto::control::SessionDown;
use quorate_proto::groups::*;
use quorate_proto::v1::{GroupReset, PartitionReset};

use super::*;

fn name(group: usize) -> GroupName {
    format!("{group:0>GROUP_NAME_MAX$}").parse().unwrap()
}

fn member(topic: TopicId) -> Member {
    let (name, principal) = ("m".repeat(GROUP_NAME_MAX), "p".repeat(PRINCIPAL_MAX));
    Member {
        name,
        principal,
        topic,
        joined_at: LogTime(i64::MAX),
        revoke_timeout: Duration::from_secs(300),
        kafka_coordinator: None,
    }
}

impl Fixture {
    fn with_topics(count: usize, partitions: u32) -> (Self, Vec<TopicId>) {
        let mut fixture = Self::new();
        fixture.cluster();
        let create = |number| match fixture.topic(&format!("default/t{number}"), partitions).result {
            Ok(Applied::TopicCreated(id)) => id,
            other => panic!("{other:?}"),
        };
        let topics = (0..count).map(create).collect();
        (fixture, topics)
    }

    fn change_group(&mut self, group: usize, change: GroupChange) -> Result<Applied, Reason> {
        let command = GroupCommand { group: name(group), change };
        self.apply(CommandKind::ConsumerGroup(command)).result.map_err(|refusal| refusal.reason)
    }

    fn join(&mut self, group: usize, topic: TopicId, members: impl Iterator<Item = u128>) {
        let join = members.map(|id| (MemberId(id), member(topic))).collect();
        self.change_group(group, GroupChange::Members(MemberUpdate { join, ..MemberUpdate::default() })).unwrap();
    }

    /// Resets a group with the largest values possible.
    fn reset(&mut self, group: usize, topic: TopicId) -> Result<Applied, Reason> {
        let (offset, count) = (u64::MAX, self.0.topic(topic).unwrap().groups.len() as u32);
        let (before, after) = (Some(offset), Some(offset));
        let largest =
            PartitionReset { partition: 0, before, after, low_watermark: offset, high_watermark: offset, skip: after };
        let partition = |partition| PartitionReset { partition, ..largest };
        let reset = GroupReset {
            target: "t".repeat(100),
            undo: false,
            partitions: (0..count).map(partition).collect(),
            principal: "p".repeat(PRINCIPAL_MAX),
            at_us: i64::MAX,
        };
        let planned_at = self.0.consumer_groups().epoch_of(&name(group), topic);
        self.change_group(group, GroupChange::Reset { topic, planned_at, reset })
    }

    fn delete_group(&mut self, group: usize) {
        self.change_group(group, GroupChange::Delete).unwrap();
    }

    fn group(&self, group: usize) -> ConsumerGroup {
        self.0.consumer_groups().get(&name(group)).cloned().unwrap_or_default()
    }

    fn directives(&self) -> Vec<GroupDirective> {
        self.0.assignments_for(NodeId(1)).replicas.into_iter().flat_map(|replica| replica.consumer_groups).collect()
    }
}

#[test]
fn members_of_another_topic_do_not_block_a_reset_or_a_removal_and_are_not_touched() {
    let (mut fixture, topics) = Fixture::with_topics(2, 3);
    let remove = |topic, partitions: &[u32]| GroupChange::DeleteOffsets {
        topic,
        partitions: partitions.iter().copied().map(PartitionNo).collect(),
    };
    fixture.join(0, topics[0], 1..2);
    let consumed = fixture.group(0).topics[&topics[0]].clone();
    assert_eq!(fixture.change_group(0, remove(topics[1], &[])), Err(Reason::InvalidArgument));
    fixture.reset(0, topics[1]).unwrap();
    assert_eq!(fixture.reset(0, topics[0]), Err(Reason::GroupActive));
    assert_eq!(fixture.change_group(0, remove(topics[0], &[])), Err(Reason::GroupActive));
    for bad in [&[3][..], &[1, 1], &[2, 0]] {
        assert_eq!(fixture.change_group(0, remove(topics[1], bad)), Err(Reason::InvalidArgument));
    }
    fixture.change_group(0, remove(topics[1], &[1])).unwrap();
    let has_offset: Vec<_> =
        fixture.group(0).topics[&topics[1]].directives.iter().map(|d| d.offset.is_some()).collect();
    assert_eq!(has_offset, [true, false, true]);
    assert_eq!(Directory::decode(&fixture.0.encode()).unwrap(), fixture.0);
    fixture.change_group(0, remove(topics[1], &[])).unwrap();
    assert_eq!(fixture.group(0).topics, [(topics[0], consumed)].into());
    assert_eq!(fixture.directives().iter().filter(|directive| directive.deleted).count(), 3);
}

#[test]
fn groups_are_limited_per_topic_and_per_cluster() {
    let (mut fixture, topics) = Fixture::with_topics(9, 1);
    for group in 0..GROUPS_MAX {
        fixture.reset(group, topics[group / TOPIC_GROUPS_MAX]).unwrap();
    }
    assert_eq!(fixture.reset(GROUPS_MAX, topics[8]), Err(Reason::LimitExceeded));
    assert_eq!(fixture.reset(GROUPS_MAX - 1, topics[0]), Err(Reason::LimitExceeded));
    assert!(fixture.reset(0, topics[0]).is_ok() && fixture.reset(0, topics[8]).is_ok());
}

#[test]
fn consumed_partitions_are_limited() {
    let (mut fixture, topics) = Fixture::with_topics(1, 200);
    let fit = GROUP_PARTITIONS_MAX / 200;
    (0..fit).for_each(|group| fixture.join(group, topics[0], 1..2));
    assert_eq!(fixture.0.check_join(&name(fit), &member(topics[0])).unwrap_err().reason, Reason::LimitExceeded);
    assert_eq!(fixture.0.check_join(&name(0), &member(topics[0])), Ok(()));
}

#[test]
fn members_are_limited_per_group_and_per_cluster() {
    let (mut fixture, topics) = Fixture::with_topics(1, 1);
    let groups = 0..MEMBERS_MAX / GROUP_MEMBERS_MAX + 2;
    groups.clone().for_each(|group| fixture.join(group, topics[0], 1..GROUP_MEMBERS_MAX as u128 + 5));
    assert_eq!(fixture.group(0).members.len(), GROUP_MEMBERS_MAX);
    assert_eq!(groups.map(|group| fixture.group(group).members.len()).sum::<usize>(), MEMBERS_MAX);
}

#[test]
fn a_group_whose_tombstone_was_evicted_still_starts_after_its_deletion() {
    let (mut fixture, topics) = Fixture::with_topics(1, 1);
    let mut deleted_at = Vec::new();
    for group in 0..=TOPIC_GROUPS_MAX {
        fixture.reset(group, topics[0]).unwrap();
        fixture.delete_group(group);
        deleted_at.push(fixture.0.consumer_groups().epoch_of(&name(group), topics[0]));
    }
    assert!(fixture.directives().into_iter().map(|directive| directive.group).eq((1..=TOPIC_GROUPS_MAX).map(name)));
    assert_eq!(Directory::decode(&fixture.0.encode()).unwrap(), fixture.0);
    fixture.join(0, topics[0], 1..2);
    assert_eq!(fixture.directives()[0], GroupDirective { reset_epoch: deleted_at[0], ..GroupDirective::new(name(0)) });
}

#[test]
fn tombstones_are_limited_by_their_partitions() {
    let (mut fixture, topics) = Fixture::with_topics(1, 200);
    for group in 0..GROUP_PARTITIONS_MAX / 200 + 3 {
        fixture.reset(group, topics[0]).unwrap();
        fixture.delete_group(group);
    }
    assert_eq!(fixture.directives().len(), GROUP_PARTITIONS_MAX);
}

/// Sessions and the observers' peer links accept messages of 64 MiB. A topic with one partition costs the most per
/// partition, so one such topic is filled and its size is scaled to the limits.
#[test]
fn groups_at_their_limits_fit_in_a_snapshot_and_in_the_assignments() {
    let (mut fixture, topics) = Fixture::with_topics(1, 1);
    // Epochs as large as after a rebuild.
    fixture.0.consumer_groups.advance_epoch();
    for group in 0..2 * TOPIC_GROUPS_MAX {
        fixture.reset(group, topics[0]).unwrap();
        match group < TOPIC_GROUPS_MAX {
            true => fixture.delete_group(group),
            false => fixture.join(group, topics[0], 1..2),
        }
    }
    let scale = GROUP_PARTITIONS_MAX.max(MEMBERS_MAX).div_ceil(TOPIC_GROUPS_MAX);
    let assignments =
        quorate_proto::internal::SessionDown::from(SessionDown::Assignments(fixture.0.assignments_for(NodeId(1))));
    assert!(assignments.encoded_len() * scale < 16 << 20, "{}", assignments.encoded_len() * scale);
    // The capacity of both chains of the audit log.
    let audit = 10 << 20;
    let snapshot = fixture.0.consumer_groups.to_wire().encoded_len() * scale + audit;
    assert!(snapshot < 40 << 20, "{snapshot}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Members join, leave, and end arbitrary grants.
    #[test]
    fn a_grant_ends_only_with_its_owners_consent_or_removal_and_its_successor_is_newer(
        steps in proptest::collection::vec((0..3u8, 1..6u128, 0..7u32), 1..40),
    ) {
        let (mut fixture, topics) = Fixture::with_topics(1, 7);
        let owners = |fixture: &Fixture| fixture.group(0).topics.remove(&topics[0]).map_or(vec![None; 7], |s| s.owners);
        for (kind, id, partition) in steps {
            let (before, epoch) = (owners(&fixture), fixture.group(0).epoch);
            let mut update = MemberUpdate::default();
            match kind {
                0 => update.join.push((MemberId(id), member(topics[0]))),
                1 => update.remove.push(MemberId(id)),
                _ => update.end.extend(before[partition as usize].map(|owner| (PartitionNo(partition), owner))),
            }
            fixture.change_group(0, GroupChange::Members(update.clone())).unwrap();
            let (group, after) = (fixture.group(0), owners(&fixture));
            for ((partition, old), new) in (0..).map(PartitionNo).zip(before).zip(&after) {
                let is_owned = new.is_some_and(|new| group.members.contains_key(&new.member));
                prop_assert_eq!(is_owned, !group.members.is_empty());
                let has_ended = |old: &Ownership| update.end.contains(&(partition, *old));
                match old.filter(|old| !update.remove.contains(&old.member) && !has_ended(old)) {
                    Some(old) => prop_assert_eq!(new.map(|new| (new.member, new.epoch)), Some((old.member, old.epoch))),
                    None => prop_assert!(new.is_none_or(|new| new.epoch > epoch && new.revoked.is_none())),
                }
            }
            if group.state() == quorate_proto::v1::GroupState::Stable {
                let load = |id: &MemberId| after.iter().flatten().filter(|owner| owner.member == *id).count();
                let loads: BTreeSet<usize> = group.members.keys().map(load).collect();
                prop_assert!(loads.last().unwrap() - loads.first().unwrap() <= 1);
            }
        }
        prop_assert_eq!(Directory::decode(&fixture.0.encode()).unwrap(), fixture.0);
    }
}
