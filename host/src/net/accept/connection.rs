//! An accepted connection, and what is known about its client.

use std::any::Any;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use quorate_tls::{Identity, NoIdentity, PeerCertificate, ServerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tonic::transport::server::Connected;

use super::ConnectionSlot;
use crate::net::failure_log;

/// Reading pauses after this many bytes until the client has authenticated. This bounds what HTTP/2 buffers for it.
pub(super) const UNAUTHENTICATED_BYTES: usize = 128 << 10;

/// A connection that has not authenticated is closed after this many calls that need no credentials.
const UNAUTHENTICATED_CALLS: u8 = 32;

/// The states of a connection. It leaves `UNAUTHENTICATED` once, and never changes again.
const UNAUTHENTICATED: u8 = 0;
const AUTHENTICATED: u8 = 1;
const CLOSED: u8 = 2;

/// What is known about the client of a connection. Every request has it in its extensions. Clones are cheap.
#[derive(Clone)]
pub struct ConnectionInfo(Arc<Shared>);

struct Shared {
    address: SocketAddr,
    is_tls: bool,
    certificate: Result<PeerCertificate, NoIdentity>,
    cache: OnceLock<Box<dyn Any + Send + Sync>>,
    state: AtomicU8,
    public_calls: AtomicU8,
    /// These three are woken when the state changes.
    reader: AtomicWaker,
    writer: AtomicWaker,
    settled: Notify,
}

impl fmt::Debug for ConnectionInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shared { address, certificate, .. } = &*self.0;
        f.debug_struct("ConnectionInfo").field("address", address).field("certificate", certificate).finish()
    }
}

impl ConnectionInfo {
    /// Describes an unencrypted connection.
    #[must_use]
    pub fn plaintext(address: SocketAddr) -> Self {
        Self::new(address, false, Err(NoIdentity::NoCertificate))
    }

    /// Describes a TLS connection.
    #[must_use]
    pub fn tls(address: SocketAddr, certificate: Result<PeerCertificate, NoIdentity>) -> Self {
        Self::new(address, true, certificate)
    }

    fn new(address: SocketAddr, is_tls: bool, certificate: Result<PeerCertificate, NoIdentity>) -> Self {
        let state = AtomicU8::new(if is_tls && certificate.is_err() { UNAUTHENTICATED } else { AUTHENTICATED });
        let (cache, public_calls, reader, writer, settled) = Default::default();
        Self(Arc::new(Shared { address, is_tls, certificate, cache, state, public_calls, reader, writer, settled }))
    }

    /// The client's IP address and port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// Whether the connection is encrypted.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.0.is_tls
    }

    /// The client's certificate, as the handshake verified it.
    ///
    /// # Errors
    /// The client presented none, or one without an identity in this cluster.
    pub fn certificate(&self) -> Result<&PeerCertificate, &NoIdentity> {
        self.0.certificate.as_ref()
    }

    /// Checks that the client's certificate has the identity that a message claims. A refusal is logged and counted.
    ///
    /// # Errors
    /// A sentence that names both identities.
    pub fn check_claim(&self, claimed: &Identity) -> Result<(), String> {
        let found = match self.certificate() {
            Ok(certificate) if certificate.identity == *claimed => return Ok(()),
            Ok(certificate) => format!("the certificate belongs to {}", certificate.identity.subject),
            Err(reason) => reason.to_string(),
        };
        let reason = format!("the message claims to be from {}, but {found}", claimed.subject);
        failure_log::impersonation(&self.address().ip(), &reason);
        Err(reason)
    }

    /// Lifts the limits on time and bytes that apply to a TLS connection until its client has authenticated. A
    /// certificate with an identity lifts them from the start.
    pub fn mark_authenticated(&self) {
        self.settle(AUTHENTICATED);
    }

    /// Counts a call that needs no credentials. Returns false, and closes the connection, if the client has not
    /// authenticated and has made too many. Each open call takes far more memory than its bytes on the wire.
    pub(crate) fn admit_public_call(&self) -> bool {
        let count = |calls| (calls < UNAUTHENTICATED_CALLS).then_some(calls + 1);
        if self.0.public_calls.fetch_update(SeqCst, SeqCst, count).is_err() {
            self.close_if_unauthenticated();
        }
        self.0.state.load(SeqCst) != CLOSED
    }

    /// A value that lives as long as the connection, such as the last login.
    ///
    /// # Panics
    /// If it was called with another type before.
    #[must_use]
    pub fn cache<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.0.cache.get_or_init(|| Box::new(T::default())).downcast_ref().expect("a connection caches one type")
    }

    /// Makes all further reads and writes fail, unless the client has authenticated.
    pub(super) fn close_if_unauthenticated(&self) {
        self.settle(CLOSED);
    }

    /// Waits until the client has authenticated or the connection is closed. Only one task may wait.
    pub(super) async fn settled(&self) {
        if self.0.state.load(SeqCst) == UNAUTHENTICATED {
            self.0.settled.notified().await;
        }
    }

    fn settle(&self, state: u8) {
        if self.0.state.compare_exchange(UNAUTHENTICATED, state, SeqCst, SeqCst).is_ok() {
            self.0.reader.wake();
            self.0.writer.wake();
            self.0.settled.notify_one();
        }
    }

    /// Whether the client has authenticated. If not, `waker` is woken when that changes.
    fn poll_authenticated(&self, waker: &AtomicWaker, context: &Context<'_>) -> io::Result<bool> {
        if self.0.state.load(SeqCst) == UNAUTHENTICATED {
            waker.register(context.waker());
        }
        match self.0.state.load(SeqCst) {
            CLOSED => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client did not authenticate")),
            state => Ok(state == AUTHENTICATED),
        }
    }
}

#[derive(Debug)]
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<ServerStream<TcpStream>>),
}

/// Evaluates `$call` with the pinned stream of either kind.
macro_rules! with_stream {
    ($accepted:ident, $stream:ident => $call:expr) => {
        match &mut $accepted.stream {
            Stream::Plain(stream) => {
                let $stream = Pin::new(stream);
                $call
            }
            Stream::Tls(stream) => {
                let $stream = Pin::new(&mut **stream);
                $call
            }
        }
    };
}

/// A connection that has greeted or has completed its TLS handshake, with `TCP_NODELAY` set. It counts against its
/// listener's limit until it is dropped. With TLS, written data may stay in a buffer until it is flushed.
#[derive(Debug)]
pub struct Accepted {
    stream: Stream,
    info: ConnectionInfo,
    unauthenticated_bytes: usize,
    _slot: ConnectionSlot,
}

impl Accepted {
    pub(super) fn new(stream: Stream, info: ConnectionInfo, slot: ConnectionSlot) -> Self {
        Self { stream, info, unauthenticated_bytes: 0, _slot: slot }
    }

    /// What is known about the client.
    #[must_use]
    pub fn info(&self) -> &ConnectionInfo {
        &self.info
    }

    fn check_writable(&self, context: &Context<'_>) -> io::Result<()> {
        self.info.poll_authenticated(&self.info.0.writer, context).map(drop)
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        self.info.close_if_unauthenticated();
    }
}

impl Connected for Accepted {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.info.poll_authenticated(&self.info.0.reader, context)? {
            return with_stream!(self, stream => stream.poll_read(context, into));
        }
        if self.unauthenticated_bytes >= UNAUTHENTICATED_BYTES {
            return Poll::Pending;
        }
        let before = into.filled().len();
        let read = with_stream!(self, stream => stream.poll_read(context, into));
        self.unauthenticated_bytes += into.filled().len() - before;
        read
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_writable(context)?;
        with_stream!(self, stream => stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_writable(context)?;
        with_stream!(self, stream => stream.poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_writable(context)?;
        with_stream!(self, stream => stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_writable(context)?;
        with_stream!(self, stream => stream.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_without_credentials_is_closed_after_many_public_calls() {
        let admitted = |authenticates| {
            let connection = ConnectionInfo::tls(([127, 0, 0, 1], 1).into(), Err(NoIdentity::NoCertificate));
            if authenticates {
                connection.mark_authenticated();
            }
            (0..1_000).filter(|_| connection.admit_public_call()).count()
        };
        assert_eq!([admitted(false), admitted(true)], [UNAUTHENTICATED_CALLS.into(), 1_000]);
    }
}
