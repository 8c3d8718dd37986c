//! The listener's view of the rest of the cluster: the routes, and gRPC calls to observers and partition leaders.

mod routes;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_host::net::dial;
use quorate_host::security::Forwarded;
use quorate_host::tls::NodeTls;
use quorate_proto::convert::PROTOCOL_VERSION;
use quorate_proto::ids::NodeId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, directory_client::DirectoryClient};
use quorate_server::config::{ObserverAddress, ServerConfig};
use tokio::sync::watch;
use tokio::time::{sleep, timeout, timeout_at, Instant};
use tonic::transport::Channel;
use tonic::Status;
use tonic_health::pb::{health_client::HealthClient, HealthCheckRequest};

pub(crate) use routes::{leader_epoch, short_name, Endpoint, Leader, Routes, Topic};

use crate::error::is_transient;

/// A call is retried for this long. Kafka clients then retry their request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// The delay before a broken stream of routes is opened again.
const WATCH_DELAY: Duration = Duration::from_millis(250);
/// How long a response waits for the routes to name a new leader.
const NEW_LEADER_WAIT: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Observer,
    DataNode,
}

/// Follows the routes, and makes forwarded calls (protocol A4).
pub(crate) struct Cluster {
    node: NodeId,
    namespace: String,
    observers: Vec<ObserverAddress>,
    tls: Option<NodeTls>,
    /// The table of each observer whose stream is open.
    tables: Mutex<BTreeMap<u64, Arc<Routes>>>,
    /// The newest of them.
    routes: watch::Sender<Arc<Routes>>,
    /// The index in `observers` of the presumed leader.
    observer_leader: AtomicUsize,
    /// One channel per process, with its address.
    channels: Mutex<HashMap<(Role, NodeId), (String, Channel)>>,
}

impl Cluster {
    /// Starts a task per observer that follows its routes.
    pub fn start(config: &ServerConfig, tls: Option<NodeTls>) -> Arc<Self> {
        let cluster = Arc::new(Self {
            node: config.node(),
            namespace: config.kafka.namespace.clone(),
            observers: config.observers.clone(),
            tls,
            tables: Mutex::default(),
            routes: watch::Sender::default(),
            observer_leader: AtomicUsize::new(0),
            channels: Mutex::default(),
        });
        for observer in config.observers.iter().cloned() {
            let (cluster, cluster_id) = (Arc::clone(&cluster), config.cluster().to_string());
            tokio::spawn(async move {
                loop {
                    if let Err(refusal) = cluster.watch_routes(&observer, &cluster_id).await {
                        tracing::debug!(observer = observer.id, %refusal, "the stream of routes has ended");
                    }
                    cluster.tables.lock().remove(&observer.id);
                    sleep(WATCH_DELAY).await;
                }
            });
        }
        cluster
    }

    async fn watch_routes(&self, observer: &ObserverAddress, cluster_id: &str) -> Result<(), Refusal> {
        let channel = self.channel(Role::Observer, NodeId(observer.id), &observer.address).await?;
        let request = v1::WatchRoutesRequest {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: cluster_id.to_owned(),
            ..Default::default()
        };
        let mut client = DirectoryClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut stream = response(client.watch_routes(Forwarded::DataNode.request(request)).await)?;
        let mut table = Routes::default();
        while let Some(update) = stream.message().await.map_err(refusal_of)? {
            table.apply(update, &self.namespace);
            let mut tables = self.tables.lock();
            tables.insert(observer.id, Arc::new(table.clone()));
            let newest = tables.iter().max_by_key(|(id, table)| (table.version, **id == observer.id));
            self.routes.send_replace(newest.map(|(_, table)| Arc::clone(table)).unwrap_or_default());
        }
        Ok(())
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The namespace whose topics Kafka clients see.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The newest routes. They stay available while no observer can be reached.
    pub fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.borrow())
    }

    /// Waits until the routes satisfy `condition`. Returns false if they do not by the deadline.
    pub async fn wait_for_routes(&self, deadline: Instant, condition: impl Fn(&Routes) -> bool) -> bool {
        let mut routes = self.routes.subscribe();
        let found = timeout_at(deadline, routes.wait_for(|routes| condition(routes))).await;
        found.is_ok()
    }

    /// The leader of a partition that this node has refused at `since`. Naming it in the response saves the client a
    /// backoff and a Metadata request (KIP-951). The routes follow a change of leader by a moment, so this waits briefly.
    pub async fn other_leader(&self, topic: &Topic, partition: i32, since: Instant) -> Option<Leader> {
        let find = |routes: &Routes| {
            let route = routes.topic_by_id(topic.id)?.partitions.get(usize::try_from(partition).ok()?)?;
            routes.leader(route).filter(|_| route.leader_node != self.node.get())
        };
        self.wait_for_routes(since + NEW_LEADER_WAIT, |routes| find(routes).is_some()).await;
        find(&self.routes())
    }

    /// Waits briefly if one of these leaders has just failed, until the routes have replaced it. A client asks for
    /// metadata the moment that it loses a leader, which is before the failover. If it were told the old leader, it would
    /// not ask again for a second.
    pub async fn wait_for_failovers(&self, leaders: BTreeSet<NodeId>) {
        let (routes, deadline) = (self.routes(), Instant::now() + NEW_LEADER_WAIT);
        let others = leaders.into_iter().filter(|id| *id != self.node).filter_map(|id| routes.node(id));
        let probes = others.map(|node| async move { self.refuses_connections(node).await.then_some(node.id) });
        let failed: Vec<u64> = join_all(probes).await.into_iter().flatten().collect();
        let are_replaced = |routes: &Routes| {
            routes.topics().flat_map(|topic| &topic.partitions).all(|route| !failed.contains(&route.leader_node))
        };
        if !failed.is_empty() {
            self.wait_for_routes(deadline, are_replaced).await;
        }
    }

    /// False if the node answers, and also if it is merely silent: that failover takes longer than is worth waiting.
    async fn refuses_connections(&self, node: &v1::Node) -> bool {
        let probe = async {
            let channel = self.channel(Role::DataNode, NodeId(node.id), &node.address).await?;
            response(HealthClient::new(channel).check(HealthCheckRequest::default()).await)
        };
        timeout(PROBE_TIMEOUT, probe).await.is_ok_and(|answer| answer.is_err())
    }

    /// Makes an idempotent call to the observer leader, and retries it while the refusal is transient.
    pub async fn call_observers<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let attempt = || async {
            let index = self.observer_leader.load(Ordering::Relaxed);
            let ObserverAddress { id, address } = &self.observers[index];
            let result = async { call(self.channel(Role::Observer, NodeId(*id), address).await?).await }.await;
            if let Some(refusal) = result.as_ref().err().filter(|refusal| is_transient(refusal)) {
                let named = self.observers.iter().position(|observer| Some(NodeId(observer.id)) == refusal.leader);
                self.observer_leader.store(named.unwrap_or((index + 1) % self.observers.len()), Ordering::Relaxed);
            }
            result
        };
        retry(attempt, is_transient).await
    }

    /// Makes an idempotent call to the leader of a partition of `topic`, and retries it while the refusal is transient.
    pub async fn call_leader<T, F>(
        &self,
        topic: &Topic,
        partition: u32,
        call: impl Fn(Channel, v1::Partition) -> F,
    ) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let attempt = || async {
            let routes = self.routes();
            let refusal = |reason, what| Refusal::new(reason, what, &topic.full_name, "retry");
            let route = routes.topic_by_id(topic.id).and_then(|topic| topic.partitions.get(partition as usize));
            let route = route.ok_or_else(|| refusal(Reason::StaleIncarnation, "the topic was deleted"))?;
            let leader = routes.node(NodeId(route.leader_node));
            let leader = leader.ok_or_else(|| refusal(Reason::NoLeader, "the partition has no leader"))?;
            let channel = self.channel(Role::DataNode, NodeId(leader.id), &leader.address).await?;
            call(
                channel,
                v1::Partition { topic: topic.full_name.clone(), partition, raft_group_id: route.raft_group_id },
            )
            .await
        };
        // The routes can be ahead of the leader.
        retry(attempt, |refusal| is_transient(refusal) || refusal.reason == Reason::UnknownTopic).await
    }

    /// A channel reconnects by itself, so it is replaced only when its address changes.
    async fn channel(&self, role: Role, id: NodeId, address: &str) -> Result<Channel, Refusal> {
        if let Some((_, channel)) = self.channels.lock().get(&(role, id)).filter(|(known, _)| known == address) {
            return Ok(channel.clone());
        }
        let dialled = match role {
            Role::Observer => dial::observer(address, id, self.tls.as_ref()).await,
            Role::DataNode => dial::data_node(address, id, self.tls.as_ref()).await,
        };
        let channel =
            dialled.map_err(|error| Refusal::new(Reason::Unreachable, error.to_string(), address, "retry"))?;
        self.channels.lock().insert((role, id), (address.to_owned(), channel.clone()));
        Ok(channel)
    }
}

async fn retry<T, F>(attempt: impl Fn() -> F, should_retry: impl Fn(&Refusal) -> bool) -> Result<T, Refusal>
where
    F: Future<Output = Result<T, Refusal>>,
{
    let mut last = Refusal::new(Reason::Deadline, "the cluster has not answered in time", "this call", "retry");
    let attempts = async {
        loop {
            match attempt().await {
                Err(refusal) if should_retry(&refusal) => last = refusal,
                result => return result,
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let result = timeout(CALL_TIMEOUT, attempts).await;
    result.unwrap_or(Err(last))
}

/// The message or the refusal of a gRPC call.
pub(crate) fn response<T>(result: Result<tonic::Response<T>, Status>) -> Result<T, Refusal> {
    result.map(tonic::Response::into_inner).map_err(refusal_of)
}

pub(crate) fn refusal_of(status: Status) -> Refusal {
    let unreachable = || Refusal::new(Reason::Unreachable, status.message(), "a call within the cluster", "retry");
    quorate_proto::status::refusal(&status).unwrap_or_else(|| unreachable().with_unknown_outcome())
}

/// A random ID that makes the retries of an admin call idempotent.
pub(crate) fn operation_id() -> bytes::Bytes {
    rand::random::<[u8; 16]>().to_vec().into()
}
