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
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::BoxFuture;
use kafka_protocol::messages::{ApiKey, SaslAuthenticateResponse};
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use quorate_host::net::accept::Accepted;
use quorate_proto::refusal::Reason;
use quorate_server::broker::{Caller, REQUEST_OVERHEAD};
use quorate_server::limits::{BytePermit, ByteSemaphore, Connection};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{timeout, Instant};

use crate::call::{Call, Listener};
use crate::positions::Positions;
use crate::produce::Producers;
use crate::wire::{self, BadRequest, Body, Request};
use dispatch::Response;
use login::Login;

/// The largest Produce request, in bytes. Clients send at most 1 MiB by default.
const PRODUCE_FRAME_MAX: usize = 8 << 20;
/// The largest request of any other kind. A larger Produce request needs memory from a budget that all connections share.
const FRAME_MAX: usize = 1_088 << 10;
/// A response of this size or more waits for the node's memory for oversize responses, unless it has a reservation.
const LARGE_RESPONSE: usize = 64 << 10;
/// The largest request before the client has authenticated.
const LOGIN_FRAME_MAX: usize = 64 << 10;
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
    let limits = broker.open_connection();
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
        positions: Arc::default(),
        window: ByteSemaphore::new(broker.limits().connection_publish_bytes),
        limits: Arc::clone(&limits),
        listener,
        pending,
    };
    // A node that is closing keeps answering until it exits. That sends clients to the new leaders, whereas a closed
    // socket would leave the outcome of their latest batches unknown.
    let close = tokio::select! {
        Err(close) = requests.run() => close,
        written = write_responses(output, responses, &limits, broker.limits().stall_timeout) => {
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
    let mut last = LAST_WARNING.lock();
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
    positions: Arc<Mutex<Positions>>,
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
            if size < size_of::<i16>() || size > if is_token { LOGIN_FRAME_MAX } else { PRODUCE_FRAME_MAX } {
                return Err(Close::FrameSize(size));
            }
            let key = self.within_stall_timeout(|input| input.read_i16()).await?;
            let is_produce = !is_token && key == ApiKey::Produce as i16;
            if !is_produce && size > FRAME_MAX {
                return Err(Close::FrameSize(size));
            }
            let cost = if is_produce { size as u64 } else { self.window.limit() };
            let mut share = self.window.acquire(cost).await;
            let (frame, _memory) = self.read_frame(key, size).await?;
            let response = if is_token {
                self.raw_token(&frame).await?
            } else {
                let request = Request::decode(frame)?;
                if let Body::Produce(produce) = &request.body {
                    // Until it is answered, each topic and partition takes more memory than it has in the frame.
                    let parts: usize = produce.topic_data.iter().map(|topic| 1 + topic.partition_data.len()).sum();
                    drop(share);
                    share = self.window.acquire(cost + parts as u64 * REQUEST_OVERHEAD).await;
                }
                self.start(request).await?
            };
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
        if size > LOGIN_FRAME_MAX {
            self.login.access("kafka.Request").await?;
        }
        let mut memory = None;
        if size > FRAME_MAX {
            memory = Some(self.listener.large_requests.acquire(size as u64).await);
        }
        // The buffer grows as the bytes arrive, so announcing a size costs the node nothing.
        let mut frame = Vec::with_capacity(size.min(LOGIN_FRAME_MAX));
        frame.put_i16(key);
        let (rest, buffer) = ((size - frame.len()) as u64, &mut frame);
        self.within_stall_timeout(|input| async move { input.take(rest).read_to_end(buffer).await }).await?;
        if frame.len() < size {
            return Err(Close::Disconnected);
        }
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
    async fn start(&mut self, request: Request) -> Result<BoxFuture<'static, Result<Response, Close>>, Close> {
        let Request { envelope, client_id, body } = request;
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
                let positions = Arc::clone(&self.positions);
                let call = Call { listener, caller, version: envelope.version, client_id, positions };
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
    limits: &Connection,
    stall_timeout: Duration,
) -> Result<(), Close> {
    while let Some((response, _share)) = responses.recv().await {
        let response = response.await?;
        // While the node is short of this memory, it closes the connections that hold some and make no progress.
        let mut tracked: Vec<_> = response.reservations.iter().filter_map(|held| held.oversize.clone()).collect();
        if response.reservations.is_empty() && response.frame.len() >= LARGE_RESPONSE {
            let (budget, bytes) = (&limits.responses.oversize, response.frame.len() as u64);
            let permit = budget.try_acquire(bytes, Some(budget.reserve(bytes, &limits.socket).await));
            tracked.extend(permit.map(|permit| budget.track(permit, &limits.socket)));
        }
        for chunk in response.frame.chunks(WRITE_CHUNK) {
            let write = async {
                output.write_all(chunk).await?;
                output.flush().await
            };
            timeout(stall_timeout, write).await.map_err(|_| Close::Stalled)??;
            tracked.iter().for_each(|permit| permit.progress());
        }
    }
    Ok(())
}
