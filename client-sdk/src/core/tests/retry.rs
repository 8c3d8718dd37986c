//! Tests of retries, route updates and timeouts.

use quorate_proto::ids::Offset;

use super::*;

/// Sends four batches of one record each.
fn send_four_batches(harness: &mut Harness) -> (Vec<u64>, Vec<Transmit>) {
    let tokens = ["a", "b", "c", "d"].map(|value| {
        let token = harness.send("k", value);
        harness.poll();
        token
    });
    (tokens.to_vec(), harness.sent())
}

#[test]
fn a_pushed_route_sends_everything_pending_to_the_new_leader_at_once_and_in_order() {
    let mut harness = Harness::established(ProducerConfig::default());
    let (_, sent) = send_four_batches(&mut harness);
    harness.route(2, 2);
    harness.link_up(2);
    let again = harness.sent();
    assert_eq!(
        again.iter().map(|batch| batch.batch.clone()).collect::<Vec<_>>(),
        sent.iter().map(|b| b.batch.clone()).collect::<Vec<_>>()
    );
    assert!(again.iter().all(|batch| batch.node == NodeId(2) && batch.is_retry));
}

#[test]
fn a_late_receipt_from_the_old_leader_counts_and_a_late_refusal_does_not() {
    let mut harness = Harness::established(ProducerConfig::default());
    let (tokens, sent) = send_four_batches(&mut harness);
    harness.route(2, 2);
    harness.link_up(2);
    harness.respond(&sent[0], Ok(receipt(1)));
    harness.respond(&sent[1], Err(refusal(Reason::NotLeader)));
    assert_eq!(harness.sent().len(), 4, "the refusal caused no retry");
    assert!(harness.outcome(tokens[0]).expect("resolved").is_ok());
    assert!(harness.outcome(tokens[1]).is_none());
}

#[test]
fn only_batches_sent_after_the_release_are_flagged() {
    let late = |released: Option<u64>| {
        let mut harness = Harness::established(ProducerConfig::default());
        harness.send("k", "a");
        harness.poll();
        let sent = harness.sent();
        harness.now += ms(10);
        let refused = refusal(Reason::NotLeader).with_leader(Some(NodeId(2))).released_ago(released.map(ms));
        harness.respond(&sent[0], Err(refused));
        harness.link_up(2);
        let again = harness.sent();
        assert!(again[0].is_retry && !sent[0].sent_after_release);
        again[0].sent_after_release
    };
    assert_eq!([late(None), late(Some(9)), late(Some(10)), late(Some(11))], [false, false, false, true]);
}

#[test]
fn a_batch_refused_by_the_successor_counts_as_sent_after_the_release() {
    let late = |handed_over: bool| {
        let mut harness = Harness::established(ProducerConfig::default());
        if handed_over {
            harness.handed_over(2, 2);
        } else {
            harness.route(2, 2);
        }
        harness.send("k", "a");
        harness.poll();
        harness.link_up(2);
        let sent = harness.sent();
        assert_eq!(sent[0].node, NodeId(2));
        harness.respond(&sent[0], Err(refusal(Reason::Fenced).retry_after(ms(5))));
        while harness.effects.iter().all(|effect| !matches!(effect, Effect::Transmit(_))) {
            assert!(harness.advance_to_deadline(), "it is retried after the delay");
        }
        let again = harness.sent();
        assert!(again[0].is_retry);
        again[0].sent_after_release
    };
    assert_eq!([late(true), late(false)], [true, false]);
}

#[test]
fn redirects_and_backoff_refusals_do_not_count_as_retries() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    let reasons =
        [Reason::Fenced, Reason::Busy, Reason::StorageFull, Reason::NoLeader, Reason::Handoff, Reason::NotLeader];
    for n in 0..12 {
        let sent = harness.sent();
        assert_eq!(sent.len(), 1, "attempt {n}");
        let refused = refusal(reasons[n % reasons.len()]).retry_after(ms(50));
        harness.respond(&sent[0], Err(refused));
        assert!(harness.sent().is_empty(), "it waits");
        while harness.effects.iter().all(|effect| !matches!(effect, Effect::Transmit(_))) {
            assert!(harness.advance_to_deadline());
        }
        assert!(harness.outcomes.is_empty() || !harness.outcomes.contains_key(&token));
        harness.now = BootTime(harness.now.0.min(10_000_000_000));
    }
}

#[test]
fn no_batch_goes_twice_to_a_node_known_not_to_lead() {
    let mut harness = Harness::established(ProducerConfig::default());
    harness.send("k", "a");
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Err(refusal(Reason::NotLeader).with_leader(Some(NodeId(2)))));
    harness.link_up(2);
    let hinted = harness.sent();
    assert_eq!(hinted[0].node, NodeId(2));
    harness.respond(&hinted[0], Err(refusal(Reason::NotLeader).with_leader(Some(NodeId(1)))));
    harness.advance(ms(1_000));
    assert!(harness.sent().is_empty(), "both denied: wait for the push");
    harness.route(3, 2);
    harness.link_up(3);
    assert_eq!(harness.sent()[0].node, NodeId(3));
}

#[test]
fn a_lost_connection_is_retried_five_times_while_the_route_names_that_node() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    let begun = harness.now;
    let mut attempts = harness.sent().len();
    for _ in 0..6 {
        harness.link_lost(1);
        if harness.outcomes.contains_key(&token) || harness.core.buffered_records() == 0 {
            break;
        }
        harness.connects();
        while harness.connects() == 0 {
            assert!(harness.advance_to_deadline());
        }
        harness.link_up(1);
        attempts += harness.sent().len();
    }
    let error = harness.outcome(token).expect("abandoned").expect_err("without an answer");
    assert_eq!(attempts, 6, "one attempt and five retries");
    assert_eq!(error.reason(), Reason::Unreachable);
    assert!(error.maybe_applied());
    let waited = harness.now.since(begun);
    // 100 + 200 + 400 + 800 + 1600 ms, ±20 %.
    assert!(waited >= ms(2_480) && waited <= ms(3_720), "{waited:?}");
}

#[test]
fn a_lost_connection_uses_no_retry_while_no_leader_is_named() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    harness.sent();
    harness.link_lost(1);
    harness.route(0, 2);
    harness.advance(ms(9_000));
    assert!(harness.outcome(token).is_none());
    harness.route(3, 3);
    harness.link_up(3);
    assert_eq!(harness.sent().len(), 1);
}

#[test]
fn failures_of_earlier_leaders_do_not_count_against_a_new_one() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    let mut sent = harness.sent();
    for epoch in 2..12 {
        harness.link_lost(1);
        harness.route(0, epoch - 1);
        assert_eq!(harness.connects(), 0, "there is no leader");
        harness.route(1, epoch);
        assert_eq!(harness.connects(), 1, "the new leader is dialled immediately, even on a node that just failed");
        harness.link_up(1);
        sent = harness.sent();
        assert_eq!(sent.len(), 1);
    }
    harness.respond(&sent[0], Ok(receipt(1)));
    assert!(harness.outcome(token).expect("decided").is_ok());
}

#[test]
fn a_record_that_was_never_sent_fails_definitely_at_its_deadline() {
    let mut harness = Harness::new(ProducerConfig::default());
    harness.route(0, 2);
    let token = harness.send("k", "a");
    harness.poll();
    harness.advance(ms(14_999));
    assert!(harness.outcome(token).is_none());
    harness.advance(ms(1));
    let error = harness.outcome(token).expect("ended").expect_err("no leader");
    assert!(error.is_definite());
    assert_eq!(error.reason(), Reason::Deadline);
}

#[test]
fn a_record_whose_every_attempt_was_refused_fails_definitely_at_its_deadline() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Err(refusal(Reason::NoLeader)));
    harness.route(0, 2);
    harness.advance(ms(15_000));
    let error = harness.outcome(token).expect("ended").expect_err("no leader");
    assert!(error.is_definite(), "{error}");
}

#[test]
fn an_in_flight_record_is_unresolved_at_its_deadline_and_the_epoch_is_bumped() {
    let mut harness =
        Harness::established(ProducerConfig { on_gap: super::super::OnGap::Continue, ..Default::default() });
    let token = harness.send("k", "a");
    harness.poll();
    harness.sent();
    harness.advance(ms(15_000));
    let error = harness.outcome(token).expect("ended").expect_err("no answer");
    assert!(error.maybe_applied());
    let crate::core::SendError::Unresolved(unresolved) = error else { panic!("unresolved") };
    assert_eq!((unresolved.epoch.0, unresolved.sequence.0, unresolved.min_offset), (0, 1, Some(Offset(0))));
    harness.send("k", "b");
    harness.poll();
    let sent = harness.sent();
    assert_eq!((identity(&sent[0]).epoch.0, identity(&sent[0]).base_sequence.0), (2, 0));
}

#[test]
fn an_expired_batch_stays_in_flight_for_newer_records() {
    let mut harness = Harness::established(ProducerConfig::default());
    let old = harness.send("a", "old");
    harness.poll();
    let first = harness.sent();
    harness.advance(ms(10_000));
    let young = harness.send("b", "young");
    harness.poll();
    let second = harness.sent();
    harness.advance(ms(5_000));
    assert!(harness.outcome(old).expect("ended").expect_err("late").maybe_applied());
    harness.respond(&first[0], Ok(receipt(1)));
    harness.respond(&second[0], Ok(receipt(2)));
    assert_eq!(harness.outcome(young).expect("resolved").expect("committed").offset.map(|o| o.0), Some(2));
}

#[test]
fn batches_after_a_refused_one_are_retried_in_order() {
    let mut harness = Harness::established(ProducerConfig::default());
    let (_, sent) = send_four_batches(&mut harness);
    harness.respond(&sent[0], Err(refusal(Reason::Busy).retry_after(ms(100))));
    for batch in &sent[1..] {
        harness.respond(batch, Err(refusal(Reason::OutOfSequence)));
    }
    assert!(harness.sent().is_empty());
    harness.advance(ms(120));
    let again: Vec<u64> = harness.sent().iter().map(|batch| identity(batch).base_sequence.0).collect();
    assert_eq!(again, [1, 2, 3, 4]);
}

#[test]
fn a_sequence_error_on_the_first_batch_bumps_the_epoch_without_losing_records() {
    let mut harness = Harness::established(ProducerConfig::default());
    let token = harness.send("k", "a");
    harness.poll();
    let sent = harness.sent();
    harness.respond(&sent[0], Err(refusal(Reason::OutOfSequence)));
    let again = harness.sent();
    assert_eq!((identity(&again[0]).epoch.0, identity(&again[0]).base_sequence.0), (2, 0));
    harness.respond(&again[0], Ok(receipt(9)));
    assert!(harness.outcome(token).expect("resolved").is_ok());
}

#[test]
fn a_fenced_producer_passes_any_epoch_in_a_few_steps() {
    let mut harness = Harness::established(ProducerConfig::default());
    harness.send("k", "a");
    harness.poll();
    let mut epochs = Vec::new();
    for _ in 0..6 {
        let sent = harness.sent();
        epochs.push(identity(&sent[0]).epoch.0);
        harness.respond(&sent[0], Err(refusal(Reason::ProducerFenced)));
    }
    assert_eq!(epochs, [0, 2, 6, 14, 30, 62]);
}

#[test]
fn a_fenced_epoch_is_bumped_once_for_all_its_batches() {
    let mut harness = Harness::established(ProducerConfig { max_in_flight_batches: 5, ..ProducerConfig::default() });
    for n in 0..5 {
        harness.send("k", &n.to_string());
        harness.poll();
    }
    let sent = harness.sent();
    assert_eq!(sent.len(), 5, "one batch each");
    for batch in &sent {
        harness.respond(batch, Err(refusal(Reason::ProducerFenced)));
    }
    assert_eq!(identity(&harness.sent()[0]).epoch.0, 2);
}

#[test]
fn a_node_that_is_shutting_down_gets_no_new_batches_but_may_still_respond() {
    let mut harness = Harness::established(ProducerConfig::default());
    let first = harness.send("k", "a");
    harness.poll();
    let sent = harness.sent();
    harness.core.on_going_away(harness.now, NodeId(1));
    harness.send("k", "b");
    harness.poll();
    assert!(harness.sent().is_empty());
    harness.respond(&sent[0], Ok(receipt(1)));
    assert!(harness.outcome(first).expect("resolved").is_ok());
    harness.route(2, 2);
    harness.link_up(2);
    assert_eq!(values(&harness.sent()[0]), ["b"]);
}

#[test]
fn closing_leaves_sent_records_unresolved_and_refuses_queued_ones() {
    let mut harness = Harness::new(ProducerConfig::default());
    let sent = harness.send("k", "a");
    harness.poll();
    harness.link_up(1);
    let waiting = harness.send("k", "b");
    harness.poll();
    harness.sent();
    harness.core.abort(refusal(Reason::Deadline), &mut harness.effects);
    assert!(harness.outcome(sent).expect("ended").expect_err("open").maybe_applied());
    assert!(harness.outcome(waiting).expect("ended").expect_err("not sent").is_definite());
    let totals = harness.core.stats();
    assert_eq!((totals.committed, totals.refused, totals.unresolved), (0, 1, 1));
}
