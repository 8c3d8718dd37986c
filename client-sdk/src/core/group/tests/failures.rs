//! Nacks, key order, crashes and dead letters.

use super::*;

#[test]
fn a_nack_holds_back_later_records_of_its_key_until_it_is_acknowledged() {
    for takeover in [false, true] {
        let mut rig = Rig::new(config(), &["a-ab-a"]);
        let [keyed, keyless] = [rig.take(), rig.take()];
        rig.nack(keyed, 5 * SECOND);
        rig.nack(keyless, 60 * SECOND);
        rig.pass(SECOND);
        if takeover {
            rig.crash();
        }
        assert_eq!(offsets(&rig.take_all()), [3, 4]);
        rig.pass(4 * SECOND - millis(1));
        assert!(rig.next().is_none());
        rig.pass(millis(1));
        let retry = rig.take_all();
        assert_eq!((offsets(&retry), retry[0].attempt()), (vec![0], 2));
        rig.ack_all(retry);
        assert_eq!(offsets(&rig.take_all()), [2, 5]);
    }
}

#[test]
fn failed_records_of_one_key_return_in_offset_order() {
    let mut rig = Rig::new(config(), &["aa"]);
    let [first, second] = [rig.take(), rig.take()];
    rig.nack(second, SECOND);
    rig.nack(first, 2 * SECOND);
    rig.pass(2 * SECOND);
    for expected in [0, 1] {
        let retry = rig.take_all();
        assert_eq!(offsets(&retry), [expected]);
        rig.ack_all(retry);
    }
}

#[test]
fn exclusive_keys_allow_one_outstanding_record_per_key() {
    let mut rig = Rig::new(config(), &["aab--a"]);
    rig.core.set_exclusive_keys();
    for expected in [&[0, 2, 3, 4][..], &[1], &[5]] {
        let round = rig.take_all();
        assert_eq!(offsets(&round), expected);
        rig.ack_all(round);
    }
}

#[test]
fn the_backoff_doubles_and_the_last_nack_makes_a_dead_letter() {
    let mut rig = Rig::new(GroupConfig { max_deliveries: 4, retry_max: 3 * SECOND, ..config() }, &["aa"]);
    for delay in [1, 2, 3] {
        let delivery = rig.take();
        rig.nack(delivery, None);
        rig.pass(delay * SECOND - millis(1));
        assert!(rig.next().is_none());
        rig.pass(millis(1));
    }
    let last = rig.take();
    rig.nack(last, None);
    assert_eq!((offsets(&rig.take_all()), rig.progress().offset), (vec![1], Some(1)));
    let letters: Vec<_> = rig.dead_letters.values().map(|l| (l.offset, l.attempts, l.failures.len())).collect();
    assert_eq!(letters, [(Offset(0), 4, 4)]);
}

#[test]
fn a_dead_letter_is_published_after_its_decision_and_finished_by_the_next_owner() {
    let mut rig = Rig::new(config(), &["aa"]);
    let delivery = rig.take();
    rig.stuck = is_commit;
    rig.core.dead_letter(rig.now, delivery, "malformed");
    rig.pass(SECOND);
    assert!(rig.dead_letters.is_empty());

    rig.stuck = |request| matches!(request, Request::DeadLetter { .. });
    assert!(rig.next().is_none(), "the key is held until the dead letter is stored");
    let publish = |rig: &Rig| *rig.requests.iter().find(|(_, request)| (rig.stuck)(request)).unwrap().0;
    rig.respond(publish(&rig), Err(refusal(Reason::Unreachable)));
    rig.pass(SECOND);
    let id = publish(&rig);
    rig.stuck = |_| false;
    rig.serve(id);
    assert_eq!(rig.dead_letters.len(), 1);
    rig.crash();
    assert_eq!((offsets(&rig.take_all()), rig.progress().offset, rig.dead_letters.len()), (vec![1], Some(1), 1));
}

#[test]
fn a_dropped_delivery_returns_without_a_stored_failure() {
    let mut rig = Rig::new(config(), &["aa"]);
    let delivery = rig.take();
    rig.core.abandon(rig.now, delivery);
    assert!(rig.next().is_none());
    rig.pass(SECOND);
    assert!(rig.progress().retries.is_empty());
    let again = rig.take_all();
    assert_eq!((offsets(&again), again[0].attempt()), (vec![0], 2));
}

#[test]
fn a_record_that_crashes_its_consumers_is_dead_lettered_and_no_other_is() {
    let mut rig = Rig::new(GroupConfig { max_deliveries: 3, ..config() }, &["ab", "cd"]);
    let mut crashes = 0;
    while let Some(delivery) = rig.next().map(Result::unwrap) {
        if (delivery.record().partition, delivery.record().offset) == (P0, Offset(0)) {
            crashes += 1;
            assert!(crashes < 10);
            rig.crash();
        } else {
            rig.ack_all(vec![delivery]);
        }
    }
    let letters: Vec<_> = rig.dead_letters.values().map(|l| (l.partition, l.offset, l.attempts)).collect();
    assert_eq!(letters, [(P0, Offset(0), 3)]);
    assert!(rig.partitions.iter().all(|partition| partition.progress.offset == Some(2)));
}

#[test]
fn slow_records_beside_a_crashing_one_are_not_dead_lettered() {
    let mut rig = Rig::new(GroupConfig { max_deliveries: 5, ..config() }, &["ab", "cd"]);
    for _ in 0..30 {
        let deliveries = rig.take_all();
        if deliveries.iter().any(|one| (one.record().partition, one.record().offset) == (P0, Offset(0))) {
            rig.crash();
        } else {
            rig.ack_all(deliveries);
        }
    }
    let letters: Vec<_> = rig.dead_letters.values().map(|letter| (letter.partition, letter.offset)).collect();
    assert_eq!(letters, [(P0, Offset(0))]);
    assert!(rig.partitions.iter().all(|partition| partition.progress.offset == Some(2)));
}

#[test]
fn a_suspect_is_not_delivered_beside_a_record_with_fewer_attempts() {
    let mut rig = Rig::new(GroupConfig { max_deliveries: 3, ..config() }, &["ab"]);
    for _ in 0..2 {
        let _first = rig.take();
        rig.pass(SECOND);
        rig.crash();
    }
    let suspect = rig.take_all();
    assert_eq!(offsets(&suspect), [0]);
    rig.ack_all(suspect);
    assert_eq!(offsets(&rig.take_all()), [1]);
}

#[test]
fn deliveries_that_are_counted_first_do_not_wait_for_acknowledgements() {
    let mut rig = Rig::new(config(), &[&"a".repeat(100)]);
    for _ in 0..2 {
        rig.run();
        rig.crash();
    }
    for offset in 0..100 {
        assert_eq!(rig.take().record().offset, Offset(offset));
        assert_eq!(rig.partitions[0].progress.attempts.last_key_value(), Some((&offset, &1)));
    }
}

#[test]
fn a_slow_delivery_is_reported_until_it_is_extended() {
    let mut rig = Rig::new(GroupConfig { max_processing: 2 * SECOND, ..config() }, &["a"]);
    let delivery = rig.take();
    rig.events.clear();
    rig.pass(4 * SECOND);
    assert_eq!(rig.heartbeat.slow, [v1::SlowDelivery { partition: 0, offset: 0, elapsed_ms: 4_000 }]);
    assert_eq!(rig.events, [GroupEvent::Slow { partition: P0, offset: Offset(0) }]);
    rig.core.extend(rig.now, &delivery);
    rig.pass(SECOND);
    assert_eq!(rig.heartbeat.slow, []);
}
