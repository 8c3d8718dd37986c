//! Producers, epochs, sequences (I2–I6).

use quorate_proto::ids::ProducerSession;

use super::*;

#[test]
fn a_repeated_batch_is_answered_with_its_first_result_and_stored_once() {
    let mut state_machine = partition();
    let first = publish(&mut state_machine, (1, 0, 0), &[plain("a"), plain("b")]).unwrap();
    publish(&mut state_machine, (1, 0, 2), &[plain("c")]).unwrap();
    let again = apply(&mut state_machine, &[batch((1, 0, 0), &[plain("a"), plain("b")])]);
    assert!(again.entry.batches.is_empty());
    let receipt = again.outcomes[0].clone().unwrap();
    assert_eq!(receipt, Receipt { duplicate_batch: true, ..first });
    assert_eq!(state_machine.high_watermark(), Offset(3));
}

#[test]
fn a_sequence_gap_is_refused_with_the_expected_sequence() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("a")]).unwrap();
    let refused = refusal(publish(&mut state_machine, (1, 0, 2), &[plain("c")]));
    assert_eq!((refused.reason, refused.expected_sequence), (Reason::OutOfSequence, Some(Sequence(1))));
    assert!(refused.is_definite());
    publish(&mut state_machine, (1, 0, 1), &[plain("b")]).unwrap();
    assert_eq!(publish(&mut state_machine, (1, 0, 2), &[plain("c")]).unwrap().base_offset, 2);
}

#[test]
fn beyond_the_remembered_results_a_duplicate_has_no_offset() {
    let mut state_machine = partition();
    for i in 0..70 {
        publish(&mut state_machine, (1, 0, i), &[plain("x")]).unwrap();
    }
    let old = publish(&mut state_machine, (1, 0, 5), &[plain("x")]).unwrap();
    assert!(old.duplicate_batch && !old.offsets_known);
    let kept = publish(&mut state_machine, (1, 0, 6), &[plain("x")]).unwrap();
    assert!(kept.duplicate_batch && kept.offsets_known);
    assert_eq!(kept.base_offset, 6);
}

#[test]
fn the_same_sequences_split_differently_are_refused() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("a"), plain("b")]).unwrap();
    for (base, count) in [(0, 1), (0, 3), (1, 1), (1, 2)] {
        let refused = refusal(publish(&mut state_machine, (1, 0, base), &vec![plain("x"); count]));
        assert_eq!(
            (refused.reason, refused.expected_sequence),
            (Reason::OutOfSequence, Some(Sequence(2))),
            "{base} {count}"
        );
        assert!(refused.maybe_applied, "a part of it was applied");
    }
    assert_eq!(state_machine.high_watermark(), Offset(2));
}

#[test]
fn a_higher_epoch_starts_at_zero_and_fences_the_older_one() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("a")]).unwrap();
    let refused = refusal(publish(&mut state_machine, (1, 1, 1), &[plain("b")]));
    assert_eq!((refused.reason, refused.expected_sequence), (Reason::OutOfSequence, Some(Sequence(0))));
    publish(&mut state_machine, (1, 0, 1), &[plain("a refused epoch fences nobody")]).unwrap();
    publish(&mut state_machine, (1, 1, 0), &[plain("b")]).unwrap();
    let fenced = refusal(publish(&mut state_machine, (1, 0, 2), &[plain("late")]));
    assert_eq!(fenced.reason, Reason::ProducerFenced);
    assert!(fenced.maybe_applied, "an earlier copy may have been applied under that epoch");
    assert_eq!(refusal(publish(&mut state_machine, (1, 0, 0), &[plain("a")])).reason, Reason::ProducerFenced);
    publish(&mut state_machine, (1, 1, 1), &[plain("c")]).unwrap();
}

#[test]
fn an_unknown_producer_may_start_at_any_sequence() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 4, 100), &[plain("a"), plain("b")]).unwrap();
    let below = refusal(publish(&mut state_machine, (1, 4, 98), &[plain("x"), plain("y")]));
    assert_eq!((below.reason, below.expected_sequence), (Reason::OutOfSequence, Some(Sequence(102))));
    assert!(below.maybe_applied, "it may have been applied before the producer was forgotten");
    assert!(publish(&mut state_machine, (1, 4, 100), &[plain("a"), plain("b")]).unwrap().duplicate_batch);
    publish(&mut state_machine, (1, 4, 102), &[plain("c")]).unwrap();
}

#[test]
fn anonymous_batches_are_always_appended_and_leave_no_state() {
    let mut state_machine = partition();
    for _ in 0..3 {
        assert!(!publish(&mut state_machine, (0, 0, 0), &[plain("a")]).unwrap().duplicate_batch);
    }
    assert_eq!((state_machine.high_watermark(), state_machine.producer_count()), (Offset(3), 0));
    publish(&mut state_machine, (0, 0, 0), &[keyed("k", "b")]).unwrap();
    assert_eq!(exceptions(&publish(&mut state_machine, (0, 0, 0), &[keyed("k", "b")]).unwrap()), [(0, Ok(3))]);
    assert_eq!(state_machine.admit(&header(&batch((0, 0, 0), &[plain("a")])), &InFlight::new()), Admission::Append);
}

#[test]
fn idle_producers_are_evicted_by_log_time() {
    let mut state_machine = partition();
    apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &[plain("a")])]);
    apply_at(&mut state_machine, LogTime(T0 + HOUR), &[batch((2, 0, 0), &[plain("b")])]);
    apply_at(&mut state_machine, LogTime(T0 + 7 * 24 * HOUR), &[batch((3, 0, 0), &[plain("c")])]);
    assert_eq!(state_machine.producer_count(), 3, "exactly 7 days are not more than 7 days");
    apply_at(&mut state_machine, LogTime(T0 + 7 * 24 * HOUR + 1), &[batch((3, 0, 1), &[plain("d")])]);
    assert_eq!(state_machine.producer_count(), 2);
    publish(&mut state_machine, (1, 0, 55), &[plain("unknown again")]).unwrap();
}

#[test]
fn too_many_producers_evict_the_longest_idle_or_refuse_new_ones() {
    let mut state_machine = small(10, 20, 2);
    apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &[plain("a")])]);
    apply_at(&mut state_machine, LogTime(T0 + MINUTE), &[batch((2, 0, 0), &[plain("b")])]);
    let full = LogTime(T0 + 10 * MINUTE);
    let refused = refusal(apply_at(&mut state_machine, full, &[batch((3, 0, 0), &[plain("c")])]).outcomes.remove(0));
    assert_eq!(refused.reason, Reason::Quota);
    assert!(refused.retry_after.is_some() && refused.is_definite());
    assert_eq!(state_machine.high_watermark(), Offset(2));
    // A known producer is still accepted, and becomes the most recently used.
    apply_at(&mut state_machine, full, &[batch((1, 0, 1), &[plain("d")])]).outcomes.remove(0).unwrap();
    let later = LogTime(T0 + 11 * MINUTE + 1);
    apply_at(&mut state_machine, later, &[batch((3, 0, 0), &[plain("c")])]).outcomes.remove(0).unwrap();
    assert_eq!(state_machine.producer_count(), 2);
    assert!(
        apply_at(&mut state_machine, later, &[batch((1, 0, 1), &[plain("d")])]).outcomes[0]
            .as_ref()
            .unwrap()
            .duplicate_batch
    );
}

#[test]
fn nothing_expires_after_a_clock_jump_until_it_is_accepted() {
    let mut state_machine = partition();
    apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &[plain("a")])]);
    let jumped = EntryTime { log_time: LogTime(T0 + 30 * 24 * HOUR), clock_jumped: true, jump_accepted: false };
    let applied = apply_at(&mut state_machine, jumped, &[batch((2, 0, 0), &[plain("b")])]);
    assert_eq!(applied.entry.log_time, jumped.log_time, "log time itself follows");
    assert!(state_machine.expiry_paused());
    assert_eq!(state_machine.producer_count(), 2);
    let accepted = EntryTime { log_time: jumped.log_time, clock_jumped: false, jump_accepted: true };
    apply_at(&mut state_machine, accepted, &[batch((2, 0, 1), &[plain("c")])]);
    assert!(!state_machine.expiry_paused());
    assert_eq!(state_machine.producer_count(), 2, "an idle producer ages from the acceptance on");
}

#[test]
fn admission_accounts_for_batches_in_flight() {
    let mut state_machine = partition();
    let mut in_flight = InFlight::new();
    let batches: Vec<Bytes> = (0..4).map(|i| batch((1, 0, i), &[plain("x")])).collect();
    for batch in &batches[..3] {
        assert_eq!(state_machine.admit(&header(batch), &in_flight), Admission::Append);
        in_flight.add(&header(batch), b"");
    }
    // A gap after the batches in flight.
    let far = state_machine.admit(&header(&batch((1, 0, 4), &[plain("x")])), &in_flight);
    assert!(matches!(far, Admission::Refuse(refusal) if refusal.expected_sequence == Some(Sequence(3))));
    // A duplicate of a batch in flight is appended, and detected at apply.
    assert_eq!(state_machine.admit(&header(&batches[1]), &in_flight), Admission::Append);
    // A newer epoch in flight fences at once.
    let raised = batch((1, 1, 0), &[plain("y")]);
    assert_eq!(state_machine.admit(&header(&raised), &in_flight), Admission::Append);
    in_flight.add(&header(&raised), b"");
    let late = state_machine.admit(&header(&batches[3]), &in_flight);
    assert!(matches!(late, Admission::Refuse(refusal) if refusal.reason == Reason::ProducerFenced));
    for batch in batches[..3].iter().chain([&raised]) {
        apply(&mut state_machine, std::slice::from_ref(batch)).outcomes.remove(0).unwrap();
        in_flight.remove(&header(batch));
    }
    assert!(in_flight.is_empty());
    assert!(matches!(state_machine.admit(&header(&raised), &in_flight), Admission::Duplicate(r) if r.base_offset == 3));
}

#[test]
fn admission_detects_an_applied_duplicate_while_later_batches_are_in_flight() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("a")]).unwrap();
    let mut in_flight = InFlight::new();
    in_flight.add(&header(&batch((1, 0, 1), &[plain("b")])), b"");
    let copy = batch((1, 0, 0), &[plain("a")]);
    assert!(matches!(state_machine.admit(&header(&copy), &in_flight), Admission::Duplicate(r) if r.duplicate_batch));
    in_flight.clear();
    assert!(in_flight.is_empty());
}

#[test]
fn a_duplicate_in_flight_does_not_lower_the_expected_sequence() {
    let state_machine = partition();
    let mut in_flight = InFlight::new();
    for i in [0, 1, 0] {
        in_flight.add(&header(&batch((1, 0, i), &[plain("x")])), b"");
    }
    assert_eq!(state_machine.admit(&header(&batch((1, 0, 2), &[plain("x")])), &in_flight), Admission::Append);
    in_flight.remove(&header(&batch((1, 0, 0), &[plain("x")])));
    let gap = state_machine.admit(&header(&batch((1, 0, 3), &[plain("x")])), &in_flight);
    assert!(matches!(gap, Admission::Refuse(r) if r.expected_sequence == Some(Sequence(2))));
}

/// The ID of producer 1 in the given session.
const fn in_session(run: u32) -> u128 {
    ProducerId(1).with_session(ProducerSession(run)).0
}

fn expired() -> Record {
    Record { not_after: LogTime(1), ..Record::default() }
}

#[test]
fn a_later_session_fences_earlier_ones_without_storing_a_record() {
    let mut state_machine = partition();
    publish(&mut state_machine, (in_session(1), 0, 0), &[plain("a"), plain("b")]).unwrap();
    publish(&mut state_machine, (in_session(1), 7, 0), &[plain("c")]).unwrap();
    let fence = publish(&mut state_machine, (in_session(2), 0, 0), &[expired()]).unwrap();
    assert_eq!((exceptions(&fence), fence.duplicate_batch), (vec![(0, Err(Reason::Expired))], false));
    assert!(
        publish(&mut state_machine, (in_session(2), 0, 0), &[expired()]).unwrap().duplicate_batch,
        "the session was already claimed"
    );
    assert_eq!(state_machine.high_watermark(), Offset(3));
    let late = batch((in_session(1), 7, 1), &[plain("late")]);
    assert_eq!(
        refusal(apply(&mut state_machine, std::slice::from_ref(&late)).outcomes.remove(0)).reason,
        Reason::ProducerFenced
    );
    let admitted = state_machine.admit(&header(&late), &InFlight::new());
    assert!(matches!(admitted, Admission::Refuse(refusal) if refusal.reason == Reason::ProducerFenced));
    assert_eq!(
        refusal(publish(&mut state_machine, (in_session(1), 9, 0), &[plain("raised")])).reason,
        Reason::ProducerFenced
    );
    publish(&mut state_machine, (in_session(2), 1, 0), &[plain("d")]).unwrap();
    assert_eq!(state_machine.producer_count(), 1);
}

#[test]
fn the_newest_record_is_kept_across_epochs_and_sessions() {
    let mut state_machine = partition();
    let newest = |state_machine: &Partition| {
        let newest = state_machine.producer(ProducerId(1)).unwrap().newest.unwrap();
        (newest.offset.0, newest.producer.0, newest.producer_epoch.0, newest.sequence.0)
    };
    publish(&mut state_machine, (in_session(1), 3, 0), &[keyed("k", "a"), plain("b"), expired(), keyed("k", "a")])
        .unwrap();
    assert_eq!(newest(&state_machine), (1, in_session(1), 3, 1), "records without an offset do not count");
    publish(&mut state_machine, (in_session(1), 4, 0), &[expired()]).unwrap();
    publish(&mut state_machine, (in_session(2), 0, 0), &[expired()]).unwrap();
    assert_eq!(newest(&state_machine), (1, in_session(1), 3, 1));
    publish(&mut state_machine, (2, 0, 0), &[plain("another producer's")]).unwrap();
    let known = state_machine.producer(ProducerId(1)).unwrap();
    assert_eq!((known.id.0, known.epoch.0, known.next.0), (in_session(2), 0, 1));
    publish(&mut state_machine, (in_session(2), 1, 0), &[plain("c"), expired()]).unwrap();
    assert_eq!(newest(&state_machine), (3, in_session(2), 1, 0));
}

#[test]
fn evicting_a_producer_advances_the_eviction_time() {
    let mut state_machine = partition();
    apply_at(&mut state_machine, LogTime(T0), &[batch((in_session(1), 0, 0), &[plain("a")])]);
    assert_eq!(state_machine.producers_evicted_through(), LogTime::ZERO, "no producer was evicted");
    apply_at(&mut state_machine, LogTime(T0 + 8 * 24 * HOUR), &[batch((2, 0, 0), &[plain("b")])]);
    assert_eq!((state_machine.producer(ProducerId(1)), state_machine.producers_evicted_through()), (None, LogTime(T0)));
}
