//! Tests of the `OnGap` policies.

use super::super::OnGap;
use super::*;

fn with(on_gap: OnGap) -> Bench {
    Bench::established(ProducerConfig { on_gap, ..ProducerConfig::default() })
}

/// Abandons an in-flight record with key "k", then sends records with keys "k" and "other".
fn gap(bench: &mut Bench) -> (u64, u64) {
    bench.send("k", "lost");
    bench.pump();
    bench.sent();
    bench.pass(ms(15_000));
    let same = bench.send("k", "same key");
    let other = bench.send("other", "other key");
    bench.pump();
    (same, other)
}

#[test]
fn halt_key_holds_back_later_records_of_the_key_until_it_is_released() {
    let mut bench = with(OnGap::HaltKey);
    let (same, _) = gap(&mut bench);
    assert_eq!(values(&bench.sent()[0]), ["other key"]);
    let error = bench.outcomes[&same].clone().expect_err("not sent");
    assert_eq!((error.reason(), error.decisive()), (Reason::RefusedUnsafe, true));
    bench.core.release(&"k".into());
    bench.send("k", "after release");
    bench.pump();
    bench.up(1);
    assert_eq!(bench.core.waiting(), 2);
}

#[test]
fn halt_producer_holds_back_everything_until_it_is_released() {
    let mut bench = with(OnGap::HaltProducer);
    let (same, other) = gap(&mut bench);
    assert!(bench.sent().is_empty());
    assert!(bench.outcomes[&same].is_err() && bench.outcomes[&other].is_err());
    bench.core.release_all();
    bench.send("k", "again");
    bench.pump();
    assert_eq!(values(&bench.sent()[0]), ["again"]);
}

#[test]
fn continue_lets_later_records_through() {
    let mut bench = with(OnGap::Continue);
    gap(&mut bench);
    assert_eq!(values(&bench.sent()[0]), ["same key", "other key"]);
}

#[test]
fn records_without_a_record_key_go_on_after_a_gap() {
    let mut bench = with(OnGap::HaltKey);
    gap(&mut bench);
    let sent = bench.sent();
    bench.answer(&sent[0], Ok(receipt(5)));
    bench.offer(Record::new("keyless"));
    bench.pump();
    assert_eq!(values(&bench.sent()[0]), ["keyless"]);
}

#[test]
fn a_permanently_refused_batch_fails_and_later_batches_continue_in_a_new_epoch() {
    let mut bench = with(OnGap::HaltKey);
    let bad = bench.send("bad", "a");
    bench.pump();
    let behind = bench.send("good", "b");
    let held = bench.send("bad", "c");
    bench.pump();
    let sent = bench.sent();
    bench.answer(&sent[0], Err(refusal(Reason::BadBatch)));
    bench.answer(&sent[1], Err(refusal(Reason::OutOfSequence)));
    let again = bench.sent();
    assert_eq!(values(&again[0]), ["b"]);
    assert_eq!((identity(&again[0]).epoch.0, identity(&again[0]).base_sequence.0), (2, 0));
    bench.answer(&again[0], Ok(receipt(1)));
    assert_eq!(bench.outcome(bad).expect("ended").expect_err("refused").reason(), Reason::BadBatch);
    assert_eq!(bench.outcome(held).expect("ended").expect_err("not sent").reason(), Reason::RefusedUnsafe);
    assert!(bench.outcome(behind).expect("resolved").is_ok());
}

/// Lets a record with key "k" time out while a newer one with `key` is in flight. Returns both tokens.
fn gap_before(bench: &mut Bench, key: &str) -> (u64, u64) {
    let lost = bench.send("k", "lost");
    bench.pump();
    bench.pass(ms(5_000));
    let younger = bench.send(key, "younger");
    bench.pump();
    assert_eq!(bench.sent().len(), 2);
    bench.pass(ms(10_000));
    assert!(bench.outcome(lost).expect("its deadline").expect_err("no answer").maybe_applied());
    (lost, younger)
}

#[test]
fn a_key_is_halted_as_soon_as_its_record_is_unresolved_and_stays_released() {
    let mut bench = with(OnGap::HaltKey);
    let (_, younger) = gap_before(&mut bench, "other");
    assert!(bench.outcome(younger).is_none(), "it has time left");
    let next = bench.send("k", "too early");
    bench.pump();
    assert_eq!(bench.outcome(next).expect("ended").expect_err("not sent").reason(), Reason::RefusedUnsafe);
    bench.core.release(&"k".into());
    bench.pass(ms(5_000));
    assert!(bench.outcome(younger).is_some(), "both are abandoned");
    bench.send("k", "released");
    bench.pump();
    assert_eq!(values(&bench.sent()[0]), ["released"]);
}

/// The application may void the first record at this point.
#[test]
fn an_in_flight_record_is_not_retried_past_a_gap_that_halts_it() {
    for (on_gap, key) in [(OnGap::HaltKey, "k"), (OnGap::HaltProducer, "other")] {
        let mut bench = with(on_gap);
        let (_, younger) = gap_before(&mut bench, key);
        assert!(bench.outcome(younger).expect("abandoned too").expect_err("no answer").maybe_applied());
        bench.route(2, 9);
        bench.up(2);
        assert!(bench.sent().is_empty());
    }
}

#[test]
fn a_record_abandoned_as_unreachable_halts_its_key() {
    let mut bench = with(OnGap::HaltKey);
    let lost = bench.send("k", "lost");
    bench.pump();
    for _ in 0..100 {
        for sent in bench.sent() {
            bench.answer(&sent, Err(refusal(Reason::Unreachable).of_unknown_fate()));
        }
        bench.pass(ms(100));
    }
    assert_eq!(bench.outcome(lost).expect("retries ran out").expect_err("no answer").reason(), Reason::Unreachable);
    let later = bench.send("k", "later");
    bench.pump();
    assert!(bench.sent().is_empty());
    assert_eq!(bench.outcome(later).expect("ended").expect_err("not sent").reason(), Reason::RefusedUnsafe);
}
