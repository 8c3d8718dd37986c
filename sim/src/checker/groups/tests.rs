//! The checkers that no mutant targets must be able to fail too.

use std::time::Duration;

use quorate_consensus::directory::{ConsumerGroup, Member, Ownership, Subscription};
use quorate_node_core::partition::{LogBounds, OffsetStore};
use quorate_proto::ids::TopicId;
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::internal::OffsetsOperation;
use quorate_proto::time::LogTime;

use super::*;

const NOW: Instant = Instant(10);
const TOPIC: TopicId = TopicId(1);

fn cursor() -> Cursor {
    Cursor { partition: RaftGroupId(2), group: "billing".parse().unwrap() }
}

/// A group with these members, whose only partition belongs to `owner`.
fn group(members: &[u128], owner: u128) -> ConsumerGroup {
    let (name, principal, none) = (String::new(), String::new(), GroupEpoch::ZERO);
    let member = Member {
        name,
        principal,
        topic: TOPIC,
        joined_at: LogTime::ZERO,
        revoke_timeout: Duration::ZERO,
        kafka_coordinator: None,
    };
    let owners = vec![Some(Ownership { member: MemberId(owner), epoch: GroupEpoch(1), revoked: None })];
    let directives = vec![quorate_proto::groups::GroupDirective::new("g".parse().unwrap())];
    let used = Subscription { owners, epoch: none, directives, last_reset: None };
    let members = members.iter().map(|id| (MemberId(*id), member.clone())).collect();
    ConsumerGroup { epoch: GroupEpoch(1), members, topics: [(TOPIC, used)].into() }
}

#[test]
fn different_stores_at_one_index_are_a_violation() {
    let (mut stores, mut store) = (agreement::Stores::default(), OffsetStore::default());
    assert_eq!(stores.at(NOW, RaftGroupId(2), NodeId(1), LogIndex(5), &store), Ok(true));
    assert_eq!(stores.at(NOW, RaftGroupId(2), NodeId(2), LogIndex(5), &store), Ok(false));
    let operation = OffsetsOperation { kind: Some(Kind::HistoryBytes(7)), principal: String::new() };
    let log = LogBounds { low: Offset::ZERO, high: Offset::ZERO, time: LogTime::ZERO };
    store.apply(&operation, log).unwrap();
    assert!(stores.at(NOW, RaftGroupId(2), NodeId(3), LogIndex(5), &store).is_err());
}

#[test]
fn a_second_dead_letter_needs_a_rewind_to_before_its_record() {
    let mut letters = dead_letters::DeadLetters::default();
    letters.on_rewind(&cursor(), Offset(5));
    let mut store = |offset, id| letters.store(NOW, &cursor(), Offset(offset), id).ok();
    assert_eq!([store(4, 1), store(4, 1), store(4, 2)], [Some(true), Some(false), None]);
    assert_eq!([store(5, 1), store(5, 2), store(5, 3)], [Some(true), Some(true), None]);
}

#[test]
fn only_a_later_record_with_the_failed_key_is_held_back() {
    let (mut order, epoch) = (key_order::KeyOrder::default(), GroupEpoch(1));
    order.hold(&cursor(), epoch, Offset(4), "a".to_owned());
    let passes = |offset, key| order.check(NOW, &cursor(), epoch, (Offset(offset), key)).is_ok();
    assert_eq!([passes(4, "a"), passes(5, "b"), passes(5, "a")], [true, true, false]);
}

#[test]
fn trimming_a_requeued_record_is_a_violation() {
    let progress = v1::Progress { offset: Some(9), requeued: vec![4], ..Default::default() };
    let passes = |end| retention::check(NOW, &cursor(), Offset(0)..Offset(end), &progress).is_ok();
    assert_eq!([passes(4), passes(5)], [true, false]);
}

#[test]
fn a_partition_moves_only_after_a_fault_of_its_owner_or_a_change_of_members() {
    let (mut sessions, stable) = (stability::Sessions::default(), group(&[1, 2], 1));
    sessions.check(NOW, TOPIC, &ConsumerGroup::default(), &stable).unwrap();
    assert!(sessions.check(NOW, TOPIC, &stable, &group(&[1, 2], 2)).is_err());
    sessions.on_absent(MemberId(1), Instant(9));
    assert!(sessions.check(NOW, TOPIC, &stable, &group(&[2], 2)).is_err(), "it has joined since");
    sessions.on_absent(MemberId(1), Instant(11));
    assert!(sessions.check(NOW, TOPIC, &stable, &group(&[2], 2)).is_ok());
}

#[test]
fn a_member_beside_a_kafka_coordinator_is_a_violation() {
    let passes = |members: &[u128]| {
        let mut group = group(members, 1);
        group.members.entry(MemberId(1)).and_modify(|member| member.kafka_coordinator = Some(NodeId(3)));
        ownership::check_coordinator(NOW, &cursor().group, &group).is_ok()
    };
    assert_eq!([passes(&[1]), passes(&[1, 2])], [true, false]);
}
