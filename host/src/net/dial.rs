//! Opens every outgoing connection between cluster processes.
//!
//! All connections use `TCP_NODELAY` and HTTP/2 keep-alive, so a half-open one is detected within 1.5 s. Callers
//! reconnect with their own backoff. With TLS, the server's certificate must cover the host and have the expected
//! identity.

use std::convert::identity;
use std::error::Error;
use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use quorate_proto::ids::NodeId;
use quorate_tls::{ClientStream, Identity, NodeTls};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use super::ack_gate::AckGate;
use super::failure_log;

/// An idle connection is pinged after this time.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// A connection is closed if a ping is not answered within this time.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/2 flow-control window of peer connections, in bytes. Sized for bulk replication.
pub(crate) const PEER_WINDOW: u32 = 8 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection could not be opened. The message includes all underlying causes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DialError(String);

impl From<tonic::transport::Error> for DialError {
    fn from(error: tonic::transport::Error) -> Self {
        // tonic's own message is only "transport error".
        let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
        Self(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

/// Connects to the peer listener of the peer `id` at `address` (`host:port`), for Raft messages or a snapshot.
///
/// # Errors
/// The address is invalid or does not resolve, or the TCP or the TLS handshake fails or exceeds `timeout`.
pub async fn peer(address: &str, id: NodeId, tls: Option<&NodeTls>, timeout: Duration) -> Result<Channel, DialError> {
    let endpoint =
        endpoint(address, tls)?.initial_stream_window_size(PEER_WINDOW).initial_connection_window_size(PEER_WINDOW);
    let tls = tls.map(|tls| (tls.clone(), tls.identity().peer(id)));
    connect(endpoint, address, tls, timeout, AckGate::new).await
}

/// Connects a data node or its supervisor to the observer `id` at `address` (`host:port`).
///
/// # Errors
/// The address is invalid or does not resolve, or the TCP or the TLS handshake fails or exceeds 1 s.
pub async fn observer(address: &str, id: NodeId, tls: Option<&NodeTls>) -> Result<Channel, DialError> {
    let endpoint = endpoint(address, tls)?;
    let tls = tls.map(|tls| (tls.clone(), Identity::observer(tls.identity().cluster, id)));
    connect(endpoint, address, tls, CONNECT_TIMEOUT, identity).await
}

/// Connects a data node to the client listener of the data node `id` at `address` (`host:port`), for forwarded calls.
///
/// # Errors
/// As [`observer`].
pub async fn data_node(address: &str, id: NodeId, tls: Option<&NodeTls>) -> Result<Channel, DialError> {
    let endpoint = endpoint(address, tls)?;
    let tls = tls.map(|tls| (tls.clone(), Identity::node(tls.identity().cluster, id)));
    connect(endpoint, address, tls, CONNECT_TIMEOUT, identity).await
}

fn endpoint(address: &str, tls: Option<&NodeTls>) -> Result<Endpoint, DialError> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    Ok(Endpoint::from_shared(format!("{scheme}://{address}"))?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

/// Runs HTTP/2 over a new TCP connection. `tls` comes with the identity that the server must have. `wrap` adds
/// behaviour directly on top of the socket, below TLS.
async fn connect<S>(
    endpoint: Endpoint,
    address: &str,
    tls: Option<(NodeTls, Identity)>,
    timeout: Duration,
    wrap: fn(TcpStream) -> S,
) -> Result<Channel, DialError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let address = address.to_owned();
    let Some(tls) = tls else {
        let connector = tower::service_fn(move |_| {
            let address = address.clone();
            async move { tcp(&address, timeout).await.map(wrap).map(TokioIo::new) }
        });
        return Ok(endpoint.connect_with_connector(connector).await?);
    };
    let connector = tower::service_fn(move |_| {
        let (address, (tls, expected)) = (address.clone(), tls.clone());
        async move {
            let socket = wrap(tcp(&address, timeout).await?);
            handshake(&tls, &address, &expected, socket, timeout).await.map(TokioIo::new)
        }
    });
    Ok(endpoint.connect_with_connector(connector).await?)
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    tls: &NodeTls,
    address: &str,
    expected: &Identity,
    socket: S,
    timeout: Duration,
) -> io::Result<ClientStream<S>> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
    let result = tokio::time::timeout(timeout, tls.connect(address, expected, socket)).await.map_err(timed_out)?;
    result.map_err(|error| {
        failure_log::outgoing_handshake(&format!("{} at {address}", expected.subject), &error);
        io::Error::other(error)
    })
}

/// Tries each IP address of the host in order, giving each an equal share of `timeout`.
async fn tcp(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let resolved: Vec<_> = tokio::net::lookup_host(address).await?.collect();
    let mut failure = io::Error::other(format!("{address} does not resolve to an IP address"));
    for target in &resolved {
        let share = timeout / u32::try_from(resolved.len()).unwrap_or(u32::MAX);
        match tokio::time::timeout(share, TcpStream::connect(target)).await {
            Ok(Ok(stream)) => return stream.set_nodelay(true).map(|()| stream),
            Ok(Err(error)) => failure = error,
            Err(elapsed) => failure = elapsed.into(),
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_name_is_resolved_and_an_error_names_its_cause() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("localhost:{}", listener.local_addr().unwrap().port());
        assert!(tcp(&address, Duration::from_secs(60)).await.unwrap().nodelay().unwrap());

        let error = observer("127.0.0.1:1", NodeId(1), None).await.unwrap_err().to_string();
        assert!(error.contains("refused"), "{error}");
    }
}
