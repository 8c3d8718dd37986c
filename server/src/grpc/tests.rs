//! The gRPC adapter over loopback, with the test playing the core.

use bytes::Bytes;
use quorate_host::net::accept;
use quorate_proto::ids::ClusterId;
use quorate_proto::refusal::Reason;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::{self, publish_request::Payload, publish_response};
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::broker::tests::{batch, node, Node, CLUSTER};
use crate::broker::{CoreRequest, Receipt};

async fn connect(node: &Node) -> LogClient<Channel> {
    let (address, incoming) = accept::incoming(accept::Purpose::Clients, "127.0.0.1:0".parse().unwrap(), None).unwrap();
    let (broker, routes) = (Arc::clone(&node.broker), Routes::new(LogRouter::new(Arc::clone(&node.broker))));
    tokio::spawn(async move { listener::serve(incoming, routes, &broker).await });
    LogClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap())
}

fn partition() -> Option<v1::Partition> {
    Some(v1::Partition { topic: "orders".into(), partition: 0, raft_group_id: 0 })
}

fn fetch_from(offset: u64) -> v1::FetchRequest {
    v1::FetchRequest { partition: partition(), offset, as_records: true, ..v1::FetchRequest::default() }
}

fn publish_of(payload: Payload) -> v1::PublishRequest {
    v1::PublishRequest { tag: 8, partition: partition(), payload: Some(payload), ..v1::PublishRequest::default() }
}

fn reason<T: std::fmt::Debug>(result: Result<T, tonic::Status>) -> Reason {
    quorate_proto::status::refusal(&result.unwrap_err()).expect("the status carries a refusal").reason
}

#[tokio::test]
async fn incomplete_requests_and_other_clusters_are_refused() {
    let node = node();
    node.apply(0, &[b"a"]);
    let mut client = connect(&node).await;
    assert_eq!(reason(client.fetch(v1::FetchRequest::default()).await), Reason::InvalidArgument);
    let fetch_in = |cluster: ClusterId| v1::FetchRequest { cluster_id: cluster.to_string(), ..fetch_from(0) };
    assert_eq!(reason(client.fetch(fetch_in(ClusterId(7))).await), Reason::ClusterMismatch);
    assert_eq!(client.fetch(fetch_in(CLUSTER)).await.unwrap().into_inner().next_offset, 1);

    let no_spec = v1::ListOffsetsRequest { partition: partition(), ..Default::default() };
    assert_eq!(reason(client.list_offsets(no_spec).await), Reason::InvalidArgument);

    let records = vec![v1::Record::default()];
    let bad_producer = v1::Records { producer_id: Bytes::from_static(b"short"), records, ..Default::default() };
    for payload in [None, Some(Payload::Records(v1::Records::default())), Some(Payload::Records(bad_producer))] {
        let request = v1::PublishRequest { partition: partition(), payload, ..Default::default() };
        assert_eq!(reason(client.publish_once(request).await), Reason::InvalidArgument);
    }
}

#[tokio::test]
async fn plain_records_are_encoded_on_publish_and_decoded_on_fetch() {
    let node = node();
    let mut client = connect(&node).await;
    let record = v1::Record {
        key: Some("k".into()),
        value: "v".into(),
        idempotency_key: "payment-1".into(),
        timestamp_us: 5,
        ..Default::default()
    };
    let records = v1::Records { records: vec![record.clone()], ..Default::default() };
    let core = async {
        let CoreRequest::Publish { publish, reply, .. } = node.next_request().await else { panic!("a publish") };
        node.apply_batch(0, publish.batch);
        reply.send(Ok(Receipt::default()));
    };
    let (response, ()) = tokio::join!(client.publish_once(publish_of(Payload::Records(records))), core);
    assert_eq!(response.unwrap().into_inner().tag, 8);
    let payload = client.fetch(fetch_from(0)).await.unwrap().into_inner().payload;
    let Some(v1::fetch_response::Payload::Records(fetched)) = payload else { panic!("{payload:?}") };
    assert_eq!(fetched.records, [v1::Record { log_time_us: 9, ..record }]);
}

#[tokio::test]
async fn a_publish_stream_answers_by_tag_and_announces_shutdown() {
    let node = node();
    let mut client = connect(&node).await;
    let (requests, stream) = tokio::sync::mpsc::channel(10);
    let batch = batch(&[b"a", b"b"]);
    requests.send(v1::PublishRequest { tag: 1, ..publish_of(Payload::Batch(batch.clone())) }).await.unwrap();
    let bad = Bytes::from_static(b"garbage");
    requests.send(v1::PublishRequest { tag: 2, ..publish_of(Payload::Batch(bad)) }).await.unwrap();
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let mut answers = client.publish(stream).await.unwrap().into_inner();
    let CoreRequest::Publish { publish, reply, .. } = node.next_request().await else { panic!("a publish") };
    assert_eq!(publish.batch, batch);
    assert!(publish.principal.starts_with(b"anonymous@127.0.0.1"));
    let refused = answers.message().await.unwrap().unwrap();
    assert_eq!(refused.tag, 2);
    let Some(publish_response::Result::Error(error)) = refused.result else { panic!("a refusal") };
    assert_eq!(error.reason(), Reason::BadBatch);
    reply.send(Ok(Receipt { base_offset: 7, count: 2, ..Receipt::default() }));
    let receipt = answers.message().await.unwrap().unwrap();
    assert_eq!((receipt.tag, matches!(receipt.result, Some(publish_response::Result::Receipt(_)))), (1, true));
    node.closing.send_replace(true);
    let going = answers.message().await.unwrap().unwrap();
    assert!(matches!(going.result, Some(publish_response::Result::GoingAway(_))));
    assert!(answers.message().await.unwrap().is_none(), "the stream ends");
}

#[tokio::test]
async fn all_connections_share_the_budget_of_queued_publishes() {
    let node = node();
    let _others = node.fill_publish_queue();
    let mut answers = Vec::new();
    for _ in 0..3 {
        let stream = tokio_stream::iter([publish_of(Payload::Batch(batch(&[b"a"])))]);
        answers.push(connect(&node).await.publish(stream).await.unwrap().into_inner());
    }
    for _ in 0..3 {
        let arrived = node.next_request().await;
        assert!(node.publishes_wait_for_memory(), "the next one waits");
        drop(arrived);
    }
}

#[tokio::test]
async fn a_stream_meant_for_another_cluster_gets_one_answer_and_ends() {
    let node = node();
    let mut client = connect(&node).await;
    let wrong =
        v1::PublishRequest { cluster_id: ClusterId(7).to_string(), ..publish_of(Payload::Batch(batch(&[b"a"]))) };
    let mut answers = client.publish(tokio_stream::iter([wrong])).await.unwrap().into_inner();
    let Some(publish_response::Result::Error(error)) = answers.message().await.unwrap().unwrap().result else {
        panic!("a refusal")
    };
    assert_eq!(error.reason(), Reason::ClusterMismatch);
    assert!(answers.message().await.unwrap().is_none());
}

#[tokio::test]
async fn a_subscription_pushes_as_far_as_the_credits_go() {
    use v1::subscribe_request::Kind;
    let node = node();
    node.apply(0, &[b"a"]);
    node.apply(1, &[b"b"]);
    let mut client = connect(&node).await;
    let (requests, stream) = tokio::sync::mpsc::channel(10);
    let say = |kind| v1::SubscribeRequest { kind: Some(kind) };
    requests.send(say(Kind::Start(fetch_from(0)))).await.unwrap();
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let mut pushes = client.subscribe(stream).await.unwrap().into_inner();
    requests.send(say(Kind::CreditBytes(1))).await.unwrap();
    let Some(v1::subscribe_response::Kind::Data(data)) = pushes.message().await.unwrap().unwrap().kind else {
        panic!("data")
    };
    assert_eq!(data.next_offset, 1, "one batch, although the credit is smaller");
    requests.send(say(Kind::CreditBytes(1 << 20))).await.unwrap();
    let Some(v1::subscribe_response::Kind::Data(data)) = pushes.message().await.unwrap().unwrap().kind else {
        panic!("data")
    };
    assert_eq!(data.next_offset, 2);
}

#[tokio::test]
async fn a_half_closed_subscription_still_uses_its_remaining_credit() {
    use v1::subscribe_request::Kind;
    let node = node();
    node.apply(0, &[b"a"]);
    node.apply(1, &[b"b"]);
    let mut client = connect(&node).await;
    let asks = [Kind::Start(fetch_from(0)), Kind::CreditBytes(1)].map(|kind| v1::SubscribeRequest { kind: Some(kind) });
    let mut pushes = client.subscribe(tokio_stream::iter(asks)).await.unwrap().into_inner();
    let Some(v1::subscribe_response::Kind::Data(data)) = pushes.message().await.unwrap().unwrap().kind else {
        panic!("data")
    };
    assert_eq!(data.next_offset, 1);
    assert!(pushes.message().await.unwrap().is_none(), "its credit is used up");
}
