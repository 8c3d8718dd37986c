//! The accept loop of every listener.
//!
//! Each listener may use only a share of the process's file descriptors, so that connections cannot exhaust those that
//! the log, the peers and the metrics need. A connection reaches the server only after it has sent its first bytes (the
//! greeting). A silent one is closed after 5 s, or earlier if a new connection needs its slot.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustix::process::{getrlimit, Resource};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::Stream;
use tonic::transport::server::{Connected, TcpConnectInfo};

/// A connection must send its greeting within this time.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of the HTTP/2 connection preface (RFC 9113, section 3.4).
const HTTP2_PREFACE: usize = 24;
/// Pause after an error of `accept`, which would otherwise fail again at once. Also the interval at which an
/// incomplete greeting is checked.
const BACKOFF: Duration = Duration::from_millis(100);
/// The limit counts as reached for this long after a connection was closed because of it.
const LIMIT_REPORTED_FOR: Duration = Duration::from_secs(10);
/// Capacity of the queue of greeted connections that the server has not taken yet.
const QUEUE: usize = 64;

/// What a listener serves. This decides its share of the file descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// gRPC for applications and tools: half of the descriptors.
    Clients,
    /// gRPC for other nodes: a sixteenth.
    Peers,
    /// HTTP/1.1 for Prometheus: a sixty-fourth.
    Metrics,
}

impl Purpose {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Peers => "peer",
            Self::Metrics => "metrics",
        }
    }

    /// Read for each connection, because the limit of a running process can be changed.
    fn limit(self) -> u64 {
        let share = match self {
            Self::Clients => 2,
            Self::Peers => 16,
            Self::Metrics => 64,
        };
        (getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / share).max(2)
    }

    fn greeting_bytes(self) -> usize {
        match self {
            Self::Clients | Self::Peers => HTTP2_PREFACE,
            Self::Metrics => 1,
        }
    }
}

/// How many connections a listener has, and whether it has reached its limit.
#[derive(Clone, Debug, Default)]
pub struct ConnectionUsage(Arc<UsageState>);

#[derive(Debug, Default)]
struct UsageState {
    open: AtomicU64,
    /// The limit, and when it last caused a connection to be closed.
    reached: Mutex<Option<(u64, Instant)>>,
}

impl ConnectionUsage {
    /// The limit, if it has caused a connection to be closed within the last 10 s.
    #[must_use]
    pub fn limit_reached(&self) -> Option<u64> {
        let reached = *self.0.reached.lock().unwrap_or_else(PoisonError::into_inner);
        reached.filter(|(_, at)| at.elapsed() < LIMIT_REPORTED_FOR).map(|(limit, _)| limit)
    }
}

/// Counts one connection against the limit. Keep it for as long as the socket is open.
#[derive(Debug)]
pub struct ConnectionSlot(ConnectionUsage, Purpose);

impl ConnectionSlot {
    fn take(usage: &ConnectionUsage, purpose: Purpose) -> Self {
        usage.0.open.fetch_add(1, Relaxed);
        metrics::gauge!("quorate_connections", "listener" => purpose.name()).increment(1);
        Self(usage.clone(), purpose)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0 .0.open.fetch_sub(1, Relaxed);
        metrics::gauge!("quorate_connections", "listener" => self.1.name()).decrement(1);
    }
}

/// A connection that has greeted, with `TCP_NODELAY` set. The greeting has not been consumed.
#[derive(Debug)]
pub struct Accepted {
    /// The socket.
    pub stream: TcpStream,
    /// Its slot within the limit.
    pub slot: ConnectionSlot,
}

/// The connections of one listener. The listener closes when this is dropped. The stream never yields an error.
#[derive(Debug)]
pub struct Incoming {
    greeted: mpsc::Receiver<Accepted>,
    usage: ConnectionUsage,
    task: JoinHandle<()>,
}

impl Incoming {
    pub(super) fn new(listener: TcpListener, purpose: Purpose) -> Self {
        Self::with_limit(listener, purpose, move || purpose.limit())
    }

    fn with_limit(listener: TcpListener, purpose: Purpose, limit: impl Fn() -> u64 + Send + 'static) -> Self {
        let ((sender, greeted), usage) = (mpsc::channel(QUEUE), ConnectionUsage::default());
        let task = tokio::spawn(accept(listener, purpose, limit, usage.clone(), sender));
        Self { greeted, usage, task }
    }

    /// A live view of this listener's connection count and limit.
    #[must_use]
    pub fn usage(&self) -> ConnectionUsage {
        self.usage.clone()
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Stream for Incoming {
    type Item = io::Result<Accepted>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.greeted.poll_recv(context).map(|accepted| accepted.map(Ok))
    }
}

async fn accept(
    listener: TcpListener,
    purpose: Purpose,
    limit: impl Fn() -> u64,
    usage: ConnectionUsage,
    greeted: mpsc::Sender<Accepted>,
) {
    let name = purpose.name();
    // The tasks that wait for a greeting, oldest first. Each ends within `GREETING_TIMEOUT`.
    let mut silent: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        metrics::gauge!("quorate_connections_limit", "listener" => name).set(limit() as f64);
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(listener = name, %error, "cannot accept a connection");
                tokio::time::sleep(BACKOFF).await;
                continue;
            }
        };
        let limit = limit();
        let is_full = || usage.0.open.load(Relaxed) >= limit;
        while silent.front().is_some_and(JoinHandle::is_finished) {
            silent.pop_front();
        }
        if is_full() {
            tracing::warn!(listener = name, limit, "connection limit reached; raise the limit on open files");
            metrics::counter!("quorate_connections_refused_total", "listener" => name).increment(1);
            *usage.0.reached.lock().unwrap_or_else(PoisonError::into_inner) = Some((limit, Instant::now()));
        }
        while let Some(oldest) = is_full().then(|| silent.pop_front()).flatten() {
            oldest.abort();
            let _ = oldest.await;
        }
        if !is_full() && stream.set_nodelay(true).is_ok() {
            let accepted = Accepted { stream, slot: ConnectionSlot::take(&usage, purpose) };
            silent.push_back(tokio::spawn(await_greeting(accepted, purpose.greeting_bytes(), greeted.clone())));
        }
    }
}

/// Hands the connection to the server once `bytes` have arrived. Closes it if they do not.
async fn await_greeting(accepted: Accepted, bytes: usize, greeted: mpsc::Sender<Accepted>) {
    let greeting = async {
        loop {
            match accepted.stream.peek(&mut [0; HTTP2_PREFACE]).await {
                Ok(0) | Err(_) => return false,
                Ok(arrived) if arrived >= bytes => return true,
                Ok(_) => tokio::time::sleep(BACKOFF).await,
            }
        }
    };
    if tokio::time::timeout(GREETING_TIMEOUT, greeting).await == Ok(true) {
        let _ = greeted.send(accepted).await;
    }
}

impl Connected for Accepted {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn is_closed(stream: &mut TcpStream) -> bool {
        stream.read(&mut [0]).await.map_or(true, |bytes| bytes == 0)
    }

    #[tokio::test]
    async fn silent_connections_are_evicted_and_greeted_ones_are_limited() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut incoming = Incoming::with_limit(listener, Purpose::Clients, || 2);
        let connect = async |bytes| {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&[0; HTTP2_PREFACE][..bytes]).await.unwrap();
            stream
        };
        let mut silent = [connect(0).await, connect(1).await];
        let _first = (connect(HTTP2_PREFACE).await, incoming.next().await);
        assert!(is_closed(&mut silent[0]).await);
        assert_eq!(incoming.usage().limit_reached(), Some(2));
        assert!(is_closed(&mut silent[1]).await, "an incomplete greeting times out");

        let second = (connect(HTTP2_PREFACE).await, incoming.next().await);
        assert!(is_closed(&mut connect(HTTP2_PREFACE).await).await);
        drop(second);
        let _third = connect(HTTP2_PREFACE).await;
        assert!(incoming.next().await.is_some());
    }
}
