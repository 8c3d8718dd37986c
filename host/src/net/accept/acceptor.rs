//! The accept loop of every listener.
//!
//! Each listener may use only a share of the process's file descriptors, so that connections cannot exhaust those that
//! the log, the peers and the metrics need. At that limit, a new connection evicts the oldest one that has not been
//! admitted for good (see `admission.rs`).
//!
//! With TLS, each listener has a thread for its accept loop and its handshakes. A flood of connections then delays
//! neither the event loop nor the other listeners.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_tls::NodeTls;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};
use tokio_stream::Stream;

use super::admission::Admission;
use super::usage::{ConnectionSlot, ConnectionUsage, Purpose};
use super::Accepted;
use crate::net::failure_log;

/// The maximum number of TLS connections per listener that have not authenticated.
pub(crate) const UNAUTHENTICATED_MAX: usize = if cfg!(test) { 16 } else { 1_024 };
/// Pause after an error of `accept`, which would otherwise fail again at once.
const BACKOFF: Duration = Duration::from_millis(100);
/// Capacity of the queue of connections that the server has not taken yet.
const QUEUE: usize = 64;

/// The connections of one listener. The listener closes when this is dropped. The stream never yields an error.
#[derive(Debug)]
pub struct Incoming {
    accepted: mpsc::Receiver<Accepted>,
    usage: ConnectionUsage,
    task: AbortHandle,
}

impl Incoming {
    pub(super) fn new(listener: std::net::TcpListener, purpose: Purpose, tls: Option<&NodeTls>) -> io::Result<Self> {
        Self::with_limit(listener, purpose, tls, move || purpose.limit())
    }

    fn with_limit(
        listener: std::net::TcpListener,
        purpose: Purpose,
        tls: Option<&NodeTls>,
        limit: impl Fn() -> u64 + Send + 'static,
    ) -> io::Result<Self> {
        let ((server, accepted), usage) = (mpsc::channel(QUEUE), ConnectionUsage::default());
        let admission = Admission { purpose, tls: tls.cloned(), runtime: Handle::current(), server };
        let counted = usage.clone();
        let start = move || Ok(tokio::spawn(accept(TcpListener::from_std(listener)?, limit, counted, admission)));
        let task = if tls.is_some() { on_own_thread(purpose, start)? } else { start()?.abort_handle() };
        Ok(Self { accepted, usage, task })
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
        self.accepted.poll_recv(context).map(|accepted| accepted.map(Ok))
    }
}

/// Calls `start` in a new runtime on a new thread. The thread ends with the task that `start` spawns.
fn on_own_thread(
    purpose: Purpose,
    start: impl FnOnce() -> io::Result<JoinHandle<()>> + Send + 'static,
) -> io::Result<AbortHandle> {
    let (report, started) = std::sync::mpsc::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime.and_then(|runtime| Ok((runtime.block_on(async { start() })?, runtime))) {
            Ok((task, runtime)) => {
                let _ = report.send(Ok(task.abort_handle()));
                let _ = runtime.block_on(task);
            }
            Err(error) => drop(report.send(Err(error))),
        }
    };
    std::thread::Builder::new().name(format!("tls-{}", purpose.name())).spawn(run)?;
    started.recv().map_err(io::Error::other)?
}

/// The tasks that admit connections, oldest first. Each ends within its timeout.
#[derive(Default)]
struct Newcomers(VecDeque<JoinHandle<()>>);

impl Newcomers {
    fn push(&mut self, task: JoinHandle<()>) {
        while self.0.front().is_some_and(JoinHandle::is_finished) {
            self.0.pop_front();
        }
        self.0.push_back(task);
    }

    fn has_at_least(&mut self, count: usize) -> bool {
        if self.0.len() >= count {
            self.0.retain(|task| !task.is_finished());
        }
        self.0.len() >= count
    }

    /// Closes the oldest connection. Returns false if there is none.
    async fn evict(&mut self) -> bool {
        while let Some(oldest) = self.0.pop_front() {
            oldest.abort();
            if oldest.await.is_err() {
                return true;
            }
        }
        false
    }
}

async fn accept(listener: TcpListener, limit: impl Fn() -> u64, usage: ConnectionUsage, admission: Admission) {
    let (name, is_tls) = (admission.purpose.name(), admission.tls.is_some());
    let mut newcomers = Newcomers::default();
    loop {
        metrics::gauge!("quorate_connections_limit", "listener" => name).set(limit() as f64);
        let (socket, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(listener = name, %error, "cannot accept a connection");
                tokio::time::sleep(BACKOFF).await;
                continue;
            }
        };
        let limit = limit();
        let is_full = usage.check_full(limit);
        if is_full {
            tracing::warn!(listener = name, limit, "connection limit reached; raise the limit on open files");
            metrics::counter!("quorate_connections_refused_total", "listener" => name).increment(1);
        }
        if is_full || (is_tls && newcomers.has_at_least(UNAUTHENTICATED_MAX)) {
            if !newcomers.evict().await {
                continue;
            }
            if is_tls {
                failure_log::unauthenticated(name, "evicted");
            }
        }
        if socket.set_nodelay(true).is_ok() {
            let slot = ConnectionSlot::take(&usage, admission.purpose);
            newcomers.push(tokio::spawn(admission.clone().admit(socket, address, slot)));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::super::admission::HTTP2_PREFACE;
    use super::*;

    async fn is_closed(stream: &mut TcpStream) -> bool {
        stream.read(&mut [0]).await.map_or(true, |bytes| bytes == 0)
    }

    #[tokio::test]
    async fn silent_connections_are_evicted_and_greeted_ones_are_limited() {
        let listener = super::super::bind("test", "127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let mut incoming = Incoming::with_limit(listener, Purpose::Clients, None, || 2).unwrap();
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
