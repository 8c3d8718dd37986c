//! Tests of batching, pipelining and receipts.

use super::*;

#[test]
fn only_one_batch_is_in_flight_until_the_first_of_an_epoch_is_acknowledged() {
    let mut harness = Harness::new(ProducerConfig::default());
    harness.send("k", "a");
    harness.poll();
    assert!(harness.sent().is_empty(), "nothing is sent before the link is up");
    harness.link_up(1);
    harness.send("k", "b");
    harness.poll();
    let sent = harness.sent();
    assert_eq!(sent.len(), 1);
    harness.send("k", "c");
    harness.poll();
    assert!(harness.sent().is_empty());
    harness.respond(&sent[0], Ok(receipt(0)));
    let second = harness.sent();
    assert_eq!(second.len(), 1);
    assert_eq!(values(&second[0]), ["b", "c"], "queued records share a batch");
    assert_eq!(identity(&second[0]).base_sequence.0, 1);
}

#[test]
fn at_most_four_batches_are_in_flight_and_the_next_takes_all_queued_records() {
    let mut harness = Harness::established(ProducerConfig::default());
    for n in 0..6 {
        harness.send("k", &n.to_string());
        harness.poll();
    }
    let sent = harness.sent();
    assert_eq!(sent.len(), 4);
    assert_eq!(sent.iter().map(|batch| identity(batch).base_sequence.0).collect::<Vec<_>>(), [1, 2, 3, 4]);
    harness.respond(&sent[0], Ok(receipt(1)));
    let more = harness.sent();
    assert_eq!(values(&more[0]), ["4", "5"]);
}

#[test]
fn batches_respect_the_size_limit() {
    let config = ProducerConfig { batch_bytes: 4_096, ..ProducerConfig::default() };
    let mut harness = Harness::established(config);
    for _ in 0..10 {
        harness.send("k", &"x".repeat(1_000));
    }
    harness.poll();
    let sizes: Vec<usize> = harness.sent().iter().map(|batch| values(batch).len()).collect();
    assert_eq!(sizes, [3, 3, 3, 1]);
}

#[test]
fn a_batch_holds_records_of_one_priority_only() {
    use crate::core::record::Priority;
    let mut harness = Harness::established(ProducerConfig::default());
    harness.send("k", "a");
    harness.send_record(Record::new("b").key("k").priority(Priority::Core));
    harness.poll();
    let sent = harness.sent();
    assert_eq!(sent.len(), 2);
    let priority = |batch: &Transmit| BatchView::parse(batch.batch.clone()).expect("valid").header().priority;
    assert_eq!((priority(&sent[0]), priority(&sent[1])), (Priority::Normal, Priority::Core));
}

#[test]
fn each_record_gets_its_own_offset_and_a_duplicate_gets_the_original_offset() {
    let mut harness = Harness::established(ProducerConfig::default());
    let tokens: Vec<u64> = ["a", "b", "c", "d"].iter().map(|value| harness.send("k", value)).collect();
    harness.poll();
    let sent = harness.sent();
    let duplicate = v1::record_exception::Kind::DuplicateOf(3);
    let conflict = v1::record_exception::Kind::Refused(refusal(Reason::KeyConflict).into());
    let exceptions = vec![
        v1::RecordException { index: 1, kind: Some(duplicate) },
        v1::RecordException { index: 2, kind: Some(conflict) },
    ];
    harness.respond(&sent[0], Ok(v1::Receipt { exceptions, ..receipt(40) }));
    let offset = |outcome: Option<DeliveryResult>| {
        outcome.expect("resolved").map(|r| (r.offset.map(|o| o.0), r.duplicate_of.map(|o| o.0)))
    };
    assert_eq!(offset(harness.outcome(tokens[0])), Ok((Some(40), None)));
    assert_eq!(offset(harness.outcome(tokens[1])), Ok((Some(3), Some(3))));
    let refused = harness.outcome(tokens[2]).expect("resolved").expect_err("refused");
    assert_eq!((refused.reason(), refused.is_definite()), (Reason::KeyConflict, true));
    assert!(refused.refusal().subject.ends_with("/0, test"), "its partition is named: {}", refused.refusal().subject);
    assert_eq!(offset(harness.outcome(tokens[3])), Ok((Some(41), None)));
    assert_eq!(harness.core.buffered_records(), 0);
    assert_eq!(harness.core.buffered_bytes(), 0);
}

#[test]
fn a_retried_batch_whose_offsets_were_evicted_is_committed_without_an_offset() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Ok(v1::Receipt { duplicate_batch: true, offsets_known: false, ..receipt(0) }));
    let receipt = harness.outcome(token).expect("resolved").expect("committed");
    assert_eq!((receipt.offset, receipt.duplicate_of), (None, None));
}

#[test]
fn a_refusable_record_is_unresolved_if_its_batch_results_were_evicted() {
    let mut harness = Harness::established(ProducerConfig::default());
    let paid = Record::new("a").idempotency_key("paid");
    harness.core.send(harness.now, paid, 98, &mut harness.effects).expect("admitted");
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Ok(v1::Receipt { duplicate_batch: true, offsets_known: false, ..receipt(0) }));
    let error = harness.outcome(98).expect("resolved").expect_err("the log may have refused it");
    assert!(error.maybe_applied(), "{error}");
}

#[test]
fn a_full_buffer_refuses_records_until_one_completes() {
    let config = ProducerConfig { max_buffered_records: 2, ..ProducerConfig::default() };
    let mut harness = Harness::established(config);
    harness.send("k", "a");
    harness.send("k", "b");
    let refused = harness.core.send(harness.now, Record::new("c"), 99, &mut Vec::new()).expect_err("full");
    assert_eq!((refused.refusal.reason, refused.token), (Reason::Busy, 99));
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Ok(receipt(1)));
    harness.send("k", "c");
}

#[test]
fn an_oversized_record_is_refused_before_it_is_buffered() {
    let mut harness = Harness::established(ProducerConfig::default());
    let huge = Record::new(vec![0; 2 << 20]);
    let refused = harness.core.send(harness.now, huge, 9, &mut Vec::new()).expect_err("too large");
    assert_eq!(refused.refusal.reason, Reason::TooLarge);
    assert_eq!(harness.core.buffered_records(), 0);
}

#[test]
fn records_of_one_key_share_a_partition_and_records_without_keys_stick_to_one_per_batch() {
    let core = ProducerCore::new(ProducerConfig::default(), BatchOptions::default(), routes(3, 1, 1), ProducerId(5), 1);
    let mut harness = Harness { core, ..Harness::new(ProducerConfig::default()) };
    for n in 0..3 {
        harness.send_record(Record::new(n.to_string()));
    }
    harness.poll();
    harness.link_up(1);
    let first = harness.sent();
    assert_eq!(first.len(), 1, "one batch for one partition");
    assert_eq!(values(&first[0]).len(), 3);
    harness.send_record(Record::new("3"));
    harness.poll();
    let second = harness.sent();
    assert_ne!(second[0].partition, first[0].partition, "the next batch goes to the next partition");
}

#[test]
fn records_without_a_key_avoid_a_silent_partition_even_after_its_records_have_expired() {
    let core = ProducerCore::new(ProducerConfig::default(), BatchOptions::default(), routes(2, 1, 1), ProducerId(5), 1);
    let mut harness = Harness { core, ..Harness::new(ProducerConfig::default()) };
    let silent = harness.core.sticky_partition();
    harness.send_record(Record::new("lost"));
    harness.poll();
    harness.link_up(1);
    assert_eq!(harness.sent()[0].partition, silent);
    for second in 0..30 {
        harness.advance(Duration::from_secs(1));
        harness.send_record(Record::new("next"));
        harness.poll();
        let sent = harness.sent();
        assert!(sent.len() == 1 && sent[0].partition != silent, "after {second} s: {sent:?}");
        harness.respond(&sent[0], Ok(receipt(second)));
    }
    harness.core.on_routes(routes(2, 1, 2), &mut harness.effects);
    harness.send_record(Record::new("busy"));
    harness.poll();
    assert_eq!(harness.core.sticky_partition(), silent, "it has a new leader");
}

#[test]
fn records_without_a_key_avoid_an_idle_partition_whose_leader_is_unreachable() {
    let mut two_leaders = TopicRoutes::clone(&routes(2, 1, 1));
    two_leaders.partitions.entry(PartitionNo(1)).and_modify(|route| route.leader = Some(NodeId(2)));
    let core =
        ProducerCore::new(ProducerConfig::default(), BatchOptions::default(), Arc::new(two_leaders), ProducerId(5), 1);
    let mut harness = Harness { core, ..Harness::new(ProducerConfig::default()) };
    assert_eq!(harness.core.sticky_partition(), PartitionNo(0));
    harness.link_lost(1);
    assert_eq!(harness.core.sticky_partition(), PartitionNo(1));
}

#[test]
fn an_idle_producer_begins_a_new_epoch() {
    let mut harness = Harness::established(ProducerConfig::default());
    harness.advance(Duration::from_secs(479));
    harness.send("k", "a");
    harness.poll();
    let sent = harness.sent();
    assert_eq!((identity(&sent[0]).epoch.0, identity(&sent[0]).base_sequence.0), (0, 1));
    harness.respond(&sent[0], Ok(receipt(1)));
    harness.advance(Duration::from_secs(480));
    harness.send("k", "b");
    harness.poll();
    let sent = harness.sent();
    assert_eq!((identity(&sent[0]).epoch.0, identity(&sent[0]).base_sequence.0), (2, 0));
}

#[test]
fn the_same_calls_give_the_same_effects() {
    let run = || {
        let mut harness = Harness::established(ProducerConfig::default());
        harness.send("k", "a");
        harness.poll();
        harness.link_lost(1);
        for _ in 0..4 {
            harness.advance_to_deadline();
            harness.link_lost(1);
        }
        (format!("{:?}", harness.effects), harness.now)
    };
    assert_eq!(run(), run());
}
