//! Tests of the client against an in-process fake cluster.

mod fake_cluster;
mod named_producers;
mod outcomes;

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{ClusterId, Offset, PartitionNo};
use quorate_proto::refusal::Reason;

use super::admin::TopicSpec;
use super::blocking::BlockingClient;
use super::{Client, Consumer, DeliveryFuture, Producer};
use crate::core::record::Record;
use crate::core::start_at::StartAt;
use fake_cluster::{FakeCluster, CLUSTER};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn client(fake: &FakeCluster) -> Client {
    Client::builder().observers(fake.observers.clone()).client_id("test").build().await.expect("an observer answers")
}

fn record(n: u64) -> Record {
    Record::new(Bytes::copy_from_slice(&n.to_be_bytes())).key(format!("key {}", n % 7))
}

async fn send(producer: &Producer, numbers: std::ops::Range<u64>) -> Vec<DeliveryFuture> {
    let mut pending = Vec::new();
    for n in numbers {
        pending.push(producer.send(record(n)).await.expect("admitted"));
    }
    pending
}

async fn read(consumer: &mut Consumer, count: usize) -> Vec<(u64, u64)> {
    let mut read = Vec::new();
    while read.len() < count {
        let record = consumer.next().await.expect("it goes on").expect("readable");
        read.push((record.offset.get(), u64::from_be_bytes(record.value[..].try_into().expect("eight bytes"))));
    }
    read
}

#[tokio::test]
async fn published_records_are_read_back_in_order() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    assert_eq!(client.cluster_id(), CLUSTER);
    assert_eq!(client.partition_count("orders"), Some(1));
    let mut consumer = client.consumer("orders").build().await.expect("known");
    let producer = client.producer("orders").build().await.expect("known");
    for (n, pending) in send(&producer, 0..500).await.into_iter().enumerate() {
        let receipt = pending.await.expect("committed");
        assert_eq!(receipt.offset, Some(Offset(n as u64)));
        assert_eq!(receipt.duplicate_of, None);
    }
    let report = producer.close(TIMEOUT).await;
    assert_eq!((report.committed, report.refused, report.unresolved), (500, 0, 0));
    assert_eq!(read(&mut consumer, 500).await, (0..500).map(|n| (n, n)).collect::<Vec<_>>());
    assert_eq!(consumer.high_watermark(PartitionNo(0)), Some(Offset(500)));
    assert_eq!(client.list_offset("orders", PartitionNo(0), StartAt::Latest).await, Ok(Offset(500)));
    let mut middle = client.consumer("orders").start_at(StartAt::Offset(Offset(123))).build().await.expect("known");
    assert_eq!(read(&mut middle, 2).await, [(123, 123), (124, 124)]);
}

#[tokio::test]
async fn order_and_outcomes_survive_failovers_with_many_in_flight() {
    let mut fake = FakeCluster::start(2).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").build().await.expect("known");
    let mut consumer = client.consumer("orders").build().await.expect("known");
    let mut pending = send(&producer, 0..200).await;
    fake.elect(2);
    pending.extend(send(&producer, 200..400).await);
    assert!(producer.flush(TIMEOUT).await);
    fake.elect(1);
    pending.extend(send(&producer, 400..600).await);
    fake.kill("node 1");
    fake.elect(2);
    pending.extend(send(&producer, 600..800).await);
    for pending in pending {
        pending.await.expect("committed");
    }
    assert_eq!(fake.state().partition.log, (0..800).collect::<Vec<_>>());
    assert_eq!(read(&mut consumer, 800).await, (0..800).map(|n| (n, n)).collect::<Vec<_>>());
}

#[tokio::test]
async fn routes_keep_arriving_after_one_observer_is_lost() {
    let mut fake = FakeCluster::start(2).await;
    let client = client(&fake).await;
    let producer = client.producer("orders").build().await.expect("known");
    send(&producer, 0..1).await.remove(0).await.expect("committed");
    let gone = fake.observers[0].clone();
    fake.kill(&gone);
    fake.elect(2);
    send(&producer, 1..2).await.remove(0).await.expect("committed");
}

#[tokio::test]
async fn queries_prefer_the_observer_leader_and_fall_back_to_followers() {
    let mut fake = FakeCluster::start(3).await;
    let client = client(&fake).await;
    assert!(client.admin().list_nodes().await.expect("answered").authoritative, "the last one leads");
    let leader = fake.observers[2].clone();
    fake.kill(&leader);
    assert!(!client.admin().list_nodes().await.expect("the others answer").authoritative);
}

#[tokio::test]
async fn a_connect_error_lists_the_failure_of_each_observer() {
    let tried = ["127.0.0.1:1", "127.0.0.1:2"];
    let builder = Client::builder().observers(tried).connect_timeout(Duration::from_millis(300));
    let error = builder.build().await.expect_err("nobody listens there");
    assert_eq!(error.tried.iter().map(|(address, _)| address.as_str()).collect::<Vec<_>>(), tried);
    assert!(error.tried.iter().all(|(_, why)| why.contains("refused")), "{error}");
}

#[tokio::test]
async fn an_unexpected_cluster_id_is_refused() {
    let fake = FakeCluster::start(1).await;
    let builder = Client::builder().observers(fake.observers.clone()).cluster(ClusterId(1));
    let error = builder.connect_timeout(Duration::from_millis(500)).build().await.expect_err("another cluster");
    assert!(error.to_string().contains("cluster"), "{error}");
}

#[tokio::test]
async fn an_unknown_topic_and_an_offset_out_of_range_are_typed_errors() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    let unknown = client.producer("nothing").build().await.expect_err("unknown");
    assert_eq!(unknown.reason, Reason::UnknownTopic);
    let invalid = client.producer("no such/topic/name").build().await.expect_err("invalid");
    assert_eq!(invalid.reason, Reason::InvalidArgument);
    let mut consumer = client.consumer("orders").start_at(StartAt::Offset(Offset(9))).build().await.expect("known");
    let error = consumer.next().await.expect("an error").expect_err("out of range");
    assert_eq!(error.reason, Reason::OffsetOutOfRange);
    assert!(consumer.next().await.is_none(), "its only partition has ended");
}

#[tokio::test]
async fn a_full_buffer_rejects_at_once_or_waits() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    fake.elect(0);
    let producer = client.producer("orders").max_buffered_records(2).build().await.expect("known");
    let first = producer.try_send(record(0)).expect("buffer space");
    let second = producer.try_send(record(1)).expect("buffer space");
    let rejected = producer.try_send(record(2)).expect_err("full");
    assert_eq!((rejected.record.value(), rejected.refusal.reason), (record(2).value(), Reason::Busy));
    let third = async { producer.send(record(2)).await.expect("admitted").await };
    let elect = async { fake.elect(1) };
    let (third, ()) = futures::future::join(third, elect).await;
    assert_eq!(first.await.expect("committed").offset, Some(Offset(0)));
    assert_eq!(second.await.expect("committed").offset, Some(Offset(1)));
    assert_eq!(third.expect("committed").offset, Some(Offset(2)));
}

#[tokio::test]
async fn a_close_timeout_reports_the_undelivered_records() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    fake.elect(0);
    let producer = client.producer("orders").build().await.expect("known");
    let pending = send(&producer, 0..3).await;
    let report = producer.close(Duration::from_millis(50)).await;
    assert_eq!(report.committed, 0);
    assert_eq!(report.refused + report.unresolved, 3);
    for pending in pending {
        pending.await.expect_err("not committed");
    }
}

#[tokio::test]
async fn dropping_a_producer_abandons_its_buffered_records() {
    let fake = FakeCluster::start(1).await;
    let client = client(&fake).await;
    fake.elect(0);
    let producer = client.producer("orders").build().await.expect("known");
    let pending = send(&producer, 0..1).await.remove(0);
    drop(producer);
    pending.await.expect_err("abandoned");
}

#[tokio::test]
async fn admin_calls_find_the_observer_leader() {
    let fake = FakeCluster::start(3).await;
    let client = client(&fake).await;
    let topic = client.admin().create_topic(TopicSpec::new("payments").partitions(3)).await.expect("created");
    assert_eq!((topic.name.as_str(), topic.partition_count), ("default/payments", 3));
    assert_eq!(fake.state().created, ["default/payments"], "once, by the leader");
    let unknown = client.admin().describe_topic("payments").await.expect_err("unknown");
    assert_eq!((unknown.reason, unknown.message.as_str()), (Reason::UnknownTopic, "there is no such topic"));
}

#[test]
fn the_blocking_client_publishes_and_consumes() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let fake = runtime.block_on(FakeCluster::start(1));
    let client = BlockingClient::connect(fake.observers.clone()).expect("an observer answers");
    let producer = client.producer("orders").expect("known");
    let pending: Vec<DeliveryFuture> = (0..10).map(|n| producer.send(record(n)).expect("admitted")).collect();
    for pending in pending {
        pending.wait().expect("committed");
    }
    assert_eq!(producer.close(TIMEOUT).committed, 10);
    let consumer = client.consumer("orders", StartAt::Earliest).expect("known");
    let offsets: Vec<u64> = consumer.take(10).map(|record| record.expect("readable").offset.get()).collect();
    assert_eq!(offsets, (0..10).collect::<Vec<_>>());
}
