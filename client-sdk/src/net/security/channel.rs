//! [`Channel`]: adds the credentials to every call, and reacts to their refusal.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt};
use http_body_util::{BodyStream, StreamBody};
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::refusal::{Reason, Refusal};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::codegen::StdError;
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

use super::credentials::{Credentials, Secret};
use super::lockout::Lockouts;
use crate::net::status;

/// Its `UNAUTHENTICATED` may concern the old password in the request, and not the header.
const SET_PASSWORD: &str = "/quorate.v1.Security/SetPassword";
/// The retry delay of a call whose token has been replaced.
const RENEWED_DELAY: Duration = Duration::from_millis(1);

/// The credentials of a client, shared by all its channels.
#[derive(Debug)]
pub(super) struct Login {
    secret: Secret,
    lockouts: Mutex<Lockouts>,
}

impl Login {
    pub(super) fn new(credentials: Credentials) -> Option<Arc<Self>> {
        credentials.0.map(|secret| Arc::new(Self { secret, lockouts: Mutex::default() }))
    }

    pub(super) async fn header(&self) -> Result<HeaderValue, Refusal> {
        match &self.secret {
            Secret::Password(header) => Ok(header.clone()),
            Secret::Token(header) => header.clone(),
            Secret::Renewable(tokens) => tokens.header().await,
        }
    }

    fn lockouts(&self) -> MutexGuard<'_, Lockouts> {
        self.lockouts.lock()
    }
}

/// A connection for generated gRPC clients. Created by [`SecurityConfig::channel`](super::SecurityConfig::channel).
///
/// If a server refuses a token and its source has a newer one, the call fails with `BUSY`, so that it is retried.
/// Otherwise calls with the refused password or token fail locally for the next 2 to 30 s, with the same refusal.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Channel {
    inner: tonic::transport::Channel,
    address: Arc<str>,
    login: Option<Arc<Login>>,
}

impl Channel {
    pub(super) fn new(inner: tonic::transport::Channel, address: &str, login: Option<Arc<Login>>) -> Self {
        Self { inner, address: address.into(), login }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self.login {
            // The call waits for capacity once it has its header.
            Some(_) => Poll::Ready(Ok(())),
            None => self.inner.poll_ready(context).map_err(Into::into),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.login.clone() {
            Some(login) => call(self.inner.clone(), login, Arc::clone(&self.address), request).boxed(),
            None => self.inner.call(request).err_into().boxed(),
        }
    }
}

async fn call(
    channel: tonic::transport::Channel,
    login: Arc<Login>,
    address: Arc<str>,
    mut request: Request<Body>,
) -> Result<Response<Body>, StdError> {
    let allowed = |header| login.lockouts().check(Instant::now(), &address, &header).map(|()| header);
    let header = match login.header().await.and_then(allowed) {
        Ok(header) => header,
        Err(refusal) => return Ok(quorate_proto::status::status(refusal).into_http()),
    };
    request.headers_mut().insert(AUTHORIZATION, header.clone());
    let may_lock_out = request.uri().path() != SET_PASSWORD;
    let (mut head, body) = channel.oneshot(request).await?.into_parts();
    let sent = Arc::new(Sent { login, address, header, may_lock_out });
    // A call that is refused before its first response has its status in the headers.
    if head.headers.contains_key(Status::GRPC_STATUS) {
        sent.on_status(&mut head.headers).await;
        return Ok(Response::from_parts(head, body));
    }
    sent.login.lockouts().on_accepted(&sent.address);
    let frames = BodyStream::new(body).then(move |mut frame| {
        let sent = Arc::clone(&sent);
        async move {
            if let Some(trailers) = frame.as_mut().ok().and_then(|frame| frame.trailers_mut()) {
                sent.on_status(trailers).await;
            }
            frame
        }
    });
    Ok(Response::from_parts(head, Body::new(StreamBody::new(frames))))
}

/// The credentials with which one call was made.
struct Sent {
    login: Arc<Login>,
    address: Arc<str>,
    header: HeaderValue,
    may_lock_out: bool,
}

impl Sent {
    async fn on_status(&self, headers: &mut HeaderMap) {
        let refused = Status::from_header_map(headers).filter(|status| status.code() == Code::Unauthenticated);
        // A throttled login says nothing about the credentials.
        let refusal = refused.map(|status| status::refusal(&status, &self.address));
        let Some(refusal) = refusal.filter(|refusal| refusal.retry_after.is_none()) else { return };
        match &self.login.secret {
            Secret::Renewable(tokens) if tokens.replace(&self.header).await => {
                let what = format!("{}; the client has a new token", refusal.message);
                let busy = Refusal::new(Reason::Busy, what, refusal.subject, "retry").retry_after(RENEWED_DELAY);
                // This fails only for a message that cannot be encoded, and the call has failed in any case.
                let _ = quorate_proto::status::status(busy).add_header(headers);
            }
            _ if self.may_lock_out => {
                self.login.lockouts().on_refused(Instant::now(), &self.address, self.header.clone(), refusal);
            }
            _ => {}
        }
    }
}
