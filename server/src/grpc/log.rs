//! The unary methods of the `Log` service. The router answers the others.

use std::sync::Arc;

use quorate_proto::refusal::Refusal;
use quorate_proto::status::status;
use quorate_proto::time::LogTime;
use quorate_proto::v1::{self, log_server::Log};
use tonic::{Request, Response, Status, Streaming};

use super::{convert, identity};
use crate::broker::{Broker, Caller, KeyQuery, ResolveRequest};

pub(super) struct LogService {
    pub broker: Arc<Broker>,
}

/// Runs `handler` with the request's caller and message. A refusal becomes the call's status.
async fn handle<M, T, F>(request: Request<M>, handler: impl FnOnce(Caller, M) -> F) -> Result<Response<T>, Status>
where
    F: std::future::Future<Output = Result<T, Refusal>>,
{
    let caller = identity::caller(request.extensions())?;
    handler(caller, request.into_inner()).await.map(Response::new).map_err(status)
}

fn routed_elsewhere<T>() -> Result<T, Status> {
    Err(Status::internal("the router answers this method"))
}

#[tonic::async_trait]
impl Log for LogService {
    type PublishStream = tokio_stream::Empty<Result<v1::PublishResponse, Status>>;
    type SubscribeStream = tokio_stream::Empty<Result<v1::SubscribeResponse, Status>>;

    async fn publish(
        &self,
        _: Request<Streaming<v1::PublishRequest>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        routed_elsewhere()
    }

    async fn fetch(&self, _: Request<v1::FetchRequest>) -> Result<Response<v1::FetchResponse>, Status> {
        routed_elsewhere()
    }

    async fn subscribe(
        &self,
        _: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        routed_elsewhere()
    }

    async fn publish_once(&self, call: Request<v1::PublishRequest>) -> Result<Response<v1::PublishResponse>, Status> {
        handle(call, |caller, request| async move {
            self.broker.check_cluster(&request.cluster_id)?;
            let tag = request.tag;
            let receipt = self.broker.publish(&caller, convert::publish_request(&self.broker, request)?).await?;
            Ok(convert::publish_response(tag, Ok(receipt)))
        })
        .await
    }

    async fn list_offsets(
        &self,
        call: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        handle(call, |caller, request| async move {
            let partition = convert::partition(&self.broker, &request.cluster_id, request.partition)?;
            let spec = convert::offset_spec(request.at, &partition)?;
            let listed = self.broker.list_offset(&caller, &partition, spec).await?;
            Ok(v1::ListOffsetsResponse {
                offset: listed.offset.get(),
                epoch: listed.term.get(),
                readable_end: listed.readable_end.get(),
                high_watermark: listed.watermarks.high.get(),
                low_watermark: listed.watermarks.low.get(),
                gaps: listed.gaps.to_wire(),
            })
        })
        .await
    }

    async fn outcome(&self, call: Request<v1::OutcomeRequest>) -> Result<Response<v1::OutcomeResponse>, Status> {
        handle(call, |caller, request| async move {
            let query = KeyQuery {
                partition: convert::partition(&self.broker, &request.cluster_id, request.partition)?,
                idempotency_key: request.idempotency_key,
                created_at: LogTime(request.key_created_at_us),
            };
            self.broker.outcome(&caller, &query).await.map(convert::outcome_response)
        })
        .await
    }

    async fn resolve(&self, call: Request<v1::ResolveRequest>) -> Result<Response<v1::OutcomeResponse>, Status> {
        handle(call, |caller, request| async move {
            let key = KeyQuery {
                partition: convert::partition(&self.broker, &request.cluster_id, request.partition)?,
                idempotency_key: request.idempotency_key,
                created_at: LogTime(request.key_created_at_us),
            };
            let request =
                ResolveRequest { key, client_id: request.client_id, timeout: convert::timeout(request.deadline_ms) };
            self.broker.resolve(&caller, &request).await.map(convert::outcome_response)
        })
        .await
    }

    async fn describe_producer(
        &self,
        call: Request<v1::DescribeProducerRequest>,
    ) -> Result<Response<v1::DescribeProducerResponse>, Status> {
        handle(call, |caller, request| async move {
            let partition = convert::partition(&self.broker, &request.cluster_id, request.partition)?;
            let producer = convert::producer_id(&request.producer_id, &partition)?;
            Ok((&self.broker.describe_producer(&caller, &partition, producer).await?).into())
        })
        .await
    }
}
