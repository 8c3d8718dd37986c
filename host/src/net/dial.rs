//! Opens every outgoing connection between cluster processes.
//!
//! All connections use `TCP_NODELAY` and HTTP/2 keep-alive, so a half-open one is detected within 1.5 s. Callers
//! reconnect with their own backoff.

use std::convert::identity;
use std::error::Error;
use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use super::ack_gate::AckGate;

/// An idle connection is pinged after this time.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// A connection is closed if a ping is not answered within this time.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/2 flow-control window of peer connections, in bytes. Sized for bulk replication.
pub(crate) const PEER_WINDOW: u32 = 8 << 20;
const OBSERVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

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

/// Connects to the peer listener at `address` (`host:port`), for Raft messages or a snapshot.
///
/// # Errors
/// The address is invalid or does not resolve, or no connection is established within `timeout`.
pub async fn peer(address: &str, timeout: Duration) -> Result<Channel, DialError> {
    let endpoint =
        endpoint(address)?.initial_stream_window_size(PEER_WINDOW).initial_connection_window_size(PEER_WINDOW);
    connect(endpoint, address, timeout, AckGate::new).await
}

/// Connects a data node or its supervisor to the observer at `address` (`host:port`).
///
/// # Errors
/// The address is invalid or does not resolve, or no connection is established within 1 s.
pub async fn observer(address: &str) -> Result<Channel, DialError> {
    connect(endpoint(address)?, address, OBSERVER_CONNECT_TIMEOUT, identity).await
}

fn endpoint(address: &str) -> Result<Endpoint, DialError> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

/// Runs HTTP/2 over a new TCP connection. `wrap` adds behaviour directly on top of the socket.
async fn connect<S>(
    endpoint: Endpoint,
    address: &str,
    timeout: Duration,
    wrap: fn(TcpStream) -> S,
) -> Result<Channel, DialError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let address = address.to_owned();
    let connector = tower::service_fn(move |_| {
        let address = address.clone();
        async move { tcp(&address, timeout).await.map(wrap).map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector(connector).await?)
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

        let error = observer("127.0.0.1:1").await.unwrap_err().to_string();
        assert!(error.contains("refused"), "{error}");
    }
}
