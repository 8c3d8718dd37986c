//! The cluster's nodes, topics and leaders, as the observers report them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;
use quorate_proto::ids::{NodeId, PartitionNo, RaftGroupId};
use quorate_proto::v1::{self, NodeState};
use quorate_server::broker::PartitionRef;
use uuid::Uuid;

/// A dead node stays in the list of brokers for this long, as it does in Kafka until its session times out. librdkafka
/// pauses a partition for a second if its leader changes and disappears in the same response.
const DEAD_NODE_LISTED: Duration = Duration::from_secs(9);

/// A topic in the listener's namespace.
#[derive(Debug)]
pub(crate) struct Topic {
    pub id: Uuid,
    /// The name that Kafka clients use.
    pub name: TopicName,
    /// `namespace/name`.
    pub full_name: String,
    /// Indexed by partition number.
    pub partitions: Vec<v1::PartitionRoute>,
}

impl Topic {
    /// `None` if the topic has no such partition.
    pub fn partition(&self, number: i32) -> Option<PartitionRef> {
        let route = self.partitions.get(usize::try_from(number).ok()?)?;
        let (partition, group) = (PartitionNo(route.partition), Some(RaftGroupId(route.raft_group_id)));
        Some(PartitionRef { topic: self.full_name.clone(), partition, group })
    }
}

/// Where Kafka clients reach a node.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub id: BrokerId,
    pub host: StrBytes,
    pub port: i32,
}

/// The leader of a partition.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub endpoint: Endpoint,
    pub epoch: i32,
}

/// An immutable routing table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Routes {
    pub version: u64,
    nodes: BTreeMap<NodeId, v1::Node>,
    /// When each node that this table has seen alive was last reported to have died.
    died_at: BTreeMap<NodeId, Instant>,
    by_name: BTreeMap<String, Arc<Topic>>,
    by_id: BTreeMap<Uuid, Arc<Topic>>,
}

impl Routes {
    /// Applies a message of `WatchRoutes`, and ignores the topics outside `namespace`.
    pub fn apply(&mut self, update: v1::Routes, namespace: &str) {
        if update.full {
            *self = Self::default();
        }
        self.version = update.directory_version;
        for node in update.nodes {
            if node.state() == NodeState::NodeDead && self.endpoint(NodeId(node.id)).is_some() {
                self.died_at.insert(NodeId(node.id), Instant::now());
            }
            self.nodes.insert(NodeId(node.id), node);
        }
        for id in update.removed_topics.iter().filter_map(|id| Uuid::from_slice(id).ok()) {
            self.by_id.remove(&id).and_then(|topic| self.by_name.remove(topic.name.as_str()));
        }
        for v1::TopicRoute { topic_id, name: full_name, partitions, .. } in update.topics {
            let name = short_name(&full_name, namespace).map(str::to_owned);
            let (Some(name), Ok(id)) = (name, Uuid::from_slice(&topic_id)) else { continue };
            let topic = Arc::new(Topic { id, name: TopicName(name.clone().into()), full_name, partitions });
            if let Some(replaced) = self.by_name.insert(name, Arc::clone(&topic)) {
                self.by_id.remove(&replaced.id);
            }
            self.by_id.insert(id, topic);
        }
    }

    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.values()
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_name.get(name)
    }

    pub fn topic_by_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    pub fn node(&self, id: NodeId) -> Option<&v1::Node> {
        self.nodes.get(&id)
    }

    /// `None` if the node is dead or has no Kafka listener.
    pub fn endpoint(&self, id: NodeId) -> Option<Endpoint> {
        self.address(id).filter(|_| self.nodes[&id].state() != NodeState::NodeDead)
    }

    fn address(&self, id: NodeId) -> Option<Endpoint> {
        let (host, port) = self.node(id)?.kafka_address.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).to_owned().into();
        Some(Endpoint { id: BrokerId(id.get().try_into().ok()?), host, port: port.parse().ok()? })
    }

    /// The brokers that clients are told of: the live nodes, and those that have only just died.
    pub fn endpoints(&self) -> impl Iterator<Item = Endpoint> + '_ {
        let has_just_died = |id| self.died_at.get(id).is_some_and(|at| at.elapsed() < DEAD_NODE_LISTED);
        self.nodes.keys().filter_map(move |id| if has_just_died(id) { self.address(*id) } else { self.endpoint(*id) })
    }

    /// `None` if Kafka clients cannot reach a leader.
    pub fn leader(&self, route: &v1::PartitionRoute) -> Option<Leader> {
        Some(Leader { endpoint: self.endpoint(NodeId(route.leader_node))?, epoch: leader_epoch(route.epoch) })
    }

    /// The node for a group that has no coordinator. Rendezvous hashing makes all nodes choose alike.
    pub fn preferred_coordinator(&self, group: &str) -> Option<NodeId> {
        let rank = |id: &NodeId| {
            let is_up = self.nodes[id].state() == NodeState::NodeUp;
            (is_up, xxhash_rust::xxh3::xxh3_64_with_seed(group.as_bytes(), id.get()))
        };
        self.nodes.keys().copied().filter(|id| self.endpoint(*id).is_some()).max_by_key(rank)
    }
}

/// The name that Kafka clients use for `namespace/name`. `None` for a topic in another namespace.
pub(crate) fn short_name<'a>(full_name: &'a str, namespace: &str) -> Option<&'a str> {
    full_name.strip_prefix(namespace)?.strip_prefix('/')
}

/// Kafka's leader epoch is the Raft term.
pub(crate) fn leader_epoch(term: u64) -> i32 {
    term.try_into().unwrap_or(i32::MAX)
}
