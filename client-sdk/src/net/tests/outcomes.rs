//! Tests of looking up and resolving record outcomes, with and without a leader.

use quorate_proto::refusal::Refusal;

use quorate_proto::limits::TIME_LEAP;
use quorate_proto::time::LogTime;

use super::fake_cluster::{Silence, NOW};
use super::*;
use crate::core::key_outcome::KeyOutcome;
use crate::net::SendError;

const SHORT: Duration = Duration::from_millis(300);

fn keyed(n: u64, key: &'static str) -> Record {
    record(n).idempotency_key(key)
}

#[tokio::test]
async fn key_outcomes_are_reported_and_survive_a_failover() {
    let mut fake = Fake::start(2).await;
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
    let (lookup, other) = (client.key("orders", "lost"), client.key("orders", "paid"));
    let (outcome, paid, ()) = tokio::join!(lookup.outcome(), other.resolve(), async {
        tokio::time::sleep(SHORT).await;
        fake.elect(2);
    });
    assert_eq!(outcome, void);
    assert!(committed(paid));
}

#[tokio::test]
async fn the_outcome_is_indeterminate_without_a_leader() {
    let fake = Fake::start(1).await;
    let client = client(&fake).await;
    fake.elect(0);
    let asked = client.key("orders", "k").within(SHORT);
    for answer in [asked.outcome().await, asked.resolve().await] {
        let Ok(KeyOutcome::Indeterminate { why, .. }) = answer else { panic!("{answer:?}") };
        assert!(!why.what.is_empty());
    }
    assert_eq!(client.key("orders", "").outcome().await.expect_err("no key").reason, Reason::InvalidArgument);
}

#[tokio::test]
async fn a_record_without_a_response_is_resolved_through_its_error() {
    let fake = Fake::start(1).await;
    let client = client(&fake).await;
    let silent = [(Silence::Committed, "committed"), (Silence::Lost, "lost")];
    for (n, (silence, key)) in (0..).zip(silent) {
        fake.state().silence = Some(silence);
        let producer = client.producer("orders").deadline(SHORT).build().await.expect("known");
        // The application's clock is ahead, or it gives no creation time.
        let ahead = if n == 0 { NOW.after(LIMIT) } else { LogTime::ZERO };
        let keyed = keyed(n, key).key_created_at(ahead);
        let error = producer.send(keyed).await.expect("admitted").await.expect_err("nobody answers");
        let SendError::Unresolved(open) = &error else { panic!("{error}") };
        assert_eq!(open.idempotency_key.as_deref(), Some(key.as_bytes()));
        let fate = open.resolve(LIMIT).await.expect("a leader answers");
        assert_eq!(matches!(fate, KeyOutcome::Committed { .. }), silence == Silence::Committed, "{fate:?}");
        assert!(fate.is_final());
        // The creation time is in cluster time. A fast client clock must not make an evicted key look recent.
        let made = fake.state().made;
        assert!(made > LogTime::ZERO && made.after(TIME_LEAP) <= NOW, "{made:?}");
        let error = producer.send(record(20 + n)).await.expect("admitted").await.expect_err("nobody answers");
        let SendError::Unresolved(open) = &error else { panic!("{error}") };
        let fate = open.resolve(LIMIT).await.expect("the log scan decides");
        let there = fake.state().partition.log.iter().position(|value| *value == 20 + n);
        let found = |fate: &KeyOutcome| match fate {
            KeyOutcome::Committed { offset, .. } => Some(offset.get() as usize),
            _ => None,
        };
        assert_eq!((found(&fate), fate.is_final()), (there, true), "{fate:?}");
        assert_eq!(there.is_some(), silence == Silence::Committed);
        assert_eq!(open.resolve(LIMIT).await.as_ref(), Ok(&fate), "the outcome is stable");
        fake.state().silence = None;
        let later = producer.send(record(30 + n)).await.expect("admitted").await.expect("the producer continues");
        assert_eq!(later.offset, Some(Offset(fake.state().partition.log.len() as u64 - 1)));
        assert_eq!(open.resolve(LIMIT).await, Ok(fate), "stable after later records");
    }
}

#[tokio::test]
async fn a_record_whose_key_has_another_payload_is_not_resolved_as_committed() {
    let fake = Fake::start(1).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").deadline(SHORT).build().await.expect("known");
    producer.send(keyed(1, "payment-17")).await.expect("admitted").await.expect("committed");
    fake.state().silence = Some(Silence::Lost);
    for (n, same) in [(1, true), (2, false)] {
        let error = producer.send(keyed(n, "payment-17")).await.expect("admitted").await.expect_err("nobody answers");
        let SendError::Unresolved(open) = &error else { panic!("{error}") };
        match open.resolve(LIMIT).await {
            Ok(KeyOutcome::Committed { offset, .. }) => assert!(same && offset == Offset(0)),
            other => assert!(!same && other.as_ref().is_err_and(|e| e.reason == Reason::KeyConflict), "{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_key_created_in_the_future_is_sent_with_a_warning() {
    let fake = Fake::start(1).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").build().await.expect("known");
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    for (key, made, warned) in
        [("old", now - TIME_LEAP * 9, false), ("near", now + TIME_LEAP / 2, false), ("far", now + TIME_LEAP * 9, true)]
    {
        let made = LogTime(made.as_micros().try_into().expect("it fits"));
        drop(producer.send(keyed(1, key).key_created_at(made)).await.expect("admitted"));
        assert_eq!(producer.warned.is_completed(), warned, "{key}");
    }
}
