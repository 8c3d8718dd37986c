//! Watches the routes on all observers at once, so that losing one observer causes no delay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::directory_client::DirectoryClient;
use tokio::sync::watch;

use crate::core::backoff::Jitter;
use crate::core::routes::RouteTable;
use crate::net::transport::channels::{Channels, Purpose, MESSAGE_MAX};
use crate::net::transport::status;

/// A `WatchRoutes` call fails if its first snapshot does not arrive within this time.
const FIRST_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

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
}

impl RouteState {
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
    pub(crate) failures: Mutex<BTreeMap<String, String>>,
}

impl Watchers {
    pub(crate) fn record_failure(&self, address: &str, failure: String) {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).insert(address.to_owned(), failure);
    }
}

/// Watches one observer for the lifetime of the client, reconnecting with backoff.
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
            tracing::info!(observer = %address, reason = %ended, "route stream ended; reconnecting");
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
) -> String {
    let channel = match channels.get(Purpose::Observe, address) {
        Ok(channel) => channel,
        Err(why) => return why,
    };
    let mut client = DirectoryClient::new(channel).max_decoding_message_size(MESSAGE_MAX);
    let open = async {
        let mut routes = client.watch_routes(request).await?.into_inner();
        let first = routes.message().await?;
        Ok::<_, tonic::Status>((routes, first))
    };
    let (mut routes, mut message) = match tokio::time::timeout(FIRST_SNAPSHOT_TIMEOUT, open).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(status)) => return status::describe(&status),
        Err(_) => return format!("no routes within {FIRST_SNAPSHOT_TIMEOUT:?}"),
    };
    while let Some(pushed) = message {
        if let Err(why) = apply_update(connected, &pushed) {
            return format!("its routes were refused: {why}");
        }
        message = match routes.message().await {
            Ok(message) => message,
            Err(status) => return status::describe(&status),
        };
    }
    "the observer closed the stream".to_owned()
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
        }
        if changed {
            state.has_snapshot = true;
            state.table = Arc::new(table);
        }
        changed || first
    });
    refused.map_or(Ok(()), Err)
}
