//! Watches the routes on all observers at once, so that losing one observer causes no delay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::directory_client::DirectoryClient;
use quorate_tls::HandshakeError;
use tokio::sync::watch;

use crate::core::backoff::Jitter;
use crate::core::leader_tracker::denies_access;
use crate::core::routes::RouteTable;
use crate::net::status;
use crate::net::transport::channels::{Channels, Purpose, MESSAGE_MAX};
use crate::net::transport::tls_probe;

/// A `WatchRoutes` call fails if its first snapshot does not arrive within this time.
const FIRST_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);
/// The request header that asks for an exemption from `min_client_version`.
const ADMIN_TOOL_HEADER: &str = "quorate-admin-tool";

/// The client's current routing state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteState {
    pub(crate) table: Arc<RouteTable>,
    /// Number of observers whose stream is connected.
    pub(crate) connected_observers: usize,
    /// Whether a full snapshot has arrived.
    pub(crate) has_snapshot: bool,
    /// The addresses of each observer name that has several.
    pub(crate) resolved: BTreeMap<String, BTreeSet<String>>,
    /// An observer has refused the credentials or the client's version, and none has accepted the client since.
    refusal: Option<Refusal>,
}

impl RouteState {
    pub(crate) fn new(table: RouteTable) -> Self {
        Self { table: Arc::new(table), ..Self::default() }
    }

    /// The refusal of the credentials or of the client's version, if that is why no routes arrive.
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        self.refusal.as_ref().filter(|_| self.connected_observers == 0)
    }

    /// The refusal of the client's version, if that is why no routes arrive. Data nodes do not check the version, so
    /// producers and consumers stop by themselves. They would otherwise run until a failover, and then time out.
    pub(crate) fn version_refusal(&self) -> Option<&Refusal> {
        self.refusal().filter(|refusal| refusal.reason == Reason::UnsupportedVersion)
    }

    /// The observer addresses to try: a name with several addresses is replaced by them.
    pub(crate) fn candidates<'a>(&self, observers: impl IntoIterator<Item = &'a String>) -> Vec<String> {
        let expand = |name: &String| match self.resolved.get(name) {
            Some(addresses) if !addresses.is_empty() => addresses.iter().cloned().collect(),
            _ => vec![name.clone()],
        };
        observers.into_iter().flat_map(expand).collect()
    }
}

/// State shared by the tasks that watch the observers.
#[derive(Debug)]
pub(crate) struct Watchers {
    pub(crate) state: watch::Sender<RouteState>,
    /// Last failure of each observer.
    pub(crate) failures: watch::Sender<BTreeMap<String, Failure>>,
    pub(crate) is_admin_tool: bool,
}

impl Watchers {
    fn record_failure(&self, address: &str, failure: Failure) {
        match &failure.kind {
            ConnectErrorKind::Refused(refusal)
                if denies_access(refusal) || refusal.reason == Reason::UnsupportedVersion =>
            {
                self.state.send_modify(|state| state.refusal = Some(refusal.clone()));
            }
            _ => {}
        }
        self.failures.send_modify(|failures| drop(failures.insert(address.to_owned(), failure)));
    }
}

/// Why a client could not connect.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectErrorKind {
    /// No observer answered. A retry may succeed.
    Unreachable,
    /// A certificate was refused, or only one side uses TLS.
    Tls,
    /// The observers refused the credentials, with `UNAUTHENTICATED` or `FORBIDDEN`, or the client's version, with
    /// `UNSUPPORTED_VERSION`.
    Refused(Refusal),
}

/// Why a route stream ended, or could not be opened.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: ConnectErrorKind,
    pub(crate) text: String,
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self { kind: ConnectErrorKind::Unreachable, text }
    }
}

impl Failure {
    fn of(status: &tonic::Status, address: &str) -> Self {
        let refusal = status::refusal(status, address);
        let kind = match status::cause::<HandshakeError>(status) {
            Some(error) if error.is_permanent() => ConnectErrorKind::Tls,
            _ if matches!(refusal.reason, Reason::Unauthenticated | Reason::Forbidden) => {
                ConnectErrorKind::Refused(refusal)
            }
            // Without details, the status comes from an address that is not an observer.
            _ if refusal.reason == Reason::UnsupportedVersion && !status.details().is_empty() => {
                ConnectErrorKind::Refused(refusal)
            }
            _ => ConnectErrorKind::Unreachable,
        };
        Self { kind, text: status::describe(status) }
    }
}

/// Watches one observer for the lifetime of the client, reconnecting with backoff. The channel keeps refused
/// credentials from reaching the observer that often.
pub(crate) async fn watch_observer(
    watchers: Arc<Watchers>,
    channels: Arc<Channels>,
    address: String,
    request: v1::WatchRoutesRequest,
    seed: u64,
) {
    let mut jitter = Jitter::new(seed);
    let mut failures = 0;
    loop {
        let mut connected = Connected { watchers: &watchers, counted: false };
        let ended = stream(&mut connected, &channels, &address, request.clone()).await;
        if connected.counted {
            failures = 0;
            tracing::info!(observer = %address, reason = %ended.text, "route stream ended; reconnecting");
        }
        drop(connected);
        watchers.record_failure(&address, ended);
        tokio::time::sleep(jitter.delay(failures)).await;
        failures += 1;
    }
}

/// Counts a stream as connected until this guard is dropped.
struct Connected<'a> {
    watchers: &'a Watchers,
    counted: bool,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        if self.counted {
            self.watchers.state.send_modify(|state| state.connected_observers -= 1);
        }
    }
}

/// Reads one route stream to its end and returns why it ended.
async fn stream(
    connected: &mut Connected<'_>,
    channels: &Channels,
    address: &str,
    request: v1::WatchRoutesRequest,
) -> Failure {
    let channel = match channels.get(Purpose::Observe, address) {
        Ok(channel) => channel,
        Err(why) => return why.into(),
    };
    let mut client = DirectoryClient::new(channel).max_decoding_message_size(MESSAGE_MAX);
    let mut request = tonic::Request::new(request);
    if connected.watchers.is_admin_tool {
        request.metadata_mut().insert(ADMIN_TOOL_HEADER, 1.into());
    }
    let open = async {
        let mut routes = client.watch_routes(request).await?.into_inner();
        let first = routes.message().await?;
        Ok::<_, tonic::Status>((routes, first))
    };
    let (mut routes, mut message) = match tokio::time::timeout(FIRST_SNAPSHOT_TIMEOUT, open).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(status)) => {
            let may_be_tls = !channels.security.is_tls() && status::broke_connection(&status);
            if may_be_tls && tls_probe::speaks_tls(address).await {
                let text = "the server uses TLS, but this client has no CA certificate and sent plaintext".to_owned();
                return Failure { kind: ConnectErrorKind::Tls, text };
            }
            return Failure::of(&status, address);
        }
        Err(_) => return format!("no routes within {FIRST_SNAPSHOT_TIMEOUT:?}").into(),
    };
    while let Some(pushed) = message {
        if let Err(why) = apply_update(connected, &pushed) {
            return format!("its routes were refused: {why}").into();
        }
        message = match routes.message().await {
            Ok(message) => message,
            Err(status) => return Failure::of(&status, address),
        };
    }
    "the observer closed the stream".to_owned().into()
}

fn apply_update(connected: &mut Connected<'_>, pushed: &v1::Routes) -> Result<(), String> {
    let mut refused = None;
    let counted = &mut connected.counted;
    connected.watchers.state.send_if_modified(|state| {
        let mut table = RouteTable::clone(&state.table);
        let changed = match table.apply(pushed) {
            Ok(changed) => changed,
            Err(why) => {
                refused = Some(why);
                return false;
            }
        };
        let first = !*counted;
        if first {
            *counted = true;
            state.connected_observers += 1;
            state.refusal = None;
        }
        if changed {
            state.has_snapshot = true;
            state.table = Arc::new(table);
        }
        changed || first
    });
    refused.map_or(Ok(()), Err)
}
