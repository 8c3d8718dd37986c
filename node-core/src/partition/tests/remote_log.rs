//! The remote log (T1, T3), and recovery from a manifest (T5, T6).

use quorate_proto::entry::KeyToResolve;
use quorate_proto::hash::{key_hash, PayloadHash};
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::{CommittedOffset, Extent, Manifest, OffsetsOperation, Page, RecoveredKeys};
use quorate_proto::key_run::{self, KeyItem, VOID};
use quorate_proto::tiering::{JobId, RECOVERY_GAP};
use quorate_proto::v1;

use super::*;

/// The first offset after a recovery from [`manifest`].
const RESUMED: u64 = 45 + RECOVERY_GAP;

fn segment(base: u64, end: u64) -> Extent {
    Extent { base, end, bytes: 100, last_time_us: T0, digest: Bytes::from(vec![7; 32]), ..Extent::default() }
}

fn apply_bytes(state: &mut Partition, entry: Bytes) -> Applied {
    state.apply(state.applied().0.next(), Term(3), &EntryView::parse(entry).unwrap()).unwrap()
}

fn change(state: &mut Partition, change: Change) -> Applied {
    apply_bytes(state, EntryBuilder::tiering(&change, LogTime(T0 + MINUTE)).unwrap())
}

fn trim(state: &mut Partition, low: u64) {
    apply_bytes(state, EntryBuilder::trim(Offset(low), LogTime(T0 + MINUTE)));
}

fn restored(state: &Partition) -> Partition {
    Partition::restore("default/orders/0", &state.state_bytes(), Vec::new()).unwrap()
}

/// A partition with 50 records, of which the first 30 are uploaded in three segments.
fn uploaded() -> Partition {
    let mut state = partition();
    publish(&mut state, (1, 0, 0), &vec![plain("a"); 50]).unwrap();
    for base in [0, 10, 20] {
        change(&mut state, Change::Append(segment(base, base + 10)));
    }
    state
}

fn committed(offsets: [(&str, u64); 2]) -> Vec<CommittedOffset> {
    offsets.map(|(group, offset)| CommittedOffset { group: group.to_owned(), offset, ..Default::default() }).to_vec()
}

fn manifest() -> Manifest {
    let (extents, groups) = (vec![segment(10, 20), segment(20, 30)], committed([("ahead", 44), ("behind", 17)]));
    Manifest { low_watermark: 15, end: 30, high_watermark: 45, extents, groups, ..Manifest::default() }
}

#[test]
fn only_a_segment_that_continues_the_remote_log_is_appended() {
    let mut state = uploaded();
    let before = state.remote().clone();
    for (base, end) in [(20, 30), (25, 40), (31, 40), (30, 30), (30, 51)] {
        change(&mut state, Change::Append(segment(base, end)));
        assert_eq!(*state.remote(), before, "{base} to {end}");
    }
    change(&mut state, Change::Append(segment(30, 50)));
    assert_eq!((state.upload_start(), state.remote().bytes()), (Offset(50), 400));
}

#[test]
fn the_local_start_only_rises_and_never_passes_the_uploads() {
    let mut state = uploaded();
    for (wanted, expected) in [(31, 0), (25, 25), (10, 25), (30, 30)] {
        change(&mut state, Change::LocalStart(wanted));
        assert_eq!(state.remote().local_start(), Offset(expected));
    }
    assert_eq!(restored(&state).remote(), state.remote());
}

#[test]
fn an_upload_that_a_trim_overtook_counts_only_if_it_holds_the_low_watermark() {
    let mut state = uploaded();
    trim(&mut state, 40);
    for (base, end) in [(30, 40), (41, 50)] {
        change(&mut state, Change::Append(segment(base, end)));
        assert_eq!((state.remote().end(), state.upload_start()), (None, Offset(40)));
    }
    change(&mut state, Change::Append(segment(30, 45)));
    assert_eq!(state.remote().extents(), [segment(30, 45)]);
}

#[test]
fn a_page_replaces_its_segments_until_retention_reaches_it() {
    let mut state = uploaded();
    let segments = state.remote().extents()[1..].to_vec();
    let page = Extent::page_of(JobId::default(), &segments).unwrap();
    change(&mut state, Change::Fold(page.clone()));
    change(&mut state, Change::Unfold(Page { segments: segments.clone() }));
    assert_eq!(state.remote().extents(), [segment(0, 10), page.clone()], "only the oldest extent is unfolded");
    assert_eq!(state.remote().bytes(), 300);
    trim(&mut state, 20);
    change(&mut state, Change::Unfold(Page { segments }));
    assert_eq!(state.remote().extents(), [segment(20, 30)]);
    change(&mut state, Change::Fold(page));
    assert_eq!(state.remote().extents(), [segment(20, 30)], "a trim has overtaken the fold");
}

#[test]
fn a_recovered_partition_continues_the_digest_and_the_groups_after_a_gap() {
    let mut state = partition();
    let applied = change(&mut state, Change::Recover(manifest()));
    assert_eq!(
        (applied.recovered_to, applied.entry.digest.to_bytes()),
        (Some(Offset(RESUMED)), segment(20, 30).digest)
    );
    for mut state in [restored(&state), state] {
        assert_eq!((state.low_watermark(), state.remote().local_start()), (Offset(15), Offset(RESUMED)));
        assert_eq!(state.offsets().committed(), committed([("ahead", 44), ("behind", 17)]));
        assert_eq!(publish(&mut state, (1, 0, 0), &[plain("a")]).unwrap().base_offset, RESUMED);
    }
}

#[test]
fn a_gap_is_no_lag_and_cannot_be_requeued() {
    let mut state = partition();
    change(&mut state, Change::Recover(manifest()));
    let lag = |state: &Partition, group: &str| {
        let Lag { records, oldest, .. } =
            state.offsets().lag(&group.parse().unwrap(), state.bounds(), &state.remote().gaps());
        (records, oldest.map(Offset::get))
    };
    assert_eq!(
        ["ahead", "behind", "new"].map(|name| lag(&state, name)),
        [(Some(0), None), (Some(13), Some(17)), (None, None)]
    );
    assert_eq!(state.gap_offsets(), RESUMED - 30);

    let requeue = v1::RequeueRequest { group: "ahead".into(), offset: 35, ..Default::default() };
    let operation = OffsetsOperation { kind: Some(Kind::Requeue(requeue)), ..Default::default() };
    assert_eq!(state.apply_offsets(&operation), Err(OffsetsError::InGap(Offset(35))));

    publish(&mut state, (1, 0, 0), &[plain("a"), plain("b")]).unwrap();
    assert_eq!(lag(&state, "ahead"), (Some(2), Some(RESUMED)));
    trim(&mut state, RESUMED + 1);
    assert_eq!((lag(&restored(&state), "behind"), state.gap_offsets()), ((Some(1), Some(RESUMED + 1)), 0));

    let behind = || "behind".to_owned();
    let mut apply = |kind| state.apply_offsets(&OffsetsOperation { kind: Some(kind), ..Default::default() }).unwrap();
    let grant = Some(v1::Grant { epoch: 1, ..Default::default() });
    apply(Kind::Claim(v1::ClaimRequest { group: behind(), grant, member: "a".into(), ..Default::default() }));
    let seek = v1::CommitRequest { group: behind(), epoch: 1, seek: Some(RESUMED + 1), ..Default::default() };
    let crate::partition::OffsetsOutcome::Committed(response) = apply(Kind::Commit(seek)) else { panic!("a commit") };
    assert_eq!(response.skipped_deleted, 14, "the gap has no records to lose");
}

#[test]
fn uploads_continue_after_a_gap_even_if_the_recovered_objects_have_expired() {
    for low in [15, 30] {
        let mut state = partition();
        change(&mut state, Change::Recover(manifest()));
        publish(&mut state, (1, 0, 0), &[plain("a")]).unwrap();
        trim(&mut state, low);
        assert_eq!(state.upload_start(), Offset(RESUMED));
        change(&mut state, Change::Append(segment(RESUMED, RESUMED + 1)));
        assert_eq!(state.remote().end(), Some(Offset(RESUMED + 1)));
    }
}

#[test]
fn a_second_recovery_keeps_the_first_gap_and_skips_all_known_offsets() {
    let extents = vec![segment(10, 30), segment(100, 110)];
    let gaps = vec![v1::OffsetRange { start: 30, end: 100 }];
    let mut state = partition();
    change(&mut state, Change::Recover(Manifest { end: 110, high_watermark: 500, extents, gaps, ..manifest() }));
    let gaps: Vec<_> = state.remote().gaps().ranges().collect();
    assert_eq!(gaps, [Offset(30)..Offset(100), Offset(110)..Offset(500 + RECOVERY_GAP)]);
}

fn ranges(pairs: impl IntoIterator<Item = (u64, u64)>) -> Vec<v1::OffsetRange> {
    pairs.into_iter().map(|(start, end)| v1::OffsetRange { start, end }).collect()
}

#[test]
fn acknowledgements_and_requeued_records_are_recovered_and_dead_letters_are_delivered_again() {
    let group = |requeued, dead_lettered| {
        vec![CommittedOffset { group: "g".into(), offset: 17, acked: ranges([(20, 40)]), requeued, dead_lettered }]
    };
    let mut state = partition();
    // Retention has deleted the first dead letter's record, and the last one's was never uploaded.
    let groups = group(vec![3, 16, 35], ranges([(4, 5), (15, 16), (22, 23), (38, 39)]));
    change(&mut state, Change::Recover(Manifest { groups, ..manifest() }));
    let state = restored(&state);
    assert_eq!(state.offsets().committed(), group(vec![15, 16, 22, 35], Vec::new()));
    assert_eq!(state.offsets().trace(Offset(21), &[], state.bounds()).history_since_us, T0 + MINUTE);
}

#[test]
fn any_number_of_dead_letters_is_delivered_again() {
    for (count, expected_lag) in [(1_000, 1_000), (5_000, 5_000), (30_000, 54_000)] {
        let dead_lettered = ranges((0..count).map(|number| (2 * number, 2 * number + 1)));
        let end = 2 * count;
        let groups = vec![CommittedOffset { group: "g".into(), offset: end, dead_lettered, ..Default::default() }];
        let mut state = partition();
        let extents = vec![segment(0, end)];
        change(&mut state, Change::Recover(Manifest { end, extents, groups, ..Manifest::default() }));
        let name = "g".parse().unwrap();
        assert_eq!(state.offsets().lag(&name, state.bounds(), &state.remote().gaps()).records, Some(expected_lag));
        let state_of = |offset| state.offsets().trace(Offset(offset), &[], state.bounds()).groups[0].state();
        assert!((0..count).all(|number| state_of(2 * number) == v1::RecordState::Waiting));
    }
}

#[test]
fn keys_and_voids_are_recovered_once_and_older_ones_count_as_evicted() {
    let item = |key: &str, offset| KeyItem { key: key_hash(key.as_bytes()), payload: PayloadHash(1), offset };
    let keys = |number, items: &[KeyItem]| {
        Change::RecoverKeys(RecoveredKeys { number, run: key_run::encode(LogIndex::ZERO, LogTime::ZERO, items) })
    };
    let extents = vec![Extent { first_time_us: T0, ..segment(10, 30) }];
    let mut state = partition();
    change(&mut state, Change::Recover(Manifest { extents, recovered_at_us: 5, key_objects: 2, ..manifest() }));
    let changes = [
        keys(6, &[item("early", VOID)]),
        keys(5, &[item("paid", Offset(15)), item("paid", Offset(29))]),
        keys(5, &[item("repeated", VOID)]),
        keys(6, &[item("paid", VOID), item("void", VOID)]),
    ];
    let runs = changes.map(|keys| change(&mut state, keys).entry.keys);
    for state in [Partition::restore("default/orders/0", &state.state_bytes(), runs).unwrap(), state] {
        assert_eq!((state.key_count(), state.remote().next_key_object()), (2, None));
        assert_eq!(state.voids().newest(), Some(key_hash(b"void")), "the next manifest lists it again");
        assert!(!state.key_horizon(LogTime(T0 + HOUR)).shortened, "the window is not too small");
        for (key, created_at, expected) in [
            ("paid", 0, KeyStatus::Committed(Offset(15), PayloadHash(1))),
            ("void", 0, KeyStatus::Void),
            ("other", T0, KeyStatus::Evicted),
            ("other", T0 + 1, KeyStatus::Unseen),
        ] {
            let query = KeyToResolve { key: key_hash(key.as_bytes()), created_at: LogTime(created_at) };
            assert_eq!(state.key_outcome(&query, &KeyIndexResults::new()).unwrap(), expected, "{key}");
        }
    }
}

#[test]
fn only_an_unused_partition_is_recovered_and_only_from_a_complete_manifest() {
    let mut state = partition();
    assert_eq!(change(&mut state, Change::Recover(Manifest { end: 31, ..manifest() })).recovered_to, None);
    assert_eq!(change(&mut state, Change::Recover(Manifest::default())).recovered_to, Some(Offset(RECOVERY_GAP)));
    assert_eq!(change(&mut state, Change::Recover(manifest())).recovered_to, None, "it is recovered already");
    let mut used = partition();
    publish(&mut used, (1, 0, 0), &[plain("a")]).unwrap();
    assert_eq!(change(&mut used, Change::Recover(manifest())).recovered_to, None);
    assert_eq!((used.high_watermark(), used.remote().end()), (Offset(1), None));
}
