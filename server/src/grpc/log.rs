//! The gRPC face: every method is a few lines over its own file.

use std::sync::Arc;

use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::log_server::{Log, LogServer};
use quorate_proto::v1::{self, list_offsets_request::At};
use tokio::sync::oneshot;
use tonic::{Request as Call, Response, Status, Streaming};

use super::ask::ask;
use super::decoder::MESSAGE_MAX;
use super::router::DirectFetch;
use super::status::status;
use super::{fetch, outcome, producer, publish, Request, Shared};

/// The `Log` service of a data node.
pub struct LogService<E> {
    shared: Arc<Shared<E>>,
}

impl<E: From<Request> + Send + 'static> LogService<E> {
    /// The service over what the node shares, ready for a tonic router.
    pub fn server(shared: Arc<Shared<E>>) -> DirectFetch<E, Self> {
        let all = LogServer::new(Self { shared: Arc::clone(&shared) });
        DirectFetch::new(shared, all.max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX))
    }
}

#[tonic::async_trait]
impl<E: From<Request> + Send + 'static> Log for LogService<E> {
    type PublishStream = tokio_stream::Empty<Result<v1::PublishResponse, Status>>;
    type SubscribeStream = tokio_stream::Empty<Result<v1::SubscribeResponse, Status>>;

    async fn publish(&self, _: Call<Streaming<v1::PublishRequest>>) -> Result<Response<Self::PublishStream>, Status> {
        Err(Status::internal("`DirectFetch` stands before this service and answers `Publish`"))
    }

    async fn publish_once(&self, call: Call<v1::PublishRequest>) -> Result<Response<v1::PublishResponse>, Status> {
        let principal = super::principal(call.remote_addr());
        let connection = self.shared.connection(call.remote_addr());
        publish::once(&self.shared, &connection, principal, call.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn fetch(&self, _: Call<v1::FetchRequest>) -> Result<Response<v1::FetchResponse>, Status> {
        Err(Status::internal("`DirectFetch` stands before this service and answers `Fetch`"))
    }

    async fn subscribe(
        &self,
        _: Call<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        Err(Status::internal("`DirectFetch` stands before this service and answers `Subscribe`"))
    }

    async fn list_offsets(
        &self,
        call: Call<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        list_offsets(&self.shared, &call.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn outcome(&self, call: Call<v1::OutcomeRequest>) -> Result<Response<v1::OutcomeResponse>, Status> {
        outcome::outcome(&self.shared, call.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn resolve(&self, call: Call<v1::ResolveRequest>) -> Result<Response<v1::OutcomeResponse>, Status> {
        let principal = super::principal(call.remote_addr());
        outcome::resolve(&self.shared, &principal, call.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn describe_producer(
        &self,
        call: Call<v1::DescribeProducerRequest>,
    ) -> Result<Response<v1::DescribeProducerResponse>, Status> {
        producer::describe(&self.shared, call.into_inner()).await.map(Response::new).map_err(status)
    }
}

/// Linearizable (R1), by read-index, in the core: an offset by time counts every record acknowledged before the call.
pub(super) async fn list_offsets<E: From<Request>>(
    shared: &Shared<E>,
    request: &v1::ListOffsetsRequest,
) -> Result<v1::ListOffsetsResponse, Refusal> {
    shared.check_cluster(&request.cluster_id)?;
    let view = shared.find(request.partition.as_ref())?;
    let at = request.at.ok_or_else(|| {
        let what = "the request does not say which offset it wants";
        Refusal::new(Reason::InvalidArgument, what, view.subject(), "ask for `earliest`, `latest` or `log_time_us`")
    })?;
    let (reply, answer) = oneshot::channel();
    let read = Request::ReadLatest { group: view.assignment.group, reply };
    let (latest, term) = ask(shared, &view, read, answer).await?;
    let offset = match at {
        At::Latest(_) => latest,
        // The low watermark only grows; it was read after the read-index confirmed this leader.
        At::Earliest(_) => view.view().low_watermark.min(latest),
        // Everything below `latest` was handed to the storage before the read-index was answered.
        At::LogTimeUs(time) => {
            let found = shared.storage.offset_at(view.key, LogTime(time)).await;
            let found = found.map_err(|error| fetch::unreadable(&view, &format!("at time {time} µs"), &error))?;
            let seen = view.view();
            found.min(seen.high_watermark.max(latest)).max(seen.low_watermark)
        }
        At::LastBytes(bytes) => {
            let found = shared.storage.offset_of_last(view.key, bytes).await;
            let found =
                found.map_err(|error| fetch::unreadable(&view, &format!("in the last {bytes} bytes"), &error))?;
            found.min(latest).max(view.view().low_watermark)
        }
    };
    if !view.serves(shared.clock.now(), term) {
        return Err(shared.not_serving(&view));
    }
    Ok(v1::ListOffsetsResponse { offset: offset.get(), epoch: term.get() })
}
