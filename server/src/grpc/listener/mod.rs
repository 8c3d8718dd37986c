//! The HTTP/2 listener for clients. It replaces tonic's server, which cannot pause or close a single connection.

mod socket;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_host::net::accept::{self, Accepted};
use quorate_host::security::SecurityService;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{http, Service};
use tonic::service::Routes;
use tonic::Status;
use tower::Layer;

use super::identity;
use crate::broker::Broker;
use socket::Socket;

/// A connection that is silent for this long is pinged.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// It is closed if the ping is not answered in this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 flow-control window of a stream.
const STREAM_WINDOW: u32 = 4 << 20;
/// The window of a connection. It is larger, so that a few stalled streams do not block the others.
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// Large HTTP/2 frames save system calls for a busy producer.
const LARGE_FRAME: u32 = 256 << 10;
/// Each connection keeps a buffer for its largest frame, so only this many connections get large frames.
const LARGE_FRAME_CONNECTIONS: usize = 64;
/// The frame size for further connections.
const SMALL_FRAME: u32 = 32 << 10;
/// Concurrent calls per connection.
const MAX_STREAMS: u32 = 1_024;

/// Serves `routes` until the node is `closing`.
pub(super) async fn serve(mut incoming: accept::Incoming, routes: Routes, broker: &Broker) {
    let routes = broker.security().layer(identity::requirement).layer(routes.prepare());
    // Each connection holds a clone, so the reference count is the number of connections.
    let open = Arc::new(());
    loop {
        let accepted = tokio::select! {
            Some(Ok(accepted)) = incoming.next() => accepted,
            () = closed(broker.closing()) => return,
        };
        spawn_connection(accepted, Arc::clone(&open), routes.clone(), broker);
    }
}

async fn closed(mut closing: watch::Receiver<bool>) {
    let _ = closing.wait_for(|closing| *closing).await;
}

fn spawn_connection(stream: Accepted, open: Arc<()>, routes: SecurityService<Routes>, broker: &Broker) {
    let info = stream.info().clone();
    let (client, closing) = (broker.open_connection(), broker.closing());
    let limits = Arc::clone(&client);
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(info.clone());
        request.extensions_mut().insert(Arc::clone(&limits));
        call(routes.clone(), request.map(Body::new))
    });
    let frame = if Arc::strong_count(&open) <= LARGE_FRAME_CONNECTIONS { LARGE_FRAME } else { SMALL_FRAME };
    let socket = Socket::new(stream, Arc::clone(&client.socket), 2 * frame as usize);
    let connection = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(frame)
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(accept::MAX_HEADER_BYTES)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(socket), service);
    tokio::spawn(async move {
        let _open = open;
        let served = async {
            let mut connection = std::pin::pin!(connection);
            tokio::select! {
                ended = &mut connection => ended,
                // Pass a clone, so that the task holds a receiver until its last call has ended.
                () = closed(closing.clone()) => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            }
        };
        let ended = tokio::select! {
            ended = served => ended,
            () = client.socket.closed() => return,
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "client connection failed");
        }
    });
}

/// Runs one call. It fails if the response has not started by the call's deadline.
async fn call(
    mut routes: impl Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Infallible> {
    let Some(limit) = deadline(request.headers()) else { return routes.call(request).await };
    let timed_out = |_| Ok(Status::deadline_exceeded("the call's deadline has passed").into_http());
    tokio::time::timeout(limit, routes.call(request)).await.unwrap_or_else(timed_out)
}

/// The header `grpc-timeout` (*gRPC over HTTP/2*): a number and a unit.
fn deadline(headers: &http::HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}
