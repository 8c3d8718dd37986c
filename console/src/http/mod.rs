//! Serves HTTP/1.1 on the console's listener.
//!
//! - `guard.rs`: the checks and the headers of every request.
//! - `handlers.rs`: the adapters that turn pages and actions into routes.

mod guard;
mod handlers;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{get, MethodRouter};
use axum::{middleware, Router};
use futures::StreamExt;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_host::net::accept::Incoming;
use tower::ServiceExt;

pub use handlers::{action, download, page, preview};

use crate::Console;

/// Close a connection that sends no complete request for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Close every connection after this long, so that a browser that does not read cannot keep its slot.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(600);
/// The time that the last request of a connection gets to finish.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which expired sessions are dropped, together with their connections to the cluster.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The limits of a request's headers. A browser also sends the cookies of all other applications of the domain.
const HEADER_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 256;

/// A route of the console.
pub type Route = MethodRouter<Arc<Console>>;

/// Serves `routes` and the assets for as long as the runtime lives.
pub async fn serve(mut incoming: Incoming, routes: Router<Arc<Console>>, console: Arc<Console>) {
    let router = router(routes, &console);
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        let connection = tokio::select! {
            Some(Ok(connection)) = incoming.next() => connection,
            _ = sweep.tick() => {
                console.sessions.drop_expired();
                continue;
            }
        };
        let (router, info) = (router.clone(), connection.info().clone());
        let console = Arc::clone(&console);
        let service = hyper::service::service_fn(move |mut request: Request<_>| {
            request.extensions_mut().insert(info.clone());
            if let Some(target) = console.config.proxy.strip_prefix(request.uri()) {
                *request.uri_mut() = target;
            }
            router.clone().oneshot(request)
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
        http.max_buf_size(HEADER_BYTES_MAX).max_headers(HEADERS_MAX);
        let mut served = Box::pin(http.serve_connection(TokioIo::new(connection), service));
        tokio::spawn(async move {
            if tokio::time::timeout(CONNECTION_LIFETIME, &mut served).await.is_err() {
                served.as_mut().graceful_shutdown();
                drop(tokio::time::timeout(CLOSE_TIMEOUT, served).await);
            }
        });
    }
}

fn router(routes: Router<Arc<Console>>, console: &Arc<Console>) -> Router {
    let asset = |kind: &'static str, text: &'static str| get(move || async move { ([(CONTENT_TYPE, kind)], text) });
    routes
        .route("/console.css", asset("text/css; charset=utf-8", include_str!("../../assets/console.css")))
        .route("/console.js", asset("text/javascript; charset=utf-8", include_str!("../../assets/console.js")))
        .route("/icon.svg", asset("image/svg+xml", include_str!("../../assets/icon.svg")))
        .layer(middleware::from_fn_with_state(Arc::clone(console), guard::guard))
        .with_state(Arc::clone(console))
}
