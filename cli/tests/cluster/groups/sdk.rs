//! The SDK's group consumer.

#![allow(clippy::unwrap_used)] // A panic is how a test fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_chaos::cluster::ClusterView;
use quorate_client::core::group::dead_letter::DeadLetter;
use quorate_client::{Client, GroupEvent, Offset, PartitionNo, Reason, StartAt};
use quorate_ops::dev_layout::NODES;

use super::fixture::{events_until, next, next_error, within, Topic};
use crate::common::{cluster, eventually, runtime};

const FIRST: PartitionNo = PartitionNo(0);

fn is_assigned(event: &GroupEvent) -> bool {
    matches!(event, GroupEvent::Assigned { .. })
}

#[test]
fn a_group_consumer_delivers_retries_and_keeps_its_progress() {
    let (mut cluster, runtime) = (cluster(), runtime());
    let client = runtime.block_on(cluster.client()).unwrap_or_else(|e| panic!("{e}"));
    runtime.block_on(async {
        futures::join!(
            every_record_arrives_once_and_in_order(&client),
            a_missing_offset_is_an_error_until_a_seek(&client),
            a_second_member_disturbs_only_the_partition_that_moves(&client),
            a_paused_partition_delivers_nothing(&client),
        );
        futures::join!(
            a_nack_holds_back_only_its_key(&client),
            handlers_keep_key_order_and_dead_letter_once(&client),
            a_deleted_topic_ends_the_stream(&client),
            invalid_settings_are_refused(&client),
        );
    });
    let topic = runtime.block_on(attempts_survive_the_leader_and_the_member(&client));
    cluster.kill_all();
    for (id, role) in (1..=NODES).flat_map(|id| [(id, "observer"), (id, "server")]) {
        cluster.start_process(role, id).unwrap_or_else(|e| panic!("{e}"));
    }
    runtime.block_on(progress_survives_a_restart(topic));
}

async fn every_record_arrives_once_and_in_order(client: &Client) {
    let topic = Topic::create(client, "simple", 3).await;
    topic.publish(0..3_000).await;
    let mut consumer = topic.join().await;
    let mut ends = BTreeMap::new();
    for _ in 0..3_000 {
        let delivery = next(&mut consumer).await;
        let expected = ends.insert(delivery.partition, delivery.offset.next()).unwrap_or_default();
        assert_eq!((delivery.offset, delivery.attempt()), (expected, 1));
        delivery.ack();
    }
    assert_eq!(consumer.close().await, Ok(()));
    assert_eq!(client.admin().group_lag(topic.name).await, Ok(0));
    // An observer that has just been starved of CPU keeps the member until its session times out.
    let admin = client.admin();
    let left = async { while !admin.describe_group(topic.name).await.unwrap().description.members.is_empty() {} };
    within("an empty group", left).await;
}

async fn a_missing_offset_is_an_error_until_a_seek(client: &Client) {
    let topic = Topic::create(client, "missing", 1).await;
    topic.publish(0..3).await;
    let mut consumer = topic.member().build().await.unwrap();
    assert_eq!(next_error(&mut consumer).await.reason, Reason::NoOffset);
    let beyond = consumer.seek(FIRST, StartAt::Offset(Offset(4))).await;
    assert_eq!((beyond.unwrap_err().reason, consumer.status()[0].committed), (Reason::OffsetOutOfRange, None));
    consumer.seek(FIRST, StartAt::Offset(Offset(2))).await.unwrap();
    assert_eq!(next(&mut consumer).await.offset, Offset(2));

    // A start at the end is committed, although nothing was delivered.
    let latest = client.consumer(topic.name).start_at(StartAt::Latest).group("latest").build().await.unwrap();
    events_until(&mut latest.events(), is_assigned).await;
    latest.close().await.unwrap();
    topic.publish(0..1).await;
    let mut later = client.consumer(topic.name).group("latest").build().await.unwrap();
    assert_eq!(next(&mut later).await.offset, Offset(3));
}

async fn a_second_member_disturbs_only_the_partition_that_moves(client: &Client) {
    let topic = Topic::create(client, "shared", 2).await;
    topic.publish(0..40).await;
    let mut first =
        topic.member().start_at(StartAt::Earliest).revoke_timeout(Duration::from_secs(60)).build().await.unwrap();
    let mut outstanding = Vec::new();
    for _ in 0..40 {
        outstanding.push(next(&mut first).await);
    }
    let mut events = first.events();
    for _ in 0..2 {
        events_until(&mut events, is_assigned).await;
    }
    let second = topic.join().await;
    let Some(GroupEvent::Revoking { partition }) = within("a revocation", events.next()).await else { panic!() };
    let moved = outstanding.iter().filter(|delivery| delivery.partition == partition).count() as u64;
    assert_eq!(second.assignment(), [], "the partition waits for its outstanding deliveries");
    outstanding.into_iter().for_each(|delivery| drop(delivery.ack()));
    assert_eq!(within("the release", events.next()).await, Some(GroupEvent::Revoked { partition }));
    events_until(&mut second.events(), is_assigned).await;
    assert_eq!((second.assignment(), second.status()[0].committed), (vec![partition], Some(Offset(moved))));
    assert_eq!(first.assignment(), [PartitionNo(1 - partition.get())]);

    drop(second);
    let back = within("the takeover", events.next()).await;
    assert!(matches!(back, Some(GroupEvent::Assigned { partition: p, .. }) if p == partition), "{back:?}");
}

async fn a_paused_partition_delivers_nothing(client: &Client) {
    let topic = Topic::create(client, "paused", 2).await;
    topic.publish(0..40).await;
    let paused = client.list_offset(topic.name, FIRST, StartAt::Latest).await.unwrap().get();
    let mut consumer = topic.join().await;
    consumer.pause([FIRST]);
    for _ in paused..40 {
        let delivery = next(&mut consumer).await;
        assert_ne!(delivery.partition, FIRST);
        delivery.ack().await.unwrap();
    }
    consumer.resume([FIRST]);
    let (oldest, second) = (next(&mut consumer).await, next(&mut consumer).await);
    assert_eq!((oldest.partition, oldest.offset), (FIRST, Offset(0)));
    oldest.ack().await.unwrap();

    consumer.seek(FIRST, StartAt::Earliest).await.unwrap();
    second.ack().await.unwrap();
    for offset in 0..2 {
        let again = next(&mut consumer).await;
        assert_eq!((again.offset, again.attempt()), (Offset(offset), 1));
    }
}

async fn a_nack_holds_back_only_its_key(client: &Client) {
    let topic = Topic::create(client, "held", 1).await;
    topic.publish(["a", "a", "b", "a"]).await;
    let mut consumer = topic.join().await;
    next(&mut consumer).await.nack(Duration::from_secs(3_600), "not yet").await.unwrap();
    let other = next(&mut consumer).await;
    assert_eq!(other.offset, Offset(2));
    other.ack();
    consumer.close().await.unwrap();

    // The next owner also holds the key back, and skips the acknowledged record.
    topic.publish(["c"]).await;
    assert_eq!(next(&mut topic.join().await).await.offset, Offset(4));
}

async fn handlers_keep_key_order_and_dead_letter_once(client: &Client) {
    let topic = Topic::create(client, "handled", 1).await;
    topic.publish((0..30).map(|index| index % 3)).await;
    let backoff = Duration::from_millis(10);
    let member = topic.member().start_at(StartAt::Earliest).member_name("worker").max_deliveries(3);
    let consumer = member.retry_backoff(backoff, backoff).build().await.unwrap();
    let (handle, calls) = (consumer.handle(), Arc::new(Mutex::new(Vec::new())));
    let run = consumer.process(8, |record, attempt| {
        let (handle, calls, offset) = (handle.clone(), Arc::clone(&calls), record.offset.get());
        async move {
            tokio::task::yield_now().await;
            let mut calls = calls.lock();
            calls.push(offset);
            if calls.iter().collect::<BTreeSet<_>>().len() == 30 {
                handle.stop();
            }
            drop(calls);
            assert!((offset, attempt) != (4, 1), "this panic is part of the test");
            if offset == 3 {
                return Err(format!("failure {attempt}"));
            }
            Ok(())
        }
    });
    assert_eq!(within("all handlers", run).await, Ok(()));
    let of_key = |key| calls.lock().iter().copied().filter(|offset| offset % 3 == key).collect::<Vec<_>>();
    assert_eq!(of_key(0), [0, 3, 3, 3, 6, 9, 12, 15, 18, 21, 24, 27]);
    assert_eq!(of_key(1), [1, 4, 4, 7, 10, 13, 16, 19, 22, 25, 28]);
    assert_eq!(client.admin().group_lag(topic.name).await, Ok(0));

    assert_eq!(client.list_offset("dlq/handled", FIRST, StartAt::Latest).await, Ok(Offset(1)));
    let mut letters = client.consumer("dlq/handled").build().await.unwrap();
    let letter = DeadLetter::parse(&within("the dead letter", letters.next()).await.unwrap().unwrap()).unwrap();
    assert_eq!((&*letter.topic, letter.offset, letter.attempts), ("default/handled", Offset(3), 3));
    let failures: Vec<_> = letter.failures.iter().map(|f| format!("{}: {}", f.member, f.reason)).collect();
    assert_eq!(failures, ["worker: failure 1", "worker: failure 2", "worker: failure 3"]);
}

async fn a_deleted_topic_ends_the_stream(client: &Client) {
    let topic = Topic::create(client, "deleted", 1).await;
    topic.publish(0..1).await;
    let mut consumer = topic.join().await;
    next(&mut consumer).await.ack().await.unwrap();
    let plan = client.admin().plan_topic_deletion(topic.name).await.unwrap();
    client.admin().delete_topic(topic.name, &plan.token).await.unwrap();
    let topic = Topic::create(client, topic.name, 1).await;
    let ended = next_error(&mut consumer).await;
    assert!(matches!(ended.reason, Reason::UnknownTopic | Reason::StaleIncarnation), "{ended}");
    assert!(within("the end", consumer.next()).await.is_none());

    // The old topic's offset does not apply to the new one.
    eventually("new routes", async || !client.routes().topics.contains_key(&consumer.topic_id())).await;
    assert_eq!(next_error(&mut topic.member().build().await.unwrap()).await.reason, Reason::NoOffset);
}

async fn invalid_settings_are_refused(client: &Client) {
    let orders = || client.consumer("orders");
    for builder in [orders().group("a b"), orders().group("g").max_unacked(0), orders().partitions([FIRST]).group("g")]
    {
        assert_eq!(builder.build().await.unwrap_err().reason, Reason::InvalidArgument);
    }
    assert_eq!(client.consumer("absent").group("g").build().await.unwrap_err().reason, Reason::UnknownTopic);
    assert_eq!(client.admin().describe_group("g").await.unwrap_err().reason, Reason::UnknownGroup);
}

/// Leaves offsets 0 and 2 acknowledged, and offset 1 delivered twice.
async fn attempts_survive_the_leader_and_the_member(client: &Client) -> Topic {
    let topic = Topic::create(client, "durable", 1).await;
    topic.publish(0..3).await;
    let mut consumer = topic.join().await;
    let [first, second, third] = [next(&mut consumer).await, next(&mut consumer).await, next(&mut consumer).await];
    third.ack().await.unwrap();
    assert_eq!(consumer.status()[0].committed, Some(Offset(0)));

    let view = ClusterView::new(client);
    let leader = view.leader(topic.name, 0).await.unwrap();
    view.pid("server", leader).await.unwrap().kill().unwrap();
    within("an acknowledgement across the failover", first.ack()).await.unwrap();
    assert_eq!(consumer.status()[0].committed, Some(Offset(1)));
    let mut events = consumer.events();
    drop(consumer);
    while within("the member's end", events.next()).await.is_some() {}
    assert_eq!(second.ack().await.unwrap_err().reason, Reason::StaleMember);

    let mut successor = topic.join().await;
    let again = next(&mut successor).await;
    assert_eq!((again.offset, again.attempt()), (Offset(1), 2));
    successor.set_metadata(FIRST, "checkpoint 7").await.unwrap();
    successor.close().await.unwrap();
    topic
}

async fn progress_survives_a_restart(topic: Topic) {
    let mut consumer = topic.member().build().await.unwrap();
    let again = next(&mut consumer).await;
    assert_eq!((again.offset, again.attempt(), &*consumer.status()[0].metadata), (Offset(1), 3, "checkpoint 7"));
    again.ack().await.unwrap();
    assert_eq!(consumer.status()[0].committed, Some(Offset(3)));
}
