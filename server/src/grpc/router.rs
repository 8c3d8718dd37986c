//! Routes the calls of the `Log` and `Offsets` services.
//!
//! tonic's generated service buffers every request without a limit, copies every response, and cannot tell when a
//! response has been written. So `Publish`, `Fetch` and `Subscribe` bypass it, and the unary calls reach it only after
//! the decoder has admitted their message.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream;
use prost::Message;
use quorate_proto::status::status;
use quorate_proto::v1::{self, log_server::LogServer, offsets_server::OffsetsServer};
use tonic::body::Body;
use tonic::codec::{Codec, EncodeBody, Streaming};
use tonic::codegen::{http, BoxFuture, Service};
use tonic::server::NamedService;
use tonic::Status;
use tonic_prost::ProstCodec;

use super::decoder::{Decoded, RequestDecoder, MESSAGE_MAX, SMALL_MESSAGE_MAX};
use super::encoder::{self, FetchMessage};
use super::log::LogService;
use super::offsets::OffsetsService;
use super::{convert, identity, publish, subscribe};
use crate::broker::Broker;

const FETCH: &str = "/quorate.v1.Log/Fetch";
const SUBSCRIBE: &str = "/quorate.v1.Log/Subscribe";
const PUBLISH: &str = "/quorate.v1.Log/Publish";
const PUBLISH_ONCE: &str = "/quorate.v1.Log/PublishOnce";
/// Maximum size of a request to `Offsets`. A commit that changes all of a group's progress is smaller.
const COMMIT_MESSAGE_MAX: usize = 1 << 20;

/// The whole `Log` service.
#[derive(Clone)]
pub(super) struct LogRouter {
    broker: Arc<Broker>,
    unary: LogServer<LogService>,
}

impl LogRouter {
    pub fn new(broker: Arc<Broker>) -> Self {
        let unary = LogServer::new(LogService { broker: Arc::clone(&broker) })
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX);
        Self { broker, unary }
    }

    async fn route(self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let Self { broker, unary } = self;
        let (head, body) = request.into_parts();
        let caller = identity::caller(&head.extensions)?;
        match head.uri.path() {
            PUBLISH => {
                let codec = ProstCodec::<v1::PublishResponse, ()>::default().encoder();
                let responses = publish::start(broker, caller, body);
                Ok(encoder::grpc_response(Body::new(EncodeBody::new_server(
                    codec,
                    responses,
                    None,
                    Default::default(),
                    None,
                ))))
            }
            SUBSCRIBE => Ok(encoder::response(subscribe::start(broker, caller, small_messages(body)))),
            FETCH => {
                let request = small_messages(body).message().await?.ok_or_else(no_message)?;
                let request = convert::fetch_request(&broker, request).map_err(status)?;
                let response = broker.fetch(&caller, &request).await.map_err(status)?;
                Ok(encoder::response(stream::iter([FetchMessage::from(response).into_response()])))
            }
            _ => call_unary(&broker, unary, http::Request::from_parts(head, body)).await,
        }
    }
}

/// Reads a request's message within the memory budget, and then passes it to a generated service.
async fn call_unary(
    broker: &Broker,
    mut service: impl Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let connection = identity::caller(&head.extensions)?.connection;
    let mut messages = RequestDecoder::new(body, connection, broker.receive_budget().clone());
    let length = messages.next_length().await?.ok_or_else(no_message)?;
    // The receive permit ends here. A write is charged to its own budget next, or refused.
    let message = match messages.read_message(length).await? {
        Decoded::Message(message, _permit) => message,
        Decoded::Refused(_, busy) => return Err(status(*busy)),
    };
    drop(messages);
    if head.uri.path() == PUBLISH_ONCE {
        super::record_count::check(&message)?;
    }
    let Ok(response) = service.call(http::Request::from_parts(head, encoder::request_body(message))).await;
    Ok(response)
}

impl NamedService for LogRouter {
    const NAME: &'static str = <LogServer<LogService> as NamedService>::NAME;
}

impl Service<http::Request<Body>> for LogRouter {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = self.clone().route(request);
        Box::pin(async move { Ok(response.await.unwrap_or_else(Status::into_http)) })
    }
}

/// The `Offsets` service, whose calls are all unary.
#[derive(Clone)]
pub(super) struct OffsetsRouter {
    broker: Arc<Broker>,
    unary: OffsetsServer<OffsetsService>,
}

impl OffsetsRouter {
    pub fn new(broker: Arc<Broker>) -> Self {
        let service = OffsetsService { broker: Arc::clone(&broker) };
        Self { broker, unary: OffsetsServer::new(service).max_decoding_message_size(COMMIT_MESSAGE_MAX) }
    }
}

impl NamedService for OffsetsRouter {
    const NAME: &'static str = <OffsetsServer<OffsetsService> as NamedService>::NAME;
}

impl Service<http::Request<Body>> for OffsetsRouter {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { broker, unary } = self.clone();
        Box::pin(async move { Ok(call_unary(&broker, unary, request).await.unwrap_or_else(Status::into_http)) })
    }
}

/// Decodes messages that are too small to need a memory reservation.
fn small_messages<M: Message + Default + 'static>(body: Body) -> Streaming<M> {
    Streaming::new_request(ProstCodec::<(), M>::default().decoder(), body, None, Some(SMALL_MESSAGE_MAX))
}

fn no_message() -> Status {
    Status::invalid_argument("the request has no message")
}
