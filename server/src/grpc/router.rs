//! `Fetch` and `Subscribe` without copies (`frames.rs`). The generated service would copy each answer into a buffer of its own, on the
//! thread that owns the sockets, and nobody would know when it has left. And all other requests are taken in here (`intake.rs`).

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream;
use prost::Message;
use quorate_proto::v1;
use quorate_proto::v1::log_server::{Log, LogServer};
use tonic::body::Body;
use tonic::codec::{Codec, EncodeBody, Streaming};
use tonic::codegen::{http, BoxFuture, Service};
use tonic::server::NamedService;
use tonic::transport::server::TcpConnectInfo;
use tonic::Status;
use tonic_prost::ProstCodec;

use super::decoder::{Intake, Messages, SHORT};
use super::fetch::fetch;
use super::outbox::{Answers, Outbox};
use super::status::status;
use super::subscribe::subscribe;
use super::{encoder, principal, publish, Request, Shared};

/// The methods that are answered here.
const FETCH: &str = "/quorate.v1.Log/Fetch";
const SUBSCRIBE: &str = "/quorate.v1.Log/Subscribe";
const PUBLISH: &str = "/quorate.v1.Log/Publish";

/// The whole `Log` service; see the module.
pub struct DirectFetch<E, L> {
    shared: Arc<Shared<E>>,
    others: LogServer<L>,
}

impl<E, L> DirectFetch<E, L> {
    /// `others` answers everything but `Publish`, `Fetch` and `Subscribe`.
    pub(super) fn new(shared: Arc<Shared<E>>, others: LogServer<L>) -> Self {
        Self { shared, others }
    }
}

impl<E, L> Clone for DirectFetch<E, L> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), others: self.others.clone() }
    }
}

impl<E, L> NamedService for DirectFetch<E, L> {
    const NAME: &'static str = <LogServer<L> as NamedService>::NAME;
}

impl<E: From<Request> + Send + 'static, L: Log> Service<http::Request<Body>> for DirectFetch<E, L> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.shared);
        let remote = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
        let connection = shared.connection(remote);
        let subscribes = match request.uri().path() {
            FETCH => false,
            SUBSCRIBE => true,
            PUBLISH => {
                let outbox = Outbox::new(Arc::clone(&connection.publishes));
                let requests = Messages::new(request.into_body(), connection, shared.receiving.clone());
                tokio::spawn(publish::pump(shared, principal(remote), requests, Arc::clone(&outbox)));
                let encoder = ProstCodec::<v1::PublishResponse, ()>::default().encoder();
                let answers = EncodeBody::new_server(encoder, Answers(outbox), None, Default::default(), None);
                return Box::pin(std::future::ready(Ok(encoder::grpc(Body::new(answers)))));
            }
            _ => {
                let (head, body) = request.into_parts();
                let messages = Messages::new(body, connection, shared.receiving.clone());
                let answered = unary(self.others.clone(), head, messages);
                return Box::pin(async move { Ok(answered.await.unwrap_or_else(Status::into_http)) });
            }
        };
        Box::pin(async move {
            if subscribes {
                return Ok(encoder::response(subscribe(shared, connection, messages(request))));
            }
            let answered = async {
                let asked = messages(request).message().await?;
                let asked = asked.ok_or_else(no_message)?;
                let fetched = fetch(&shared, &connection, asked).await.map_err(status)?;
                Ok(encoder::response(stream::iter([encoder::answer(fetched)])))
            };
            Ok(answered.await.unwrap_or_else(Status::into_http))
        })
    }
}

fn messages<M: Message + Default + 'static>(request: http::Request<Body>) -> Streaming<M> {
    Streaming::new_request(ProstCodec::<(), M>::default().decoder(), request.into_body(), None, Some(SHORT))
}

/// Has `others` answer a call of one message.
async fn unary<L: Log>(
    mut others: LogServer<L>,
    head: http::request::Parts,
    mut messages: Messages,
) -> Result<http::Response<Body>, Status> {
    let length = messages.next().await?.ok_or_else(no_message)?;
    match messages.take(length).await? {
        // Its room is free again: a publish gets other room at once, or is refused.
        Intake::Taken(bytes, room) => {
            drop((room, messages));
            let Ok(response) = others.call(http::Request::from_parts(head, encoder::body(bytes))).await;
            Ok(response)
        }
        Intake::Refused(_, busy) => Err(status(*busy)),
    }
}

fn no_message() -> Status {
    Status::invalid_argument("the request holds no message")
}
