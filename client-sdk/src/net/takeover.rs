//! Sends the requests with which a producer's earlier sessions or epochs are fenced.

use bytes::Bytes;
use quorate_proto::refusal::Reason;
use quorate_proto::v1::{self, publish_request::Payload, publish_response};
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::core::takeover::{TakeoverRequest, TakeoverResponse};
use crate::net::leader_client::{CallError, LeaderClient};
use crate::net::status;

/// Sends a takeover request to the partition's current leader.
pub(crate) async fn send_takeover_request(
    leader: &mut LeaderClient,
    client_id: &str,
    takeover_request: TakeoverRequest,
    deadline: Instant,
) -> Result<TakeoverResponse, CallError> {
    let left = deadline.saturating_duration_since(Instant::now());
    let cluster_id = leader.cluster_id();
    match takeover_request {
        TakeoverRequest::Describe(producer) => {
            let producer_id = Bytes::copy_from_slice(&producer.to_bytes());
            let request = v1::DescribeProducerRequest { partition: None, producer_id, cluster_id };
            let known = leader.call(left, |mut log, partition| {
                let request = v1::DescribeProducerRequest { partition: Some(partition), ..request.clone() };
                async move { log.describe_producer(request).await }
            });
            known.await.map(TakeoverResponse::Described)
        }
        TakeoverRequest::Fence(batch) => {
            let request = v1::PublishRequest {
                payload: Some(Payload::Batch(batch)),
                deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1),
                cluster_id,
                client_id: client_id.to_owned(),
                ..v1::PublishRequest::default()
            };
            let fenced = leader.call(left, |mut log, partition| {
                let request = v1::PublishRequest { partition: Some(partition), ..request.clone() };
                async move { fenced(log.publish_once(request).await) }
            });
            fenced.await
        }
    }
}

/// Converts the result of publishing a fence. `PRODUCER_FENCED` is a valid response here, not a failure to retry.
fn fenced(answer: Result<Response<v1::PublishResponse>, Status>) -> Result<Response<TakeoverResponse>, Status> {
    match answer {
        Ok(response) => match response.into_inner().result {
            Some(publish_response::Result::Receipt(receipt)) => {
                Ok(Response::new(TakeoverResponse::FenceCommitted(receipt)))
            }
            _ => Err(Status::unavailable("the response has no receipt")),
        },
        Err(status) if status::refusal(&status, "").reason == Reason::ProducerFenced => {
            Ok(Response::new(TakeoverResponse::Superseded))
        }
        Err(status) => Err(status),
    }
}
