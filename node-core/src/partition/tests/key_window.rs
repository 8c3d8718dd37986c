//! Idempotency keys (I7).

use super::*;

fn has_key(state_machine: &Partition, key: &'static str) -> bool {
    state_machine.keys.get(quorate_proto::hash::key_hash(key.as_bytes()), &SpilledKeys::default()).is_some()
}

#[test]
fn a_duplicate_key_is_suppressed_and_gets_the_original_offset() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("x"), keyed("k1", "a"), keyed("k2", "b")]).unwrap();
    let applied = apply(&mut state_machine, &[batch((2, 0, 0), &[keyed("k1", "a"), plain("new"), keyed("k2", "b")])]);
    let receipt = applied.outcomes[0].as_ref().unwrap();
    assert_eq!(exceptions(receipt), [(0, Ok(1)), (2, Ok(2))]);
    assert_eq!(receipt.base_offset, 3);
    assert_eq!(read_back(&applied), [(Offset(3), "new".to_owned())]);
}

#[test]
fn a_batch_of_only_duplicates_stores_nothing_but_advances_the_sequence() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[keyed("k1", "a"), keyed("k2", "b")]).unwrap();
    let applied = apply(&mut state_machine, &[batch((2, 0, 0), &[keyed("k1", "a"), keyed("k2", "b")])]);
    assert!(applied.entry.batches.is_empty() && applied.entry.keys.is_empty());
    assert_eq!(exceptions(applied.outcomes[0].as_ref().unwrap()), [(0, Ok(0)), (1, Ok(1))]);
    publish(&mut state_machine, (2, 0, 2), &[plain("next")]).unwrap();
    let again = publish(&mut state_machine, (2, 0, 0), &[keyed("k1", "a"), keyed("k2", "b")]).unwrap();
    assert!(again.duplicate_batch);
    assert_eq!(exceptions(&again), [(0, Ok(0)), (1, Ok(1))]);
}

#[test]
fn the_same_key_with_another_record_key_or_payload_is_a_conflict() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[keyed("k", "a")]).unwrap();
    let moved = Record { key: Some(Bytes::from_static(b"account")), ..keyed("k", "a") };
    let receipt = publish(&mut state_machine, (1, 0, 1), &[keyed("k", "b"), moved, plain("fine")]).unwrap();
    assert_eq!(exceptions(&receipt), [(0, Err(Reason::KeyConflict)), (1, Err(Reason::KeyConflict))]);
    assert_eq!(state_machine.high_watermark(), Offset(2));
    // Headers and timestamps are not compared.
    let stamped = Record { timestamp: quorate_proto::batch::ClientTime(9), ..keyed("k", "a") };
    assert_eq!(exceptions(&publish(&mut state_machine, (1, 0, 4), &[stamped]).unwrap()), [(0, Ok(0))]);
}

#[test]
fn duplicates_within_a_batch_or_an_entry_are_detected() {
    let mut state_machine = partition();
    let applied = apply(
        &mut state_machine,
        &[
            batch((1, 0, 0), &[keyed("k", "a"), keyed("k", "a"), keyed("k", "b")]),
            batch((2, 0, 0), &[keyed("k", "a"), keyed("l", "c")]),
        ],
    );
    assert_eq!(exceptions(applied.outcomes[0].as_ref().unwrap()), [(1, Ok(0)), (2, Err(Reason::KeyConflict))]);
    assert_eq!(exceptions(applied.outcomes[1].as_ref().unwrap()), [(0, Ok(0))]);
    assert_eq!(read_back(&applied), [(Offset(0), "a".to_owned()), (Offset(1), "c".to_owned())]);
}

#[test]
fn a_refused_batch_leaves_no_keys() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("a")]).unwrap();
    refusal(publish(&mut state_machine, (1, 0, 7), &[keyed("k", "b")]));
    assert_eq!(state_machine.key_count(), 0);
    assert!(publish(&mut state_machine, (1, 0, 1), &[keyed("k", "b")]).unwrap().exceptions.is_empty());
}

#[test]
fn an_expired_record_is_refused_unless_it_is_a_duplicate() {
    let mut state_machine = partition();
    let until = |time| Record { not_after: LogTime(time), ..keyed("k", "a") };
    let late = Record { not_after: LogTime(T0 - 1), ..plain("late") };
    let applied = apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &[until(T0), late])]);
    assert_eq!(exceptions(applied.outcomes[0].as_ref().unwrap()), [(1, Err(Reason::Expired))]);
    let applied = apply_at(&mut state_machine, LogTime(T0 + HOUR), &[batch((2, 0, 0), &[until(T0)])]);
    assert_eq!(exceptions(applied.outcomes[0].as_ref().unwrap()), [(0, Ok(0))]);
}

#[test]
fn a_key_created_before_the_window_is_refused() {
    let mut state_machine = partition();
    let made = |name: &str, time| Record { key_created_at: LogTime(time), ..keyed(name, "a") };
    let records = [made("old", T0 - 24 * HOUR - 1), made("young", T0 - 24 * HOUR), keyed("ageless", "b")];
    let applied = apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &records)]);
    let receipt = applied.outcomes[0].as_ref().unwrap();
    assert_eq!(exceptions(receipt), [(0, Err(Reason::KeyTooOld))]);
    let Some(record_exception::Kind::Refused(error)) = &receipt.exceptions[0].kind else { panic!("{receipt:?}") };
    assert!(!error.maybe_applied, "no key has ever left the window");
}

#[test]
fn a_possibly_evicted_key_is_refused_with_an_unknown_outcome() {
    let mut state_machine = small(1, 2, 10);
    for (i, key) in ["a", "b", "c"].into_iter().enumerate() {
        let time = LogTime(T0 + i as i64 * SECOND);
        apply_at(&mut state_machine, time, &[batch((1, 0, i as u64), &[keyed(key, "x")])]);
    }
    assert_eq!(state_machine.key_count(), 2, "the oldest key is evicted regardless of its age");
    let copy = |made| Record { key_created_at: LogTime(made), ..keyed("a", "x") };
    let receipt = publish(&mut state_machine, (2, 0, 0), &[copy(T0)]).unwrap();
    let Some(record_exception::Kind::Refused(error)) = &receipt.exceptions[0].kind else { panic!("{receipt:?}") };
    assert_eq!((error.reason(), error.maybe_applied), (Reason::KeyTooOld, true));
    assert!(publish(&mut state_machine, (2, 0, 1), &[copy(T0 + 1)]).unwrap().exceptions.is_empty());
}

#[test]
fn keys_expire_by_age_within_the_minimum_and_maximum_size() {
    let mut state_machine = small(2, 4, 10);
    let mut sequence = 0;
    let mut add = |state_machine: &mut Partition, time: i64, keys: &[&str]| {
        let records: Vec<Record> = keys.iter().map(|key| keyed(key, "x")).collect();
        apply_at(state_machine, LogTime(time), &[batch((1, 0, sequence), &records)]).outcomes.remove(0).unwrap();
        sequence += keys.len() as u64;
    };
    add(&mut state_machine, T0, &["a", "b", "c"]);
    add(&mut state_machine, T0 + 24 * HOUR, &["d"]);
    assert_eq!(state_machine.key_count(), 4);
    add(&mut state_machine, T0 + 24 * HOUR + 1, &["e"]);
    assert_eq!(state_machine.key_count(), 2, "a, b and c are older than the window; two keys stay in any case");
    assert!(has_key(&state_machine, "d"));
    add(&mut state_machine, T0 + 24 * HOUR + 2, &["f", "g", "h"]);
    assert_eq!(state_machine.key_count(), 4);
    assert!(!has_key(&state_machine, "d"));
    add(&mut state_machine, T0 + 24 * HOUR + 3, &["a"]);
    assert!(has_key(&state_machine, "a"), "an evicted key is new again");
}

#[test]
fn a_config_entry_resizes_the_window_and_survives_a_restore() {
    let mut state_machine = small(1, 2, 10);
    let configure = |state_machine: &mut Partition, keys| {
        let entry = EntryView::parse(EntryBuilder::config(keys, None, state_machine.log_time())).unwrap();
        let applied = state_machine.apply(state_machine.applied().0.next(), Term(3), &entry).unwrap();
        assert!(applied.outcomes.is_empty() && applied.entry.batches.is_empty() && applied.entry.keys.is_empty());
    };
    configure(&mut state_machine, 4);
    let mut runs = Vec::new();
    for n in 0..50 {
        let applied = apply(&mut state_machine, &[batch((1, 0, n), &[keyed(&n.to_string(), "x")])]);
        runs.push(applied.entry.keys);
    }
    assert_eq!(state_machine.key_count(), 40, "unexpired keys fill ten times the minimum");
    configure(&mut state_machine, 2);
    assert_eq!(state_machine.key_count(), 20, "the config entry itself evicts them");
    let limits = PartitionLimits { keys_min: 1, keys_max: 2, producers_max: 10 };
    let mut restored =
        Partition::restore_with_limits("default/orders/0", &state_machine.state_bytes(), on_disk(runs), limits)
            .unwrap();
    assert_eq!(restored.state_bytes(), state_machine.state_bytes());
    for state_machine in [&mut state_machine, &mut restored] {
        apply_at(state_machine, LogTime(T0 + 48 * HOUR), &[batch((1, 0, 50), &[plain("a day later")])]);
        assert_eq!(state_machine.key_count(), 2);
    }
}

#[test]
fn key_runs_name_the_oldest_entry_that_is_still_needed() {
    let mut state_machine = small(1, 2, 10);
    assert_eq!(state_machine.key_runs_from(), None);
    publish(&mut state_machine, (1, 0, 0), &[keyed("a", "x"), keyed("b", "x")]).unwrap();
    publish(&mut state_machine, (1, 0, 2), &[keyed("c", "x")]).unwrap();
    assert_eq!(state_machine.key_runs_from(), Some(LogIndex(6)), "b is still in the window");
    publish(&mut state_machine, (1, 0, 3), &[keyed("d", "x")]).unwrap();
    assert_eq!(state_machine.key_runs_from(), Some(LogIndex(7)));
}

fn all_or_nothing(state_machine: &mut Partition, id: (u128, u32, u64), records: &[Record]) -> (Receipt, Applied) {
    let applied = apply(state_machine, &[batch_with(id, records, true)]);
    (applied.outcomes[0].clone().unwrap(), applied)
}

#[test]
fn all_or_nothing_stores_nothing_if_one_record_is_refused() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[keyed("k", "a"), keyed("l", "b")]).unwrap();
    let records = [keyed("new", "n"), keyed("k", "other"), keyed("l", "b"), plain("p")];
    let (receipt, applied) = all_or_nothing(&mut state_machine, (2, 0, 0), &records);
    assert!(applied.entry.batches.is_empty() && applied.entry.keys.is_empty());
    let conflict = Err(Reason::KeyConflict);
    assert_eq!(exceptions(&receipt), [(0, conflict), (1, conflict), (2, Ok(1)), (3, conflict)]);
    assert_eq!((state_machine.high_watermark(), state_machine.key_count()), (Offset(2), 2));
    // The valid record's key was not consumed.
    assert!(publish(&mut state_machine, (2, 0, 4), &[keyed("new", "other")]).unwrap().exceptions.is_empty());
}

#[test]
fn all_or_nothing_stores_the_rest_if_records_are_only_duplicates() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[keyed("k", "a")]).unwrap();
    let (receipt, applied) = all_or_nothing(&mut state_machine, (2, 0, 0), &[keyed("k", "a"), plain("p")]);
    assert_eq!(exceptions(&receipt), [(0, Ok(0))]);
    assert_eq!(read_back(&applied), [(Offset(1), "p".to_owned())]);
}

#[test]
fn a_conflict_inside_an_all_or_nothing_batch_refuses_both_sides() {
    let mut state_machine = partition();
    let records = [keyed("k", "a"), keyed("k", "a"), keyed("k", "b")];
    let (receipt, _) = all_or_nothing(&mut state_machine, (1, 0, 0), &records);
    let conflict = Err(Reason::KeyConflict);
    assert_eq!(exceptions(&receipt), [(0, conflict), (1, conflict), (2, conflict)]);
    assert_eq!((state_machine.high_watermark(), state_machine.key_count()), (Offset(0), 0));
    let again = publish(&mut state_machine, (1, 0, 0), &records).unwrap();
    assert_eq!(again, Receipt { duplicate_batch: true, ..receipt });
}

#[test]
fn a_batch_that_halts_keys_stores_nothing_after_a_refused_record_of_the_same_record_key() {
    let of = |account: &'static str, record| Record { key: Some(account.into()), ..record };
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[keyed("used", "x"), of("b", keyed("copy", "x"))]).unwrap();
    let records = [
        of("a", keyed("a1", "before")),
        of("a", keyed("used", "conflict")),
        of("b", keyed("copy", "x")),
        of("a", keyed("a3", "halted")),
        of("a", plain("halted")),
        of("b", keyed("b2", "after a duplicate")),
        keyed("used", "conflict without a record key"),
        plain("no record key"),
    ];
    let mut builder = BatchBuilder::new(BatchOptions { halt_keys: true, ..BatchOptions::default() });
    records.iter().for_each(|record| builder.push(record).unwrap());
    let batches = [builder.finish(BatchIdentity { producer: ProducerId(2), ..BatchIdentity::default() })];
    let applied = apply(&mut state_machine, &batches);
    let receipt = applied.outcomes[0].clone().unwrap();
    let conflict = Err(Reason::KeyConflict);
    let halted = Err(Reason::RefusedUnsafe);
    assert_eq!(exceptions(&receipt), [(1, conflict), (2, Ok(1)), (3, halted), (4, halted), (6, conflict)]);
    let stored: Vec<String> = read_back(&applied).into_iter().map(|(_, value)| value).collect();
    assert_eq!(stored, ["before", "after a duplicate", "no record key"]);

    let resent = apply(&mut state_machine, &batches).outcomes.remove(0).unwrap();
    assert_eq!(resent, Receipt { duplicate_batch: true, ..receipt });
    // A halted record has not used up its idempotency key.
    assert!(publish(&mut state_machine, (2, 0, 8), &records[3..4]).unwrap().exceptions.is_empty());
}

#[test]
fn long_runs_of_refusals_stay_below_the_message_limit() {
    let mut state_machine = partition();
    let many: Vec<Record> = (0..20_000).map(|i| keyed(&format!("k{i}"), "a")).collect();
    let others: Vec<Record> = (0..20_000).map(|i| keyed(&format!("k{i}"), "b")).collect();
    publish(&mut state_machine, (1, 0, 0), &many).unwrap();
    let receipt = publish(&mut state_machine, (1, 0, 20_000), &others).unwrap();
    assert_eq!(receipt.exceptions.len(), 20_000);
    assert!(prost::Message::encoded_len(&receipt) < 1 << 20);
    let Some(record_exception::Kind::Refused(error)) = &receipt.exceptions[0].kind else { panic!() };
    assert!(!error.message.is_empty() && !error.action.is_empty());
    let kept = state_machine.state().producers[0].results.last().unwrap().outcomes.len();
    assert_eq!(kept, 1, "consecutive offsets are remembered as one run");
}

/// An operator accepts a time that is a month ahead (W5). That must not evict anything.
#[test]
fn existing_keys_age_from_the_acceptance_of_a_clock_jump() {
    let mut state_machine = small(0, 9, 9);
    let time =
        |at, jumped, accepted| EntryTime { log_time: LogTime(at), clock_jumped: jumped, jump_accepted: accepted };
    let first = apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &[keyed("a", "x")])]);
    let second = apply_at(&mut state_machine, time(T0 + 1, true, false), &[batch((2, 0, 0), &[keyed("b", "x")])]);
    let month = T0 + 30 * 24 * HOUR;
    let trim = EntryBuilder::trim(Offset::ZERO, time(month, false, true));
    state_machine.apply(state_machine.applied().0.next(), Term(3), &EntryView::parse(trim).unwrap()).unwrap();
    let in_flight = Record { key_created_at: LogTime(T0 + 2), ..keyed("c", "x") };
    let third = apply_at(&mut state_machine, LogTime(month + 24 * HOUR), &[batch((2, 0, 1), &[in_flight])]);
    assert!(["a", "b", "c"].iter().all(|key| has_key(&state_machine, key)));
    assert_eq!(state_machine.producer_count(), 2);
    let runs = [first, second, third].map(|applied| applied.entry.keys);
    assert_eq!(Partition::restore("t/0", &state_machine.state_bytes(), runs).unwrap().state(), state_machine.state());
    apply_at(&mut state_machine, LogTime(month + 24 * HOUR + 1), &[batch((2, 0, 2), &[keyed("d", "x")])]);
    assert!(!has_key(&state_machine, "a") && !has_key(&state_machine, "b") && has_key(&state_machine, "c"));
    // The creator of `b` may already have used the accepted time.
    let copy = Record { key_created_at: LogTime(month - 1), ..keyed("b", "x") };
    let receipt = publish(&mut state_machine, (2, 0, 3), &[copy]).unwrap();
    assert_eq!(exceptions(&receipt), [(0, Err(Reason::KeyTooOld))]);
    apply_at(&mut state_machine, LogTime(month + 7 * 24 * HOUR + 1), &[batch((2, 0, 4), &[keyed("e", "x")])]);
    assert_eq!(state_machine.producer_count(), 1);
}

/// The partition was created during a clock jump, and has evicted nothing.
#[test]
fn accepting_a_jump_refuses_no_key_if_none_was_evicted() {
    let mut state_machine = small(9, 9, 9);
    let time =
        |at, jumped, accepted| EntryTime { log_time: LogTime(at), clock_jumped: jumped, jump_accepted: accepted };
    apply_at(&mut state_machine, time(T0 + 1, true, false), &[batch((1, 0, 0), &[keyed("a", "x")])]);
    let trim = EntryBuilder::trim(Offset::ZERO, time(T0 + 9, false, true));
    state_machine.apply(state_machine.applied().0.next(), Term(3), &EntryView::parse(trim).unwrap()).unwrap();
    let in_flight = Record { key_created_at: LogTime(T0 + 5), ..keyed("b", "x") };
    let receipt = publish(&mut state_machine, (1, 0, 1), &[in_flight]).unwrap();
    assert!(receipt.exceptions.is_empty());
}

/// A full window evicts keys at once. That must not refuse records that were in flight during the jump.
#[test]
fn keys_evicted_for_capacity_after_a_jump_keep_their_age() {
    let mut state_machine = small(1, 2, 9);
    let time =
        |at, jumped, accepted| EntryTime { log_time: LogTime(at), clock_jumped: jumped, jump_accepted: accepted };
    apply_at(&mut state_machine, LogTime(T0), &[batch((1, 0, 0), &[keyed("a", "x")])]);
    apply_at(&mut state_machine, LogTime(T0 + 3), &[batch((1, 0, 1), &[plain("x")])]);
    apply_at(&mut state_machine, time(T0 + 9, true, false), &[batch((1, 0, 2), &[keyed("b", "x")])]);
    let month = T0 + 30 * 24 * HOUR;
    let trim = EntryBuilder::trim(Offset::ZERO, time(month, false, true));
    state_machine.apply(state_machine.applied().0.next(), Term(3), &EntryView::parse(trim).unwrap()).unwrap();
    let in_flight = |key| Record { key_created_at: LogTime(T0 + 5), ..keyed(key, "x") };
    assert!(publish(&mut state_machine, (1, 0, 3), &[in_flight("c")]).unwrap().exceptions.is_empty());
    assert!(!has_key(&state_machine, "a"));
    assert!(publish(&mut state_machine, (1, 0, 4), &[in_flight("d")]).unwrap().exceptions.is_empty());
    // This evicted key was applied while expiry was paused.
    assert!(!has_key(&state_machine, "b"));
    assert_eq!(
        exceptions(&publish(&mut state_machine, (1, 0, 5), &[in_flight("e")]).unwrap()),
        [(0, Err(Reason::KeyTooOld))]
    );
}

#[test]
fn the_key_age_is_zero_if_a_restored_log_time_precedes_the_last_eviction() {
    let mut state = partition().state();
    (state.log_time_us, state.evicted_through_us) = (i64::MIN, T0);
    let restored = Partition::restore("default/orders/0", &prost::Message::encode_to_vec(&state), []).unwrap();
    assert_eq!(restored.key_age(LogTime(i64::MIN)), Some(std::time::Duration::ZERO));
}
