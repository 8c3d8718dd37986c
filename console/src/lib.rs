//! The web console. Every observer can serve it; [`start`] is the entry point.
//!
//! The console is an ordinary client of the cluster. It calls the SDK with the credentials of the user who is logged
//! in, so it has no rights of its own, and the ACLs and the audit log apply as they do to the CLI.
//!
//! - `http/`: the listener, the checks on every request, and the `Visit` that a page receives.
//! - `auth/`: the login, and sessions.
//! - `visit.rs`, `params.rs`: a request with its session, and its parameters.
//! - `proxy.rs`: the path prefix, the origin and the addresses of a reverse proxy.
//! - `pages/`: one file for each page, with its actions.
//! - `view/`: the layout, widgets and charts.
//! - `traffic.rs`: samples of throughput and latency.
//!
//! A panic would end the observer's process, so nothing here may index or overflow on a request's input.

mod auth;
mod http;
mod pages;
mod params;
mod proxy;
mod traffic;
mod view;
mod visit;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Client, ClusterId, ConnectError, NodeId, SecurityConfig, TlsConnector, TlsError};
use quorate_host::net::accept::{self, ListenError, Purpose};
use quorate_host::security::throttle::Throttle;
use quorate_host::tls::NodeTls;

use auth::Sessions;
pub use proxy::Proxy;
use traffic::Traffic;

/// How long a new session waits for an observer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Threads for reading drill reports and for DNS.
const BLOCKING_THREADS: usize = 4;
/// An address may fail 4 times in a row, which is below the observers' limit for one user, and then once in 15 s.
const LOGIN_FAILURES: (u32, Duration) = (4, Duration::from_secs(15));

/// What the console needs from the observer that serves it.
pub struct ConsoleConfig {
    /// The listen address for browsers.
    pub listen: SocketAddr,
    /// The reverse proxy in front of that address, if any.
    pub proxy: Proxy,
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The ID of the serving observer.
    pub node: NodeId,
    /// The name of the serving observer.
    pub name: String,
    /// The client addresses of all observers.
    pub observers: Vec<String>,
    /// The listener's certificate, and the file of CAs with which the console verifies the cluster. `None` for a
    /// plaintext cluster, which has no login.
    pub tls: Option<(NodeTls, PathBuf)>,
    /// The report library of the chaos job.
    pub drill_reports: Option<PathBuf>,
}

/// The console could not start.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    /// The address cannot be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The CA file is invalid.
    #[error("console: {0}")]
    Tls(#[from] TlsError),
    /// The operating system refused a thread or a runtime.
    #[error("cannot start the console: {0}")]
    Io(#[from] std::io::Error),
}

/// The state that all requests share.
struct Console {
    config: ConsoleConfig,
    /// It has no client certificate: the observer's own identity must never stand in for a user's.
    connector: Option<TlsConnector>,
    sessions: Sessions,
    /// Failed logins by the browser's address. The observers limit them too, but they see only the console's address,
    /// so one guesser would otherwise use up the allowance of every user of the console.
    failed_logins: Mutex<Throttle<IpAddr>>,
    traffic: Traffic,
}

impl Console {
    fn is_secure(&self) -> bool {
        self.connector.is_some()
    }

    async fn connect(&self, security: SecurityConfig) -> Result<Client, ConnectError> {
        let builder = Client::builder().observers(&self.config.observers).cluster(self.config.cluster);
        let builder = builder.client_id(format!("console@{}", self.config.name)).admin_tool(true);
        builder.security(security).connect_timeout(CONNECT_TIMEOUT).build().await
    }
}

/// Binds the listener, and serves the console on its own thread until the process exits.
///
/// # Errors
/// See [`ConsoleError`].
pub fn start(config: ConsoleConfig) -> Result<(), ConsoleError> {
    let connector = config.tls.as_ref().map(|(_, ca_file)| TlsConnector::from_files(ca_file, None)).transpose()?;
    let (report, started) = std::sync::mpsc::channel();
    let run = move || -> Result<_, ConsoleError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS)
            .build()?;
        let tls = config.tls.as_ref().map(|(tls, _)| tls);
        let (address, incoming) = runtime.block_on(async { accept::incoming(Purpose::Console, config.listen, tls) })?;
        tracing::info!(%address, "serving the console");
        let sessions = Sessions::default();
        let failed_logins = Mutex::new(Throttle::new(LOGIN_FAILURES));
        let traffic = Traffic::default();
        Ok((runtime, incoming, Console { config, connector, sessions, failed_logins, traffic }))
    };
    std::thread::Builder::new().name("console".to_owned()).spawn(move || match run() {
        Ok((runtime, incoming, console)) => {
            drop(report.send(Ok(())));
            runtime.block_on(http::serve(incoming, pages::routes().merge(auth::routes()), Arc::new(console)));
        }
        Err(error) => drop(report.send(Err(error))),
    })?;
    started.recv().map_err(std::io::Error::other)?
}
