//! Tests of the `OnGap` and `OnRefusal` policies.

use super::super::{OnGap, OnRefusal};
use super::*;

fn with(on_gap: OnGap) -> Harness {
    Harness::established(ProducerConfig { on_gap, ..ProducerConfig::default() })
}

/// Abandons an in-flight record with key "k", then sends records with keys "k" and "other".
fn gap(harness: &mut Harness) -> (u64, u64) {
    harness.send("k", "lost");
    harness.poll();
    harness.sent();
    harness.advance(ms(15_000));
    let same = harness.send("k", "same key");
    let other = harness.send("other", "other key");
    harness.poll();
    (same, other)
}

#[test]
fn halt_key_holds_back_later_records_of_the_key_until_it_is_released() {
    let mut harness = with(OnGap::HaltKey);
    let (same, _) = gap(&mut harness);
    assert_eq!(values(&harness.sent()[0]), ["other key"]);
    let error = harness.outcomes[&same].clone().expect_err("not sent");
    assert_eq!((error.reason(), error.is_definite()), (Reason::RefusedUnsafe, true));
    harness.core.release_key(&"k".into());
    harness.send("k", "after release");
    harness.poll();
    harness.link_up(1);
    assert_eq!(harness.core.buffered_records(), 2);
}

#[test]
fn halt_producer_holds_back_everything_until_it_is_released() {
    let mut harness = with(OnGap::HaltProducer);
    let (same, other) = gap(&mut harness);
    assert!(harness.sent().is_empty());
    assert!(harness.outcomes[&same].is_err() && harness.outcomes[&other].is_err());
    harness.core.release_all();
    harness.send("k", "again");
    harness.poll();
    assert_eq!(values(&harness.sent()[0]), ["again"]);
}

#[test]
fn continue_lets_later_records_through() {
    let mut harness = with(OnGap::Continue);
    gap(&mut harness);
    assert_eq!(values(&harness.sent()[0]), ["same key", "other key"]);
}

#[test]
fn records_without_a_record_key_go_on_after_a_gap() {
    let mut harness = with(OnGap::HaltKey);
    gap(&mut harness);
    let sent = harness.sent();
    harness.respond(&sent[0], Ok(receipt(5)));
    harness.send_record(Record::new("keyless"));
    harness.poll();
    assert_eq!(values(&harness.sent()[0]), ["keyless"]);
}

#[test]
fn a_permanently_refused_batch_fails_and_later_batches_continue_in_a_new_epoch() {
    let mut harness = with(OnGap::HaltKey);
    let bad = harness.send("bad", "a");
    harness.poll();
    let behind = harness.send("good", "b");
    let held = harness.send("bad", "c");
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Err(refusal(Reason::BadBatch)));
    harness.respond(&sent[1], Err(refusal(Reason::OutOfSequence)));
    let again = harness.sent();
    assert_eq!(values(&again[0]), ["b"]);
    assert_eq!((identity(&again[0]).epoch.0, identity(&again[0]).base_sequence.0), (2, 0));
    harness.respond(&again[0], Ok(receipt(1)));
    assert_eq!(harness.outcome(bad).expect("ended").expect_err("refused").reason(), Reason::BadBatch);
    assert_eq!(harness.outcome(held).expect("ended").expect_err("not sent").reason(), Reason::RefusedUnsafe);
    assert!(harness.outcome(behind).expect("resolved").is_ok());
}

/// Lets a record with key "k" time out while a newer one with `key` is in flight. Returns both tokens.
fn gap_before(harness: &mut Harness, key: &str) -> (u64, u64) {
    let lost = harness.send("k", "lost");
    harness.poll();
    harness.advance(ms(5_000));
    let younger = harness.send(key, "younger");
    harness.poll();
    assert_eq!(harness.sent().len(), 2);
    harness.advance(ms(10_000));
    assert!(harness.outcome(lost).expect("its deadline").expect_err("no answer").maybe_applied());
    (lost, younger)
}

#[test]
fn a_key_is_halted_as_soon_as_its_record_is_unresolved_and_stays_released() {
    let mut harness = with(OnGap::HaltKey);
    let (_, younger) = gap_before(&mut harness, "other");
    assert!(harness.outcome(younger).is_none(), "it has time left");
    let next = harness.send("k", "too early");
    harness.poll();
    assert_eq!(harness.outcome(next).expect("ended").expect_err("not sent").reason(), Reason::RefusedUnsafe);
    harness.core.release_key(&"k".into());
    harness.advance(ms(5_000));
    assert!(harness.outcome(younger).is_some(), "both are abandoned");
    harness.send("k", "released");
    harness.poll();
    assert_eq!(values(&harness.sent()[0]), ["released"]);
}

/// The application may void the first record at this point.
#[test]
fn an_in_flight_record_is_not_retried_past_a_gap_that_halts_it() {
    for (on_gap, key) in [(OnGap::HaltKey, "k"), (OnGap::HaltProducer, "other")] {
        let mut harness = with(on_gap);
        let (_, younger) = gap_before(&mut harness, key);
        assert!(harness.outcome(younger).expect("abandoned too").expect_err("no answer").maybe_applied());
        harness.route(2, 9);
        harness.link_up(2);
        assert!(harness.sent().is_empty());
    }
}

#[test]
fn a_record_abandoned_as_unreachable_halts_its_key() {
    let mut harness = with(OnGap::HaltKey);
    let lost = harness.send("k", "lost");
    harness.poll();
    for _ in 0..100 {
        for sent in harness.sent() {
            harness.respond(&sent, Err(refusal(Reason::Unreachable).with_unknown_outcome()));
        }
        harness.advance(ms(100));
    }
    assert_eq!(harness.outcome(lost).expect("retries ran out").expect_err("no answer").reason(), Reason::Unreachable);
    let later = harness.send("k", "later");
    harness.poll();
    assert!(harness.sent().is_empty());
    assert_eq!(harness.outcome(later).expect("ended").expect_err("not sent").reason(), Reason::RefusedUnsafe);
}

/// Sends a batch with a record that may be refused, and queues one with its record key and one with another.
fn behind_a_refusable_record() -> (Harness, Transmit, u64) {
    let config = ProducerConfig { on_refusal: OnRefusal::HaltKey, ..ProducerConfig::default() };
    let mut harness = Harness::established(config);
    harness.send_record(Record::new("refusable").key("k").idempotency_key("id"));
    harness.send("k", "same batch");
    harness.poll();
    let batch = harness.sent().remove(0);
    assert!(BatchView::parse(batch.batch.clone()).expect("valid").header().halt_keys);
    let same = harness.send("k", "same key");
    harness.send("other", "other key");
    harness.poll();
    assert!(harness.sent().is_empty(), "a later batch could pass the refused record");
    (harness, batch, same)
}

#[test]
fn no_record_passes_a_refused_one_of_its_key_across_a_failover() {
    let (mut harness, _, same) = behind_a_refusable_record();
    harness.route(2, 2);
    harness.link_up(2);
    let resent = harness.sent();
    assert_eq!(resent.iter().map(values).collect::<Vec<_>>(), [["refusable", "same batch"]]);
    let refused = |index, reason| v1::RecordException {
        index,
        kind: Some(v1::record_exception::Kind::Refused(refusal(reason).into())),
    };
    let exceptions = vec![refused(0, Reason::KeyConflict), refused(1, Reason::RefusedUnsafe)];
    harness.respond(&resent[0], Ok(v1::Receipt { exceptions, ..receipt(1) }));
    assert_eq!(values(&harness.sent()[0]), ["other key"]);
    assert_eq!(harness.outcomes[&same].clone().expect_err("halted").reason(), Reason::RefusedUnsafe);

    harness.core.release_key(&"k".into());
    harness.send("k", "released");
    harness.poll();
    assert_eq!(values(&harness.sent()[0]), ["released"]);
}

#[test]
fn a_receipt_without_results_halts_the_keys_that_may_have_been_refused() {
    let (mut harness, batch, same) = behind_a_refusable_record();
    harness.respond(&batch, Ok(v1::Receipt { duplicate_batch: true, ..receipt(0) }));
    assert_eq!(values(&harness.sent()[0]), ["other key"]);
    let is_definite = |token| harness.outcomes[&token].clone().expect_err("no receipt").is_definite();
    assert_eq!([same - 2, same - 1, same].map(is_definite), [false, false, true]);
}

#[test]
fn an_accepted_record_halts_nothing() {
    let (mut harness, batch, _) = behind_a_refusable_record();
    harness.respond(&batch, Ok(receipt(1)));
    assert_eq!(values(&harness.sent()[0]), ["same key", "other key"]);
}
