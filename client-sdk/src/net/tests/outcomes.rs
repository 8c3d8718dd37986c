//! Tests of looking up and resolving record outcomes, with and without a leader.

use quorate_proto::refusal::Refusal;

use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::time::LogTime;

use super::fake_cluster::{DroppedResponse, NOW};
use super::*;
use crate::core::key_outcome::KeyOutcome;
use crate::net::SendError;

const SHORT: Duration = Duration::from_millis(300);

fn keyed(n: u64, key: &'static str) -> Record {
    record(n).idempotency_key(key)
}

#[tokio::test]
async fn key_outcomes_are_reported_and_survive_a_failover() {
    let mut fake = FakeCluster::start(2).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").build().await.expect("known");
    producer.send(keyed(1, "paid")).await.expect("admitted").await.expect("committed");
    let committed =
        |outcome: Result<KeyOutcome, Refusal>| matches!(outcome, Ok(KeyOutcome::Committed { offset: Offset(0), .. }));
    assert!(committed(producer.outcome(None, "paid").await));
    assert!(matches!(producer.outcome(None, "lost").await, Ok(KeyOutcome::NotSeenYet { .. })));
    let void = Ok(KeyOutcome::Voided { partition: PartitionNo(0) });
    assert_eq!(producer.resolve(None, "lost").await, void);
    assert!(committed(producer.resolve(None, "paid").await));
    // The leader dies. Lookups wait for the route update.
    fake.kill("node 1");
    let (lookup, other) = (client.key_lookup("orders", "lost"), client.key_lookup("orders", "paid"));
    let (outcome, paid, ()) = tokio::join!(lookup.outcome(), other.resolve(), async {
        tokio::time::sleep(SHORT).await;
        fake.elect(2);
    });
    assert_eq!(outcome, void);
    assert!(committed(paid));
}

#[tokio::test]
async fn extreme_arguments_neither_panic_nor_pass_unnoticed() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    let outcome = client.key_lookup("orders", "k").timeout(std::time::Duration::MAX).outcome().await;
    assert!(matches!(outcome, Ok(KeyOutcome::NotSeenYet { .. })));
    let consumer = client.consumer("orders").end_partition_at(PartitionNo(7), Offset(1)).build().await;
    assert_eq!(consumer.unwrap_err().reason, Reason::InvalidArgument);
    let cluster = quorate_proto::access::ResourcePattern::cluster();
    let access = client.admin().check_access("", quorate_proto::access::Right::Admin, &cluster).await;
    assert_eq!(access.unwrap_err().reason, Reason::InvalidArgument);
}

#[tokio::test]
async fn the_outcome_is_indeterminate_without_a_leader() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    fake.elect(0);
    let lookup = client.key_lookup("orders", "k").timeout(SHORT);
    for answer in [lookup.outcome().await, lookup.resolve().await] {
        let Ok(KeyOutcome::Indeterminate { cause: why, .. }) = answer else { panic!("{answer:?}") };
        assert!(!why.message.is_empty());
    }
    assert_eq!(client.key_lookup("orders", "").outcome().await.expect_err("no key").reason, Reason::InvalidArgument);
}

#[tokio::test]
async fn a_record_without_a_response_is_resolved_through_its_error() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    let silent = [(DroppedResponse::Committed, "committed"), (DroppedResponse::Lost, "lost")];
    for (n, (silence, key)) in (0..).zip(silent) {
        fake.state().dropped_responses = Some(silence);
        let producer = client.producer("orders").delivery_timeout(SHORT).build().await.expect("known");
        // The application's clock is ahead, or it gives no creation time.
        let ahead = if n == 0 { NOW.after(TIMEOUT) } else { LogTime::ZERO };
        let keyed = keyed(n, key).key_created_at(ahead);
        let error = producer.send(keyed).await.expect("admitted").await.expect_err("nobody answers");
        let SendError::Unresolved(unresolved) = &error else { panic!("{error}") };
        assert_eq!(unresolved.idempotency_key.as_deref(), Some(key.as_bytes()));
        let outcome = unresolved.resolve(TIMEOUT).await.expect("a leader answers");
        assert_eq!(
            matches!(outcome, KeyOutcome::Committed { .. }),
            silence == DroppedResponse::Committed,
            "{outcome:?}"
        );
        assert!(outcome.is_final());
        // The creation time is in cluster time. A fast client clock must not make an evicted key look recent.
        let created_at = fake.state().last_key_created_at;
        assert!(created_at > LogTime::ZERO && created_at.after(CLOCK_JUMP_THRESHOLD) <= NOW, "{created_at:?}");
        let error = producer.send(record(20 + n)).await.expect("admitted").await.expect_err("nobody answers");
        let SendError::Unresolved(unresolved) = &error else { panic!("{error}") };
        let outcome = unresolved.resolve(TIMEOUT).await.expect("the log scan decides");
        let there = fake.state().partition.log.iter().position(|value| *value == 20 + n);
        let found = |outcome: &KeyOutcome| match outcome {
            KeyOutcome::Committed { offset, .. } => Some(offset.get() as usize),
            _ => None,
        };
        assert_eq!((found(&outcome), outcome.is_final()), (there, true), "{outcome:?}");
        assert_eq!(there.is_some(), silence == DroppedResponse::Committed);
        assert_eq!(unresolved.resolve(TIMEOUT).await.as_ref(), Ok(&outcome), "the outcome is stable");
        fake.state().dropped_responses = None;
        let later = producer.send(record(30 + n)).await.expect("admitted").await.expect("the producer continues");
        assert_eq!(later.offset, Some(Offset(fake.state().partition.log.len() as u64 - 1)));
        assert_eq!(unresolved.resolve(TIMEOUT).await, Ok(outcome), "stable after later records");
    }
}

#[tokio::test]
async fn a_record_whose_key_has_another_payload_is_not_resolved_as_committed() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").delivery_timeout(SHORT).build().await.expect("known");
    producer.send(keyed(1, "payment-17")).await.expect("admitted").await.expect("committed");
    fake.state().dropped_responses = Some(DroppedResponse::Lost);
    for (n, same) in [(1, true), (2, false)] {
        let error = producer.send(keyed(n, "payment-17")).await.expect("admitted").await.expect_err("nobody answers");
        let SendError::Unresolved(unresolved) = &error else { panic!("{error}") };
        match unresolved.resolve(TIMEOUT).await {
            Ok(KeyOutcome::Committed { offset, .. }) => assert!(same && offset == Offset(0)),
            other => assert!(!same && other.as_ref().is_err_and(|e| e.reason == Reason::KeyConflict), "{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_key_created_in_the_future_is_sent_with_a_warning() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").build().await.expect("known");
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    for (key, created_at, warned) in [
        ("old", now - CLOCK_JUMP_THRESHOLD * 9, false),
        ("near", now + CLOCK_JUMP_THRESHOLD / 2, false),
        ("far", now + CLOCK_JUMP_THRESHOLD * 9, true),
    ] {
        let created_at = LogTime(created_at.as_micros().try_into().expect("it fits"));
        drop(producer.send(keyed(1, key).key_created_at(created_at)).await.expect("admitted"));
        assert_eq!(producer.warned.is_completed(), warned, "{key}");
    }
}
