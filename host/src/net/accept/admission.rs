//! What a new connection must do to be served and to stay open.
//!
//! A plaintext connection must send its first bytes (the greeting) within 5 s. A TLS connection must complete its
//! handshake and authenticate within 10 s. Until then, a newer connection may evict it.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use quorate_tls::{Listener, NodeTls};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::connection::{Accepted, ConnectionInfo, Stream};
use super::{ConnectionSlot, Purpose};
use crate::net::failure_log;

/// A plaintext connection must send its greeting within this time.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which an incomplete greeting is checked.
const GREETING_POLL: Duration = Duration::from_millis(100);
/// Bytes of the HTTP/2 connection preface (RFC 9113, section 3.4).
pub(super) const HTTP2_PREFACE: usize = 24;
/// A TLS connection must authenticate within this time.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 5 } else { 10 });

/// Hands the connections of one listener to its server.
#[derive(Clone)]
pub(super) struct Admission {
    pub purpose: Purpose,
    pub tls: Option<NodeTls>,
    /// The runtime of the server.
    pub runtime: Handle,
    pub server: mpsc::Sender<Accepted>,
}

/// Closes an unauthenticated connection when its admission times out or is cancelled.
struct CloseOnDrop(ConnectionInfo);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close_if_unauthenticated();
    }
}

impl Admission {
    /// Ends when the connection is admitted for good, or closed. Dropping the future earlier closes the connection.
    pub async fn admit(self, socket: TcpStream, address: SocketAddr, slot: ConnectionSlot) {
        let Some(tls) = &self.tls else {
            if timeout(GREETING_TIMEOUT, self.greeting(&socket)).await == Ok(true) {
                let info = ConnectionInfo::plaintext(address);
                let _ = self.server.send(Accepted::new(Stream::Plain(socket), info, slot)).await;
            }
            return;
        };
        if timeout(AUTHENTICATION_TIMEOUT, self.authentication(tls, socket, address, slot)).await.is_err() {
            failure_log::unauthenticated(self.purpose.name(), "timeout");
        }
    }

    /// Whether the greeting arrives. It is not consumed.
    async fn greeting(&self, socket: &TcpStream) -> bool {
        let bytes = match self.purpose {
            Purpose::Clients | Purpose::Peers => HTTP2_PREFACE,
            Purpose::Metrics | Purpose::Kafka | Purpose::Console => 1,
        };
        loop {
            match socket.peek(&mut [0; HTTP2_PREFACE]).await {
                Ok(0) | Err(_) => return false,
                Ok(arrived) if arrived >= bytes => return true,
                Ok(_) => sleep(GREETING_POLL).await,
            }
        }
    }

    async fn authentication(&self, tls: &NodeTls, socket: TcpStream, address: SocketAddr, slot: ConnectionSlot) {
        let listener = match self.purpose {
            Purpose::Clients | Purpose::Kafka => Listener::Clients,
            Purpose::Peers => Listener::Peers,
            Purpose::Metrics | Purpose::Console => Listener::Metrics,
        };
        let (mut stream, certificate) = match tls.accept(listener, socket).await {
            Ok(established) => established,
            Err(error) => return failure_log::incoming_handshake(self.purpose.name(), address.ip(), &error),
        };
        if let Err(error) = self.move_to_server_runtime(stream.get_mut().0.get_mut()) {
            return tracing::warn!(listener = self.purpose.name(), %error, "cannot hand a connection to its server");
        }
        let guard = CloseOnDrop(ConnectionInfo::tls(address, certificate));
        let _ = self.server.send(Accepted::new(Stream::Tls(Box::new(stream)), guard.0.clone(), slot)).await;
        guard.0.settled().await;
    }

    /// A socket is polled by the runtime in which it was opened. Traffic must not depend on the handshake thread.
    fn move_to_server_runtime(&self, socket: &mut TcpStream) -> io::Result<()> {
        let _runtime = self.runtime.enter();
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }
}
