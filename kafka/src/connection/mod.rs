//! One client connection.
//!
//! ```text
//!   socket ─► Requests::run ─► queue of pending responses ─► write_responses ─► socket
//! ```
//!
//! Responses are written in the order of their requests. Produce requests overlap: the reader submits their batches, and
//! queues a future for the receipts. Any other request runs alone, as in Kafka. The reader keeps watching the socket
//! meanwhile, so a client that disconnects ends its long poll or its JoinGroup at once.

mod dispatch;
mod login;

use std::future::{ready, Future};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::BoxFuture;
use kafka_protocol::messages::{ApiKey, SaslAuthenticateResponse};
use kafka_protocol::ResponseError;
use quorate_host::listen::Accepted;
use quorate_proto::refusal::Reason;
use quorate_server::broker::{Caller, REQUEST_OVERHEAD};
use quorate_server::limits::{BytePermit, ByteSemaphore, Connection};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{timeout, Instant};

use dispatch::Response;
use login::Login;

use crate::call::{Call, Listener};
use crate::lock;
use crate::produce::Producers;
use crate::wire::{self, BadRequest, Body, Request};

/// The largest Produce request, in bytes. Clients send at most 1 MiB by default.
const PRODUCE_FRAME_MAX: usize = 8 << 20;
/// The largest request of any other kind.
const FRAME_MAX: usize = 1 << 20;
/// A larger request is read only once the node's receive budget has memory for it.
const SMALL_FRAME: usize = 64 << 10;
/// Produce requests in flight. Idempotent producers send at most 5.
const PENDING_MAX: usize = 256;
/// A connection without requests is closed after this long, like Kafka's `connections.max.idle.ms`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a new connection waits for the first routes after the node's start.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The client must read this many bytes of a response within each stall timeout.
const WRITE_CHUNK: usize = 256 << 10;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
enum Close {
    #[error("disconnected")]
    Disconnected,
    #[error("{0}")]
    BadRequest(#[from] BadRequest),
    #[error("the request's size of {0} bytes is invalid; is the client's security.protocol right?")]
    FrameSize(usize),
    #[error("not authenticated: {0}")]
    Unauthenticated(String),
    #[error("the client has stopped in the middle of a request or a response")]
    Stalled,
    #[error("records with acks=0 were refused")]
    Unacknowledged,
    #[error("{0}")]
    Internal(String),
}

impl From<io::Error> for Close {
    fn from(_: io::Error) -> Self {
        Self::Disconnected
    }
}

impl Close {
    /// The label in metrics. `None` for a regular end.
    fn label(&self) -> Option<&'static str> {
        Some(match self {
            Self::Disconnected => return None,
            Self::BadRequest(BadRequest::Unsupported(..)) => "unsupported",
            Self::BadRequest(_) | Self::FrameSize(_) => "malformed",
            Self::Unauthenticated(_) => "unauthenticated",
            Self::Stalled => "stalled",
            Self::Unacknowledged => "unacknowledged",
            Self::Internal(_) => "internal",
        })
    }
}

/// A response that may not be ready yet, and its request's share of the connection's window.
type Pending = (BoxFuture<'static, Result<Response, Close>>, BytePermit);

/// Serves a connection until it ends.
pub(crate) async fn serve(stream: Accepted, listener: Arc<Listener>) {
    let (broker, info) = (Arc::clone(&listener.broker), stream.info().clone());
    let (limits, mut closing) = (broker.open_connection(), broker.closing());
    let deadline = Instant::now() + ROUTES_TIMEOUT;
    if !listener.cluster.wait_for_routes(deadline, |routes| routes.node(broker.node()).is_some()).await {
        return;
    }
    let (input, output) = tokio::io::split(stream);
    let (pending, responses) = mpsc::channel(PENDING_MAX);
    let requests = Requests {
        input: BufReader::new(input),
        login: Login::new(broker.security().clone(), info.clone()),
        producers: Producers::default(),
        window: ByteSemaphore::new(broker.limits().connection_publish_bytes),
        limits: Arc::clone(&limits),
        listener,
        pending,
    };
    let read = async {
        tokio::select! {
            Err(close) = requests.run() => return close,
            _ = closing.wait_for(|closing| *closing) => {}
        }
        // Dropping `requests` has closed the queue. The writer answers the batches that were accepted, and then ends.
        std::future::pending().await
    };
    let close = tokio::select! {
        close = read => close,
        written = write_responses(output, responses, broker.limits().stall_timeout) => {
            written.err().unwrap_or(Close::Disconnected)
        }
        () = limits.socket.closed() => Close::Stalled,
    };
    if let Some(reason) = close.label() {
        metrics::counter!("quorate_kafka_connections_closed_total", "reason" => reason).increment(1);
        log_closed(info.address(), &close);
    }
}

/// Logs at most one warning in each [`LOG_INTERVAL`], because anybody who can connect can cause one.
fn log_closed(client: SocketAddr, close: &Close) {
    static LAST_WARNING: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last = lock(&LAST_WARNING);
    if last.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
        return tracing::debug!(%client, "closed a Kafka connection: {close}");
    }
    *last = Some(Instant::now());
    tracing::warn!(%client, "closed a Kafka connection: {close}");
}

/// The reading half of a connection.
struct Requests {
    input: BufReader<ReadHalf<Accepted>>,
    listener: Arc<Listener>,
    limits: Arc<Connection>,
    login: Login,
    producers: Producers,
    /// The bytes of requests that have not been answered. A request that must run alone takes all of it.
    window: ByteSemaphore,
    pending: mpsc::Sender<Pending>,
}

impl Requests {
    /// Never returns `Ok`.
    async fn run(mut self) -> Result<(), Close> {
        loop {
            self.wait_for_request().await?;
            let size = self.within_stall_timeout(|input| input.read_u32()).await? as usize;
            let is_token = self.login.expects_raw_token();
            if size < size_of::<i16>() || size > if is_token { SMALL_FRAME } else { PRODUCE_FRAME_MAX } {
                return Err(Close::FrameSize(size));
            }
            let key = self.within_stall_timeout(|input| input.read_i16()).await?;
            let is_produce = !is_token && key == ApiKey::Produce as i16;
            if !is_produce && size > FRAME_MAX {
                return Err(Close::FrameSize(size));
            }
            let share =
                self.window.acquire(if is_produce { size as u64 + REQUEST_OVERHEAD } else { self.window.limit() });
            let share = share.await;
            let (frame, _memory) = self.read_frame(key, size).await?;
            let response = if is_token { self.raw_token(&frame).await? } else { self.start(frame).await? };
            self.pending.send((response, share)).await.map_err(|_| Close::Disconnected)?;
        }
    }

    async fn wait_for_request(&mut self) -> Result<(), Close> {
        loop {
            tokio::select! {
                biased;
                arrived = timeout(IDLE_TIMEOUT, self.input.fill_buf()) => match arrived {
                    Ok(bytes) => return if bytes?.is_empty() { Err(Close::Disconnected) } else { Ok(()) },
                    Err(_) if self.window.available() == self.window.limit() => return Err(Close::Disconnected),
                    Err(_) => {}
                },
                close = self.login.revoked() => return Err(close),
            }
        }
    }

    /// Reads the rest of a frame whose first two bytes were `key`.
    async fn read_frame(&mut self, key: i16, size: usize) -> Result<(Bytes, Option<BytePermit>), Close> {
        let mut memory = None;
        if size > SMALL_FRAME {
            // Only a client that has authenticated may hold shared memory.
            self.login.access("kafka.Request").await?;
            memory = Some(self.listener.broker.receive_budget().acquire(size as u64).await);
        }
        let mut frame = vec![0; size];
        let mut rest = &mut frame[..];
        rest.put_i16(key);
        self.within_stall_timeout(|input| input.read_exact(rest)).await?;
        Ok((frame.into(), memory))
    }

    async fn within_stall_timeout<'a, T, F: Future<Output = io::Result<T>>>(
        &'a mut self,
        read: impl FnOnce(&'a mut BufReader<ReadHalf<Accepted>>) -> F,
    ) -> Result<T, Close> {
        Ok(timeout(self.listener.broker.limits().stall_timeout, read(&mut self.input))
            .await
            .map_err(|_| Close::Stalled)??)
    }

    async fn raw_token(&mut self, token: &[u8]) -> Result<BoxFuture<'static, Result<Response, Close>>, Close> {
        let answer = self.login.step(token).await.map_err(|refusal| Close::Unauthenticated(refusal.message))?;
        let frame = [&(answer.len() as u32).to_be_bytes()[..], &answer].concat().into();
        Ok(Box::pin(ready(Ok(Response { frame, ..Response::default() }))))
    }

    /// Does the part of a request that must happen in order, and returns the rest.
    async fn start(&mut self, frame: Bytes) -> Result<BoxFuture<'static, Result<Response, Close>>, Close> {
        let Request { envelope, client_id, body } = Request::decode(frame)?;
        metrics::counter!("quorate_kafka_requests_total", "api" => envelope.api.name).increment(1);
        let response = match body {
            Body::ApiVersions { is_too_new } => Response::new(&envelope, &wire::api_versions(is_too_new)),
            Body::SaslHandshake(request) => {
                Response::new(&envelope, &self.login.handshake(&request.mechanism, envelope.version))
            }
            Body::SaslAuthenticate(request) => Response::new(&envelope, &self.authenticate(&request.auth_bytes).await?),
            body => {
                let access = self.login.access(&format!("kafka.{}", envelope.api.name)).await?;
                let (listener, caller) =
                    (Arc::clone(&self.listener), Caller { access, connection: Arc::clone(&self.limits) });
                let call = Call { listener, caller, version: envelope.version, client_id };
                let Body::Produce(request) = body else { return Ok(Box::pin(dispatch::answer(call, envelope, body))) };
                let wants_response = request.acks != 0;
                let submitted = self.producers.submit(call, request).await.map_err(BadRequest::from)?;
                return Ok(Box::pin(async move {
                    let response = submitted.response().await;
                    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
                    match wants_response {
                        true => Response::new(&envelope, &response),
                        // Closing the connection is the only way to make such a client refresh its metadata.
                        false if partitions.any(|partition| partition.error_code != 0) => Err(Close::Unacknowledged),
                        false => Ok(Response::default()),
                    }
                }));
            }
        };
        Ok(Box::pin(ready(response)))
    }

    async fn authenticate(&mut self, token: &[u8]) -> Result<SaslAuthenticateResponse, Close> {
        match self.login.step(token).await {
            Ok(answer) => Ok(SaslAuthenticateResponse::default().with_auth_bytes(answer)),
            // Clients give up after a failed login, but connect again after a disconnect.
            Err(refusal) if refusal.reason == Reason::Busy => Err(Close::Disconnected),
            Err(refusal) => Ok(SaslAuthenticateResponse::default()
                .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                .with_error_message(Some(refusal.message.into()))),
        }
    }
}

async fn write_responses(
    mut output: WriteHalf<Accepted>,
    mut responses: mpsc::Receiver<Pending>,
    stall_timeout: Duration,
) -> Result<(), Close> {
    while let Some((response, _share)) = responses.recv().await {
        let response = response.await?;
        for chunk in response.frame.chunks(WRITE_CHUNK) {
            let write = async {
                output.write_all(chunk).await?;
                output.flush().await
            };
            timeout(stall_timeout, write).await.map_err(|_| Close::Stalled)??;
        }
    }
    Ok(())
}
