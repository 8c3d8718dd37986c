//! The offset store on its own.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_proto::groups::{ACKED_RANGES_MAX, FAILURES_MAX, RETRIES_MAX};
use quorate_proto::v1::{CommitRequest, RecordState, TraceEventKind};

use super::*;

const GROUP: &str = "settlement";

/// A store beside a log of 100 000 records. Every operation also checks that a checkpoint restores the store exactly.
struct Fixture {
    store: OffsetStore,
    log: LogBounds,
}

impl Fixture {
    /// The group is claimed with epoch 5 by `a`, and is at offset 0.
    fn new() -> Self {
        let log = LogBounds { low: Offset::ZERO, high: Offset(100_000), time: LogTime(1_000_000) };
        let mut fixture = Self { store: OffsetStore::default(), log };
        fixture.claim(5, 0, "a").unwrap();
        fixture.commit(CommitRequest { seek: Some(0), ..commit(5) }).unwrap();
        fixture
    }

    fn apply(&mut self, kind: Kind) -> Result<OffsetsOutcome, OffsetsError> {
        let before = self.store.clone();
        let operation = OffsetsOperation { kind: Some(kind), principal: "operator".into() };
        let result = self.store.apply(&operation, self.log);
        assert!(result.is_ok() || self.store == before, "a refusal changes nothing: {result:?}");
        assert!(OffsetStore::from_wire(self.store.to_wire()).unwrap() == self.store);
        result
    }

    fn claim(&mut self, epoch: u64, reset_epoch: u64, member: &str) -> Result<v1::ClaimResponse, OffsetsError> {
        let grant = Some(v1::Grant { partition: 0, epoch, reset_epoch, proof: 0 });
        let claim = v1::ClaimRequest { group: GROUP.into(), grant, member: member.into(), ..Default::default() };
        let OffsetsOutcome::Claimed(response) = self.apply(Kind::Claim(claim))? else { panic!("a claim") };
        Ok(response)
    }

    /// Returns the committed offset.
    fn commit(&mut self, commit: CommitRequest) -> Result<Option<u64>, OffsetsError> {
        let OffsetsOutcome::Committed(response) = self.apply(Kind::Commit(commit))? else { panic!("a commit") };
        Ok(response.offset)
    }

    fn requeue(&mut self, offset: u64) -> Result<OffsetsOutcome, OffsetsError> {
        self.apply(Kind::Requeue(v1::RequeueRequest { group: GROUP.into(), offset, ..Default::default() }))
    }

    fn direct(&mut self, directive: &GroupDirective) {
        self.apply(Kind::Directive(directive.into())).unwrap();
    }

    fn progress(&self) -> v1::Progress {
        self.store.describe(&name(), self.log, &OffsetSet::default()).progress.unwrap()
    }

    fn trace(&self, offset: u64) -> v1::GroupTrace {
        self.store.trace(Offset(offset), &[], self.log).groups.remove(0)
    }

    fn events(&self, offset: u64) -> Vec<(TraceEventKind, String, u32)> {
        self.trace(offset).events.iter().map(|event| (event.kind(), event.actor.clone(), event.attempt)).collect()
    }
}

fn name() -> GroupName {
    GROUP.parse().unwrap()
}

fn commit(epoch: u64) -> CommitRequest {
    CommitRequest { group: GROUP.into(), epoch, ..Default::default() }
}

fn acks(epoch: u64, ranges: impl IntoIterator<Item = (u64, u64)>) -> CommitRequest {
    CommitRequest {
        acks: ranges.into_iter().map(|(start, end)| v1::OffsetRange { start, end }).collect(),
        ..commit(epoch)
    }
}

fn delivered(epoch: u64, start: u64, end: u64, attempt: u32) -> CommitRequest {
    CommitRequest { delivered: vec![v1::DeliveredRange { start, end, attempt }], ..commit(epoch) }
}

fn nack(offset: u64, attempt: u32, dead_letter_id: u64) -> v1::Nack {
    v1::Nack { offset, attempt, delay_ms: 2_000, reason: format!("failure {attempt}"), dead_letter_id }
}

fn nacks(epoch: u64, nacks: impl IntoIterator<Item = v1::Nack>) -> CommitRequest {
    CommitRequest { nacks: nacks.into_iter().collect(), ..commit(epoch) }
}

fn reset(epoch: u64, offset: Option<u64>, undoes: u64) -> GroupDirective {
    GroupDirective {
        reset_epoch: GroupEpoch(epoch),
        offset: offset.map(Offset),
        previous_epoch: GroupEpoch(undoes),
        undo: undoes != 0,
        principal: "operator".into(),
        ..GroupDirective::new(name())
    }
}

#[test]
fn the_committed_offset_stops_at_the_first_unacknowledged_record() {
    let mut f = Fixture::new();
    assert_eq!(f.commit(acks(5, [(0, 2), (3, 10)])), Ok(Some(2)));
    assert_eq!(
        f.store.lag(&name(), f.log, &OffsetSet::default()),
        Lag { records: Some(100_000 - 9), oldest: Some(Offset(2)), deleted_unread: 0 }
    );
    assert_eq!(f.commit(acks(5, [(2, 3)])), Ok(Some(10)));
    assert_eq!(f.progress().acked, []);
}

#[test]
fn a_newer_claim_fences_the_previous_owner() {
    let mut f = Fixture::new();
    f.claim(6, 0, "b").unwrap();
    assert!(matches!(f.commit(acks(5, [(0, 1)])), Err(OffsetsError::Fenced { .. })));
    assert!(matches!(f.claim(5, 0, "a"), Err(OffsetsError::Fenced { .. })));
    assert!(matches!(f.commit(acks(7, [(0, 1)])), Err(OffsetsError::Fenced { .. })), "epoch 7 was never claimed");
    assert!(f.store.poll(&name(), GroupEpoch(5), f.log).is_err());
    assert_eq!(f.claim(6, 0, "c"), Err(OffsetsError::NotClaimed));
    assert!(f.claim(6, 0, "b").is_ok(), "a claim is idempotent");
}

#[test]
fn a_release_is_final_but_can_be_retried() {
    let mut f = Fixture::new();
    let release = CommitRequest { sequence: 1, release: true, ..acks(5, [(0, 4)]) };
    assert_eq!((f.commit(release.clone()), f.commit(release)), (Ok(Some(4)), Ok(Some(4))));
    assert_eq!(f.commit(CommitRequest { sequence: 2, ..acks(5, [(4, 5)]) }), Err(OffsetsError::NotClaimed));
    assert_eq!(f.claim(5, 0, "a"), Err(OffsetsError::NotClaimed));
}

#[test]
fn a_late_duplicate_does_not_undo_a_seek() {
    let mut f = Fixture::new();
    let first = CommitRequest { sequence: 1, ..acks(5, [(0, 9)]) };
    f.commit(first.clone()).unwrap();
    f.commit(CommitRequest { sequence: 2, seek: Some(3), metadata: Some("m".into()), ..commit(5) }).unwrap();
    assert_eq!(f.commit(first), Err(OffsetsError::Superseded));
    assert_eq!((f.progress().offset, f.progress().metadata), (Some(3), "m".into()));
}

#[test]
fn the_owner_is_not_told_that_its_commits_succeed_after_an_invented_sequence_number() {
    let mut f = Fixture::new();
    f.commit(CommitRequest { sequence: u64::MAX, ..acks(5, [(0, 1)]) }).unwrap();
    assert_eq!(f.commit(CommitRequest { sequence: 1, ..acks(5, [(1, 2)]) }), Err(OffsetsError::Superseded));
    f.claim(6, 0, "a").unwrap();
    assert_eq!(f.commit(CommitRequest { sequence: 1, ..acks(6, [(1, 2)]) }), Ok(Some(2)));
}

/// All of the first 1 000 records are acknowledged but 10 and 500, which have failed.
fn stuck() -> Fixture {
    let mut f = Fixture::new();
    let failures = vec![nack(10, 3, 0), nack(500, 1, 0)];
    f.commit(CommitRequest { nacks: failures, ..acks(5, [(0, 10), (11, 500), (501, 1_000)]) }).unwrap();
    f
}

#[test]
fn a_reset_forwards_keeps_the_rest_of_the_progress_and_traces_only_what_it_skips() {
    let mut f = stuck();
    let before = f.progress();
    f.direct(&reset(8, Some(20), 0));
    assert_eq!((f.progress().offset, &f.progress().retries[..]), (Some(500), &before.retries[1..]));
    let was_skipped = |offset| f.events(offset).iter().any(|(kind, ..)| *kind == TraceEventKind::Reset);
    assert_eq!([10, 15, 499, 500, 501].map(was_skipped), [true, false, false, false, false]);
    f.direct(&reset(9, Some(10), 8));
    assert_eq!(f.progress(), before);

    // The missed directive may have asked for a replay.
    f.direct(&GroupDirective { previous_epoch: GroupEpoch(10), ..reset(11, Some(20), 0) });
    assert_eq!(f.progress(), v1::Progress { offset: Some(20), ..Default::default() });
}

#[test]
fn a_skip_acknowledges_one_record_even_a_requeued_one() {
    let mut f = stuck();
    f.requeue(3).unwrap();
    let skip = |epoch, previous, record| GroupDirective {
        previous_epoch: GroupEpoch(previous),
        skip: Some(Offset(record)),
        ..reset(epoch, Some(10), 0)
    };
    f.direct(&skip(8, 0, 500));
    f.direct(&skip(9, 8, 3));
    use RecordState::{Done, Retrying};
    assert_eq!([3, 10, 11, 500].map(|offset| f.trace(offset).state()), [Done, Retrying, Done, Done]);
}

fn kafka(epoch: u64, offset: u64, seen_offset: Option<u64>) -> CommitRequest {
    let is_outside = seen_offset.is_some();
    let kafka = v1::KafkaCommit { offset, client: "app".into(), is_outside, seen_offset, is_undoable: false };
    CommitRequest { kafka: Some(kafka), ..commit(epoch) }
}

#[test]
fn a_kafka_commit_acknowledges_only_the_records_that_a_member_has_read_from_the_committed_offset() {
    let mut f = Fixture::new();
    f.direct(&reset(6, None, 0));
    f.claim(7, 6, "coordinator").unwrap();
    for commit in [kafka(7, 2, None), kafka(7, 4, None), kafka(7, 6, Some(4))] {
        f.commit(commit).unwrap();
    }
    f.log.low = Offset(8);
    f.commit(kafka(7, 10, None)).unwrap();
    use TraceEventKind::{Acked, Committed};
    let expected = [Committed, Acked, Committed, Committed].map(|kind| vec![(kind, "app".to_owned(), 0)]);
    assert_eq!([1, 3, 5, 9].map(|offset| f.events(offset)), expected);
}

#[test]
fn a_kafka_reader_outside_the_group_cannot_reverse_a_move_that_it_has_not_seen() {
    let mut f = Fixture::new();
    f.commit(acks(5, [(0, 50)])).unwrap();
    // The offset was moved back from 80, or forwards from 10.
    for outdated in [kafka(5, 90, Some(80)), kafka(5, 20, Some(10))] {
        assert_eq!(f.commit(outdated), Err(OffsetsError::MovedMeanwhile(Offset(50))));
    }
    assert_eq!(f.commit(kafka(5, 60, Some(10))), Ok(Some(60)), "it has passed the new offset");
    assert_eq!(f.commit(kafka(5, 5, Some(60))), Ok(Some(5)), "it goes back on purpose");
}

#[test]
fn the_lag_counts_readable_records_and_is_unknown_without_an_offset() {
    let mut f = stuck();
    f.requeue(3).unwrap();
    f.log.low = Offset(1_200);
    assert!(matches!(f.requeue(4), Err(OffsetsError::OutOfRange(..))));
    let with_copy = v1::RequeueRequest { group: GROUP.into(), offset: 4, dead_letter: Some(0), ..Default::default() };
    f.apply(Kind::Requeue(with_copy)).unwrap();
    let lag = |f: &Fixture| f.store.lag(&name(), f.log, &OffsetSet::default());
    assert_eq!(lag(&f), Lag { records: Some(98_801), oldest: Some(Offset(1_200)), deleted_unread: 203 });
    f.commit(CommitRequest { seek: Some(1_200), ..commit(5) }).unwrap();
    assert_eq!((f.progress().requeued, f.progress().copies.len()), (vec![3, 4], 1), "a seek loses no dead letter");

    f.direct(&reset(6, None, 0));
    assert_eq!(lag(&f), Lag { records: None, oldest: None, deleted_unread: 0 });
    f.log.low = f.log.high;
    assert_eq!(lag(&f).records, Some(0));
}

#[test]
fn bad_offsets_are_refused() {
    let mut f = Fixture::new();
    f.log.low = Offset(10);
    for bad in [
        acks(5, [(0, 5), (99_999, 100_001)]),
        delivered(5, 0, u64::MAX, 1),
        nacks(5, [nack(u64::MAX, 1, 0)]),
        CommitRequest { seek: Some(100_001), ..commit(5) },
        CommitRequest { seek: Some(9), ..commit(5) },
    ] {
        assert!(matches!(f.commit(bad), Err(OffsetsError::OutOfRange(..))));
    }
    assert!(matches!(f.commit(acks(5, [(4, 4)])), Err(OffsetsError::Invalid(_))));
    assert_eq!(f.progress().offset, Some(0), "retention does not move the offset");
    assert_eq!(f.store.lag(&name(), f.log, &OffsetSet::default()).oldest, Some(Offset(10)));
    f.direct(&reset(6, None, 0));
    f.claim(7, 6, "a").unwrap();
    assert_eq!(f.commit(acks(7, [(10, 11)])), Err(OffsetsError::NoOffset));
}

#[test]
fn gaps_and_failed_records_are_limited() {
    let mut f = Fixture::new();
    let odd = |count: usize| (0..count as u64).map(|n| (2 * n + 1, 2 * n + 2));
    assert!(matches!(f.commit(acks(5, odd(ACKED_RANGES_MAX + 1))), Err(OffsetsError::Limit(..))));
    f.commit(acks(5, odd(ACKED_RANGES_MAX))).unwrap();
    let overlapping = (1..100).map(|attempt| v1::DeliveredRange { start: 0, end: 100_000, attempt }).collect();
    assert!(matches!(f.commit(CommitRequest { delivered: overlapping, ..commit(5) }), Err(OffsetsError::Limit(..))));

    let mut f = Fixture::new();
    f.commit(nacks(5, (0..RETRIES_MAX as u64).map(|offset| nack(offset, 1, 0)))).unwrap();
    assert!(matches!(f.commit(nacks(5, [nack(999, 1, 0)])), Err(OffsetsError::Limit(..))));
    f.commit(nacks(5, (2..20).map(|attempt| nack(0, attempt, 0)))).unwrap();
    assert_eq!(f.progress().retries[0].failures.len(), FAILURES_MAX);
}

#[test]
fn the_next_owner_inherits_attempts_and_failures() {
    let mut f = Fixture::new();
    f.commit(delivered(5, 0, 4, 1)).unwrap();
    f.commit(CommitRequest { nacks: vec![nack(1, 2, 0)], ..acks(5, [(2, 3)]) }).unwrap();
    let progress = f.claim(6, 0, "b").unwrap().progress.unwrap();
    let counts: Vec<_> = progress.delivered.iter().map(|range| (range.start, range.end, range.attempt)).collect();
    assert_eq!(counts, [(0, 1, 1), (1, 2, 2), (3, 4, 1)]);
    assert_eq!((progress.retries[0].not_before_us, &*progress.retries[0].failures[0].member), (3_000_000, "a"));
    let states = [0, 1, 2, 4].map(|offset| f.trace(offset).state());
    use RecordState::{Done, InFlight, Retrying, Waiting};
    assert_eq!(states, [InFlight, Retrying, Done, Waiting]);
}

#[test]
fn takeovers_without_release_or_progress_are_counted() {
    let mut f = Fixture::new();
    let takeovers = [6, 7].map(|epoch| f.claim(epoch, 0, "b").unwrap().unclean_takeovers);
    assert_eq!(takeovers, [1, 2]);
    f.commit(acks(7, [(0, 1)])).unwrap();
    assert_eq!(f.claim(8, 0, "b").unwrap().unclean_takeovers, 1);
    f.commit(CommitRequest { release: true, ..commit(8) }).unwrap();
    assert_eq!(f.claim(9, 0, "b").unwrap().unclean_takeovers, 0);
}

#[test]
fn a_dead_letter_keeps_its_id_and_can_be_requeued_once_acknowledged() {
    let mut f = Fixture::new();
    f.commit(nacks(5, [nack(0, 1, 77), nack(0, 1, 88)])).unwrap();
    assert_eq!(f.progress().retries[0].dead_letter_id, 77);
    assert_eq!(f.requeue(0), Err(OffsetsError::DeadLetterPending));
    f.commit(acks(5, [(0, 3)])).unwrap();
    f.requeue(0).unwrap();
    f.commit(CommitRequest { delivered: delivered(5, 0, 1, 1).delivered, ..acks(5, [(0, 4)]) }).unwrap();
    assert_eq!((f.progress().offset, f.progress().requeued), (Some(4), vec![0]), "`acks` leaves it requeued");
    assert_eq!(f.store.lowest_needed(&[GroupDirective::new(name())]), Some(Offset::ZERO));
    f.commit(CommitRequest { requeued_acks: vec![0], ..commit(5) }).unwrap();
    assert_eq!(f.progress(), v1::Progress { offset: Some(4), ..Default::default() });
    use TraceEventKind::{Acked, DeadLettered, Delivered, Nacked, Requeued};
    let kinds: Vec<_> = f.events(0).into_iter().map(|(kind, ..)| kind).collect();
    assert_eq!(kinds, [Delivered, Nacked, DeadLettered, Requeued, Delivered, Acked]);
}

#[test]
fn the_dead_letter_cursor_needs_no_claim_and_starts_at_the_low_watermark() {
    let mut f = Fixture::new();
    f.log.low = Offset(7);
    let group = GroupName::DEAD_LETTER_CURSOR.to_owned();
    assert!(f.commit(CommitRequest { group: group.clone(), ..acks(0, [(7, 100_001)]) }).is_err());
    assert_eq!(f.commit(CommitRequest { group, ..acks(0, [(7, 8), (9, 10)]) }), Ok(Some(8)));
}

#[test]
fn a_reset_fences_the_owner_and_precedes_later_claims() {
    let mut f = Fixture::new();
    f.commit(acks(5, [(0, 50)])).unwrap();
    assert_eq!(f.claim(9, 8, "b"), Err(OffsetsError::NotYetKnown));
    f.direct(&reset(8, Some(20), 0));
    assert!(f.commit(acks(5, [(20, 60)])).is_err());
    assert_eq!(f.claim(9, 8, "b").unwrap().progress.unwrap().offset, Some(20));
    f.commit(acks(9, [(20, 30)])).unwrap();
    for outdated in [reset(8, Some(20), 0), reset(6, Some(0), 0), GroupDirective { deleted: true, ..reset(7, None, 0) }]
    {
        f.direct(&outdated);
    }
    assert_eq!(f.progress().offset, Some(30));
    let moved = f.trace(25).events.into_iter().find(|event| event.kind() == TraceEventKind::Reset).unwrap();
    assert_eq!((moved.from_offset, moved.to_offset, &*moved.actor), (Some(50), Some(20), "operator"));
    assert_eq!(f.events(5).len(), 1, "the reset did not cross offset 5");
}

#[test]
fn an_undo_restores_all_progress_even_if_the_reset_never_arrived() {
    for reset_arrives in [true, false] {
        let mut f = Fixture::new();
        f.commit(CommitRequest { nacks: vec![nack(10, 3, 0)], ..acks(5, [(0, 10), (11, 40)]) }).unwrap();
        let before = f.progress();
        if reset_arrives {
            f.direct(&reset(8, Some(0), 0));
            assert_eq!(f.progress(), v1::Progress { offset: Some(0), ..Default::default() });
        }
        f.direct(&reset(9, Some(10), 8));
        assert_eq!(f.progress(), before);
    }
}

#[test]
fn a_reset_and_its_undo_keep_requeued_records() {
    let mut f = Fixture::new();
    f.commit(acks(5, [(0, 50)])).unwrap();
    f.requeue(7).unwrap();
    f.direct(&reset(8, Some(60), 0));
    f.requeue(9).unwrap();
    assert_eq!(f.progress().requeued, [7, 9]);
    f.direct(&reset(9, Some(50), 8));
    assert_eq!((f.progress().offset, f.progress().requeued), (Some(50), vec![7, 9]));
}

#[test]
fn a_deleted_group_is_forgotten_and_holds_no_records() {
    let mut f = Fixture::new();
    f.commit(acks(5, [(0, 50)])).unwrap();
    let (live, unused) = (GroupDirective::new(name()), GroupDirective::new("other".parse().unwrap()));
    assert_eq!(f.store.lowest_needed(std::slice::from_ref(&live)), Some(Offset(50)));
    assert_eq!(
        f.store.lowest_needed(&[live, unused]),
        Some(Offset::ZERO),
        "a group without an offset needs everything"
    );
    assert_eq!(f.store.lowest_needed(&[reset(8, Some(7), 0)]), Some(Offset(7)), "a pending reset counts");
    let deleted = GroupDirective { deleted: true, ..reset(8, None, 0) };
    f.direct(&deleted);
    assert!(!f.store.is_pending(&deleted));
    assert_eq!((f.store.lowest_needed(&[deleted]), f.progress().offset), (None, None));
    assert_eq!(f.commit(acks(5, [(50, 51)])), Err(OffsetsError::NotClaimed));
}

#[test]
fn the_history_names_each_member_and_ignores_repeated_reports() {
    let mut f = Fixture::new();
    for _ in 0..2 {
        f.commit(delivered(5, 0, 10, 1)).unwrap();
    }
    f.claim(6, 0, "b").unwrap();
    f.commit(acks(6, [(0, 1)])).unwrap();
    f.log.time = LogTime(1_400_000);
    f.commit(delivered(6, 0, 10, 2)).unwrap();
    f.commit(acks(6, [(0, 10)])).unwrap();
    use TraceEventKind::{Acked, Delivered};
    let expected = [(Delivered, "a".into(), 1), (Delivered, "b".into(), 2), (Acked, "b".into(), 0)];
    assert_eq!(f.events(3), expected);
    assert_eq!(f.events(0).len(), 2, "offset 0 was acknowledged before the second delivery");
    let acked = |offset| f.trace(offset).events.pop().map(|acked| (acked.earliest_us, acked.latest_us));
    assert_eq!(acked(0), Some((1_000_000, 1_400_000)));
    assert_eq!(acked(3), Some((1_400_000, 1_400_000)), "it cannot precede the second delivery");
}

#[test]
fn the_history_is_bounded_and_says_what_it_covers() {
    let mut f = Fixture::new();
    f.apply(Kind::HistoryBytes(1_000)).unwrap();
    let since = |f: &Fixture| f.store.trace(Offset::ZERO, &[], f.log).history_since_us;
    assert_eq!(since(&f), 0);
    for second in 0..100 {
        f.log.time = LogTime((second as i64 + 2) * 1_000_000);
        f.commit(acks(5, [(second, second + 1)])).unwrap();
    }
    assert!(f.store.to_wire().history.iter().map(|slice| slice.len()).sum::<usize>() <= 1_000);
    for second in 0..100 {
        let is_covered = (second as i64 + 2) * 1_000_000 > since(&f);
        assert_eq!(f.events(second).len(), usize::from(is_covered), "{second}");
    }
    assert_eq!(f.trace(0).state(), RecordState::Done);
    f.apply(Kind::HistoryBytes(0)).unwrap();
    f.commit(acks(5, [(100, 101)])).unwrap();
    assert_eq!((f.events(99).len(), f.events(100).len(), since(&f)), (0, 0, f.log.time.0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn progress_matches_a_plain_set_of_acknowledged_offsets(
        steps in prop::collection::vec((0..4_u8, 0..40_u64, 1..6_u64), 0..40),
    ) {
        let (mut f, mut acked) = (Fixture::new(), BTreeSet::new());
        for (kind, start, length) in steps {
            match kind {
                0 => f.commit(delivered(5, start, start + length, length as u32)),
                1 => f.commit(nacks(5, [nack(start, length as u32, 0)])),
                _ => {
                    acked.extend(start..start + length);
                    f.commit(acks(5, [(start, start + length)]))
                }
            }
            .unwrap();
            let progress = f.progress();
            prop_assert_eq!(progress.offset, (0..).find(|offset| !acked.contains(offset)));
            prop_assert_eq!(f.store.lag(&name(), f.log, &OffsetSet::default()).records, Some(100_000 - acked.len() as u64));
            let counted = progress.delivered.iter().flat_map(|range| range.start..range.end);
            let mut remembered = counted.chain(progress.retries.iter().map(|retry| retry.offset));
            prop_assert!(remembered.all(|offset| !acked.contains(&offset)));
        }
    }
}
