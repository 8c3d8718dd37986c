//! Entry point: [`Client`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::address::check_address;
use quorate_proto::ids::{ClusterId, Offset, PartitionNo};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use tokio::sync::watch;

use super::context::{full_name, AbortOnDrop, ClientContext};
use super::leader_client::LeaderClient;
use super::routing::dns::follow_addresses;
use super::routing::route_watch::{watch_observer, ConnectErrorKind, Failure, RouteState, Watchers};
use super::security::SecurityConfig;
use super::transport::channels::Channels;
use crate::core::partition_offsets::PartitionOffsets;
use crate::core::routes::RouteTable;
use crate::core::start_at::StartAt;
use crate::net::admin::Admin;
use crate::net::consumer::stream::ConsumerBuilder;
use crate::net::outcome::key_lookup::KeyLookup;
use crate::net::producer::handle::ProducerBuilder;
use crate::net::trace::{trace, RecordTrace};

/// Default timeout of an offset lookup or a trace, including the wait for a leader.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Highest protocol version that this client supports.
const PROTOCOL_VERSION: u32 = 1;

/// After one observer has refused the credentials, wait this long for the others. It may lag behind a new password.
const REFUSAL_GRACE: Duration = Duration::from_secs(2);

/// No observer returned the routing table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct ConnectError {
    /// What kind of problem this is.
    pub kind: ConnectErrorKind,
    /// The connect timeout. A problem that no retry can solve is reported earlier.
    pub waited: Duration,
    /// Each observer's address, and why it failed.
    pub tried: Vec<(String, String)>,
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (waited, failures) = (self.waited, format_failures(&self.tried));
        match &self.kind {
            ConnectErrorKind::Unreachable => write!(f, "no observer returned the routes within {waited:?}:{failures}"),
            ConnectErrorKind::Tls => write!(f, "the TLS settings do not fit the cluster:{failures}"),
            ConnectErrorKind::Refused(refusal) => refusal.fmt(f),
        }
    }
}

fn format_failures(tried: &[(String, String)]) -> String {
    if tried.is_empty() {
        return " no observer address was given".to_owned();
    }
    tried.iter().map(|(address, why)| format!("\n  {address}: {why}")).collect()
}

/// Configures a [`Client`]. Created by [`Client::builder`].
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    observers: BTreeSet<String>,
    client_id: String,
    cluster: Option<ClusterId>,
    connect_timeout: Duration,
    security: SecurityConfig,
    is_admin_tool: bool,
}

impl ClientBuilder {
    /// Sets the observer addresses (`host:port`), like Kafka's `bootstrap.servers`. One reachable observer is enough.
    /// Every address of a DNS name is tried.
    #[must_use]
    pub fn observers<I, S>(mut self, addresses: I) -> Self
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        self.observers = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// Sets a label that identifies this application instance to operators. It is not used for authentication.
    #[must_use]
    pub fn client_id(mut self, id: impl Into<String>) -> Self {
        self.client_id = id.into();
        self
    }

    /// Sets the expected cluster ID. The client refuses to use any other cluster.
    #[must_use]
    pub fn cluster(mut self, id: ClusterId) -> Self {
        self.cluster = Some(id);
        self
    }

    /// Sets the TLS settings and the credentials of all connections. Default: plaintext.
    #[must_use]
    pub fn security(mut self, security: SecurityConfig) -> Self {
        self.security = security;
        self
    }

    /// Exempts the client from the cluster's `min_client_version`. This is for Quorate's own administration tools, which
    /// must be able to correct that setting.
    #[doc(hidden)]
    #[must_use]
    pub fn admin_tool(mut self, is_admin_tool: bool) -> Self {
        self.is_admin_tool = is_admin_tool;
        self
    }

    /// Sets the timeout of [`Self::build`]. Default 10 s.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Connects to the observers and waits for the routing table. Must be called inside a Tokio runtime, on which the
    /// client spawns its background tasks.
    ///
    /// Cancellation: safe; nothing is left behind.
    ///
    /// # Errors
    /// [`ConnectError`], listing each observer and its failure, when the connect timeout expires. Fails immediately if
    /// an address is invalid, or if the observers refuse the credentials, the TLS settings or the client's version.
    pub async fn build(self) -> Result<Client, ConnectError> {
        let check = |address: &String| Some((address.clone(), check_address(address).err()?));
        let invalid: Vec<_> = self.observers.iter().filter_map(check).collect();
        if self.observers.is_empty() || !invalid.is_empty() {
            return Err(ConnectError { kind: ConnectErrorKind::Unreachable, waited: Duration::ZERO, tried: invalid });
        }
        let preset = RouteTable { cluster: self.cluster.unwrap_or_default(), ..RouteTable::default() };
        let (state, mut routes) = watch::channel(RouteState::new(preset));
        let watchers = Arc::new(Watchers { state, failures: Default::default(), is_admin_tool: self.is_admin_tool });
        let channels = Arc::new(Channels::new(self.security));
        let request = v1::WatchRoutesRequest {
            topics: Vec::new(),
            protocol_version: PROTOCOL_VERSION,
            client_id: self.client_id.clone(),
            client_version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: self.cluster.map(|id| id.to_string()).unwrap_or_default(),
        };
        let follow_one = {
            let (watchers, channels) = (Arc::clone(&watchers), Arc::clone(&channels));
            move |address: String| {
                watch_observer(Arc::clone(&watchers), Arc::clone(&channels), address, request.clone(), rand::random())
            }
        };
        let follow_name = |name: &String| {
            let addresses =
                follow_addresses(Arc::clone(&watchers), Arc::clone(&channels), name.clone(), follow_one.clone());
            [tokio::spawn(follow_one(name.clone())).abort_handle(), tokio::spawn(addresses).abort_handle()]
        };
        let tasks = AbortOnDrop(self.observers.iter().flat_map(follow_name).collect());
        let first = async { routes.wait_for(|state| state.has_snapshot).await.is_ok() };
        let is_connected = tokio::select! {
            biased;
            is_connected = first => is_connected,
            () = rejected(&watchers, &self.observers) => false,
            () = tokio::time::sleep(self.connect_timeout) => false,
        };
        if !is_connected {
            let failures = watchers.failures.borrow().clone();
            let tls = failures.values().map(|failure| &failure.kind).find(|kind| **kind == ConnectErrorKind::Tls);
            let kind = refusal_among(&failures).or(tls).cloned().unwrap_or(ConnectErrorKind::Unreachable);
            let why =
                |address: &String| failures.get(address).map_or("no response", |failure| &failure.text).to_owned();
            let candidates = routes.borrow().candidates(&self.observers);
            let tried = candidates.iter().map(|address| (address.clone(), why(address))).collect();
            return Err(ConnectError { kind, waited: self.connect_timeout, tried });
        }
        let context = ClientContext::new(self.observers.into_iter().collect(), self.client_id, routes, channels, tasks);
        Ok(Client { context: Arc::new(context) })
    }
}

/// Completes once it is clear that no retry can connect.
async fn rejected(watchers: &Watchers, observers: &BTreeSet<String>) {
    let (mut all, mut any) = (watchers.failures.subscribe(), watchers.failures.subscribe());
    let is_permanent = |failure: &Failure| failure.kind != ConnectErrorKind::Unreachable;
    let by_all = async {
        drop(all.wait_for(|failures| observers.iter().all(|name| failures.get(name).is_some_and(is_permanent))).await);
    };
    let by_any = async {
        drop(any.wait_for(|failures| refusal_among(failures).is_some()).await);
        tokio::time::sleep(REFUSAL_GRACE).await;
    };
    tokio::select! {
        () = by_all => {}
        () = by_any => {}
    }
}

fn refusal_among(failures: &BTreeMap<String, Failure>) -> Option<&ConnectErrorKind> {
    failures.values().map(|failure| &failure.kind).find(|kind| matches!(kind, ConnectErrorKind::Refused(_)))
}

/// A connection to a cluster. It follows leader changes automatically. Cloning is cheap, and clones share routes and
/// connections.
///
/// ```no_run
/// # use quorate_client::{Client, Record};
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::builder().observers(["127.0.0.1:7301"]).build().await?;
///
/// let producer = client.producer("orders").build().await?;
/// let delivery = producer.send(Record::new("buy 5").key("account-7")).await?; // buffered
/// let receipt = delivery.await?; // committed
/// println!("{}, {:?}", receipt.partition, receipt.offset);
///
/// let mut consumer = client.consumer("orders").build().await?;
/// let first = consumer.next().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) context: Arc<ClientContext>,
}

impl Client {
    /// Returns a builder with default settings.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            observers: BTreeSet::new(),
            client_id: String::new(),
            cluster: None,
            connect_timeout: Duration::from_secs(10),
            security: SecurityConfig::default(),
            is_admin_tool: false,
        }
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.context.table().cluster
    }

    /// Returns the TLS settings and the credentials, with which an application can open its own channels.
    #[must_use]
    #[doc(hidden)]
    pub fn security(&self) -> &SecurityConfig {
        &self.context.channels.security
    }

    /// Returns a snapshot of the routing table: nodes, topics and leaders.
    #[must_use]
    #[doc(hidden)]
    pub fn routes(&self) -> Arc<RouteTable> {
        self.context.table()
    }

    /// Returns a builder for a producer. `topic` is `name` or `namespace/name`.
    #[must_use]
    pub fn producer(&self, topic: impl Into<String>) -> ProducerBuilder {
        ProducerBuilder::new(Arc::clone(&self.context), topic.into())
    }

    /// Returns a builder for a consumer. `topic` is `name` or `namespace/name`.
    #[must_use]
    pub fn consumer(&self, topic: impl Into<String>) -> ConsumerBuilder {
        ConsumerBuilder::new(Arc::clone(&self.context), topic.into())
    }

    /// Identifies a record by its idempotency key, in order to look up its outcome ([`KeyLookup::outcome`]) or make the
    /// outcome final ([`KeyLookup::resolve`]).
    #[must_use]
    pub fn key_lookup(&self, topic: impl Into<String>, idempotency_key: impl Into<Bytes>) -> KeyLookup {
        KeyLookup::new(Arc::clone(&self.context), topic.into(), idempotency_key.into())
    }

    /// Returns a handle for administration calls.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.context))
    }

    /// Lists the partitions of a topic. Waits up to 5 s for the routes of a newly created topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `INVALID_ARGUMENT` for an invalid name.
    pub async fn list_partitions(&self, topic: &str) -> Result<Vec<PartitionNo>, Refusal> {
        Ok(self.context.topic(topic).await?.partitions.keys().copied().collect())
    }

    /// Returns a topic's partition count from the cached routes; `None` if the topic is unknown.
    #[must_use]
    pub fn partition_count(&self, topic: &str) -> Option<u32> {
        let name = full_name(topic).ok()?;
        let table = self.context.table();
        table.topic(&name).and_then(|topic| u32::try_from(topic.partitions.len()).ok())
    }

    /// Returns the offset for a position in a partition, like Kafka's `ListOffsets`. [`StartAt::Latest`] is
    /// linearizable. [`StartAt::Offset`] is returned unchanged.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// The server's refusal; `UNREACHABLE`, `NO_LEADER` or `DEADLINE` if no leader responded within 15 s.
    pub async fn list_offset(&self, topic: &str, partition: PartitionNo, at: StartAt) -> Result<Offset, Refusal> {
        self.list_offset_with_timeout(topic, partition, at, READ_TIMEOUT).await
    }

    /// Like [`Self::list_offset`], with a custom timeout.
    ///
    /// # Errors
    /// As [`Self::list_offset`].
    pub async fn list_offset_with_timeout(
        &self,
        topic: &str,
        partition: PartitionNo,
        at: StartAt,
        timeout: Duration,
    ) -> Result<Offset, Refusal> {
        let topic = self.context.topic_with_timeout(topic, timeout).await?;
        let mut leader = LeaderClient::new(Arc::clone(&self.context), &topic, partition)?;
        leader.list_offset(at, timeout).await
    }

    /// Returns where a partition starts and ends, and the means to count its records. This is a linearizable read.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// As [`Self::list_offset`].
    pub async fn partition_offsets(&self, topic: &str, partition: PartitionNo) -> Result<PartitionOffsets, Refusal> {
        self.partition_offsets_with_timeout(topic, partition, READ_TIMEOUT).await
    }

    /// Like [`Self::partition_offsets`], with a custom timeout.
    ///
    /// # Errors
    /// As [`Self::list_offset`].
    pub async fn partition_offsets_with_timeout(
        &self,
        topic: &str,
        partition: PartitionNo,
        timeout: Duration,
    ) -> Result<PartitionOffsets, Refusal> {
        let topic = self.context.topic_with_timeout(topic, timeout).await?;
        LeaderClient::new(Arc::clone(&self.context), &topic, partition)?.partition_offsets(timeout).await
    }

    /// Returns who published a record, which leader committed it, and what each consumer group did with it. This is a
    /// linearizable read. [`KeyLookup::trace`] finds the record by its idempotency key instead.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if the record does not exist or retention has deleted it; otherwise as
    /// [`Self::list_offset`].
    pub async fn trace(&self, topic: &str, partition: PartitionNo, offset: Offset) -> Result<RecordTrace, Refusal> {
        self.trace_with_timeout(topic, partition, offset, READ_TIMEOUT).await
    }

    /// Like [`Self::trace`], with a custom timeout.
    ///
    /// # Errors
    /// As [`Self::trace`].
    pub async fn trace_with_timeout(
        &self,
        topic: &str,
        partition: PartitionNo,
        offset: Offset,
        timeout: Duration,
    ) -> Result<RecordTrace, Refusal> {
        let topic = self.context.topic_with_timeout(topic, timeout).await?;
        trace(&mut LeaderClient::new(Arc::clone(&self.context), &topic, partition)?, offset, timeout).await
    }
}
