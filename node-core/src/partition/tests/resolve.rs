//! Outcomes of keys (I8).

use proptest::prelude::*;
use quorate_proto::entry::KeyToResolve;
use quorate_proto::hash::{key_hash, payload_hash};

use super::*;

fn key_query(key: &str, created_at: i64) -> KeyToResolve {
    KeyToResolve { key: key_hash(key.as_bytes()), created_at: LogTime(created_at) }
}

fn resolve_at(state_machine: &mut Partition, time: i64, keys: &[KeyToResolve]) -> Applied {
    let keys: Vec<_> = keys.iter().map(|key| (BatchMeta::default(), *key)).collect();
    let view = EntryView::parse(EntryBuilder::resolve(&keys, LogTime(time))).unwrap();
    state_machine.apply(state_machine.applied().0.next(), Term(3), &view).unwrap()
}

/// All keys of these tests are in memory.
fn outcome_of(state_machine: &Partition, query: &KeyToResolve) -> KeyStatus {
    state_machine.key_outcome(query, &KeyIndexResults::new()).expect("nothing is in the key index")
}

fn resolve(state_machine: &mut Partition, key: &str) -> KeyStatus {
    let time = state_machine.log_time().0.max(T0) + SECOND;
    resolve_at(state_machine, time, &[key_query(key, 0)]).key_outcomes[0]
}

#[test]
fn resolving_an_unseen_key_voids_it_and_refuses_late_records() {
    let mut state_machine = partition();
    assert_eq!(outcome_of(&state_machine, &key_query("k", 0)), KeyStatus::Unseen);
    let applied = resolve_at(&mut state_machine, T0, &[key_query("k", 0), key_query("k", 0)]);
    assert_eq!(applied.key_outcomes, [KeyStatus::Void, KeyStatus::Void]);
    assert!(applied.outcomes.is_empty() && applied.entry.batches.is_empty());
    assert_eq!(outcome_of(&state_machine, &key_query("k", 0)), KeyStatus::Void);
    let receipt = publish(&mut state_machine, (1, 0, 0), &[keyed("k", "late"), plain("other")]).unwrap();
    assert_eq!(exceptions(&receipt), [(0, Err(Reason::KeyVoid))]);
    assert_eq!(state_machine.high_watermark(), Offset(1));
    assert_eq!(resolve(&mut state_machine, "k"), KeyStatus::Void, "a repeated resolve changes nothing");
    assert_eq!(state_machine.key_count(), 1);
}

#[test]
fn a_committed_key_stays_committed_at_its_first_offset() {
    let mut state_machine = partition();
    publish(&mut state_machine, (1, 0, 0), &[plain("x"), keyed("k", "a")]).unwrap();
    let applied = resolve_at(&mut state_machine, T0 + MINUTE, &[key_query("k", 0)]);
    assert_eq!(applied.key_outcomes, [KeyStatus::Committed(Offset(1), payload_hash(None, b"a"))]);
    assert!(applied.entry.keys.is_empty(), "nothing was added to the window");
    assert_eq!(exceptions(&publish(&mut state_machine, (1, 0, 2), &[keyed("k", "a")]).unwrap()), [(0, Ok(1))]);
}

#[test]
fn a_possibly_evicted_key_is_not_voided() {
    let mut state_machine = small(1, 2, 10);
    for (i, key) in ["a", "b", "c"].into_iter().enumerate() {
        let time = LogTime(T0 + i as i64 * SECOND);
        apply_at(&mut state_machine, time, &[batch((1, 0, i as u64), &[keyed(key, "x")])]);
    }
    assert_eq!(state_machine.keys_evicted_through(), LogTime(T0), "`a` was evicted");
    // `a` is in the log, so it must not be voided, with or without its creation time.
    for created_at in [0, T0 - HOUR, T0] {
        let applied = resolve_at(&mut state_machine, T0 + MINUTE, &[key_query("a", created_at)]);
        assert_eq!(applied.key_outcomes, [KeyStatus::Evicted], "created at {created_at}");
        assert!(applied.entry.keys.is_empty());
    }
    // A key created later would still be in the window.
    assert_eq!(
        resolve_at(&mut state_machine, T0 + MINUTE, &[key_query("new", T0 + 1)]).key_outcomes,
        [KeyStatus::Void]
    );
}

#[test]
fn a_dated_record_stays_refused_after_its_void_is_evicted() {
    let mut state_machine = small(0, 10, 10);
    resolve_at(&mut state_machine, T0, &[key_query("k", T0 - HOUR)]);
    let late = T0 + 24 * HOUR + 1;
    apply_at(&mut state_machine, LogTime(late), &[batch((1, 0, 0), &[keyed("other", "x")])]);
    assert_eq!(outcome_of(&state_machine, &key_query("k", T0 - HOUR)), KeyStatus::Evicted);
    let copy = Record { key_created_at: LogTime(T0 - HOUR), ..keyed("k", "late") };
    let receipt = publish(&mut state_machine, (1, 0, 1), &[copy]).unwrap();
    assert_eq!(exceptions(&receipt), [(0, Err(Reason::KeyTooOld))]);
}

/// One step of a history over a few keys.
#[derive(Clone, Debug)]
enum Step {
    Publish(u8),
    Resolve(u8),
    Wait(i64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![(0u8..6).prop_map(Step::Publish), (0u8..6).prop_map(Step::Resolve), (0..9 * HOUR).prop_map(Step::Wait)]
}

/// Applies a history, starting at sequence `next`. Returns the resolved outcomes and the key runs, in order.
fn play(state_machine: &mut Partition, steps: &[Step], next: &mut u64, now: &mut i64) -> (Vec<KeyStatus>, Vec<Bytes>) {
    let (mut outcomes, mut runs) = (Vec::new(), Vec::new());
    for step in steps {
        *now += 1;
        let applied = match step {
            Step::Wait(span) => {
                *now += span;
                continue;
            }
            Step::Publish(key) => {
                let bytes = batch((1, 0, *next), &[keyed(&format!("k{key}"), "v")]);
                *next += 1;
                apply_at(state_machine, LogTime(*now), &[bytes])
            }
            Step::Resolve(key) => resolve_at(state_machine, *now, &[key_query(&format!("k{key}"), *now - 1)]),
        };
        outcomes.extend(&applied.key_outcomes);
        runs.push(applied.entry.keys);
    }
    (outcomes, runs)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn voids_survive_a_restart_at_any_point(
        steps in prop::collection::vec(any_step(), 1..60),
        cut in any::<prop::sample::Index>(),
    ) {
        let limits = PartitionLimits { keys_min: 1, keys_max: 4, producers_max: 4 };
        let cut = cut.index(steps.len() + 1);
        let (mut whole, mut next, mut now) = (Partition::with_limits("t/0", START, limits), 0, T0);
        let (_, runs) = play(&mut whole, &steps[..cut], &mut next, &mut now);
        let state = whole.state_bytes();
        let mut restored = Partition::restore_with_limits("t/0", &state, on_disk(runs), limits).unwrap();
        let (mut next_again, mut now_again) = (next, now);
        let one = play(&mut whole, &steps[cut..], &mut next, &mut now);
        let two = play(&mut restored, &steps[cut..], &mut next_again, &mut now_again);
        prop_assert_eq!(one, two);
        prop_assert_eq!(whole.state(), restored.state());
    }

    #[test]
    fn an_outcome_is_final_within_the_window(steps in prop::collection::vec(any_step(), 1..60)) {
        let mut machine = partition();
        let (mut now, mut next) = (T0, 0);
        let mut decided: std::collections::BTreeMap<u8, KeyStatus> = std::collections::BTreeMap::new();
        for step in steps.iter().filter(|step| !matches!(step, Step::Wait(_))) {
            let before = machine.high_watermark();
            let (told, _) = play(&mut machine, std::slice::from_ref(step), &mut next, &mut now);
            let (key, outcome) = match step {
                Step::Resolve(key) => (*key, told[0]),
                Step::Publish(key) => {
                    let outcome = outcome_of(&machine, &key_query(&format!("k{key}"), 0));
                    let is_new = machine.high_watermark() > before;
                    prop_assert!(!is_new || matches!(outcome, KeyStatus::Committed(offset, _) if offset == before));
                    (*key, outcome)
                }
                Step::Wait(_) => unreachable!("left out"),
            };
            prop_assert_ne!(outcome, KeyStatus::Unseen);
            prop_assert_eq!(*decided.entry(key).or_insert(outcome), outcome, "{:?}", step);
        }
    }
}
