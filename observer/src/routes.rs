//! The routing table that clients watch: a full snapshot first, then deltas. Every observer serves it from its applied
//! directory. Each message carries the directory version, and clients ignore older ones.
//!
//! A client gets only the topics that it may describe. The policy is part of the table, so that two observers send a
//! client the same topics at the same version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::directory::{Directory, Route, Topic};
use quorate_observer_core::observer::ObserverCore;
use quorate_proto::access::{AccessPolicy, Principal, Resource, Right};
use quorate_proto::ids::{NodeId, TopicId};
use quorate_proto::refusal::Refusal;
use quorate_proto::settings::MIN_CLIENT_VERSION;
use quorate_proto::slot::Partitioner;
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use tokio::sync::mpsc;

use crate::client_version::MinClientVersion;
use crate::config::ObserverConfig;

/// The version of the routing protocol.
pub const PROTOCOL_VERSION: u32 = 1;
/// The maximum number of queued messages per watcher. A slower watcher is disconnected and must subscribe again.
pub const WATCHER_QUEUE_CAPACITY: usize = 64;
/// A client's version and ID are truncated to this many characters.
const MAX_NAME_CHARS: usize = 64;
/// The maximum number of client IDs listed per client version.
const MAX_IDS_PER_VERSION: usize = 8;

/// The messages for one watcher. A refusal is the last one.
pub type RouteUpdates = mpsc::Receiver<Result<v1::Routes, Refusal>>;

/// The routing table at one instant.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteTable {
    version: u64,
    cluster: String,
    nodes: BTreeMap<NodeId, v1::Node>,
    topics: BTreeMap<TopicId, v1::TopicRoute>,
    leader: (u64, String),
    policy: Arc<AccessPolicy>,
    min_client_version: MinClientVersion,
}

/// The part of the table that one watcher gets.
#[derive(Clone, Debug, Default)]
pub struct RouteFilter {
    /// Full names of the topics that the client has asked for; empty = all.
    pub topics: BTreeSet<String>,
    /// The caller. `None` in a plaintext cluster.
    pub principal: Option<Principal>,
}

impl RouteFilter {
    fn sees_topic(&self, policy: &AccessPolicy, name: &String) -> bool {
        (self.topics.is_empty() || self.topics.contains(name))
            && self.principal.as_ref().is_none_or(|who| policy.allows(who, Right::Describe, Resource::Topic(name)))
    }

    /// A caller without any right has no use for the addresses of the data nodes.
    fn sees_nodes(&self, policy: &AccessPolicy) -> bool {
        self.principal.as_ref().is_none_or(|who| who.is_recovery() || policy.rules_for(who).next().is_some())
    }

    /// Whether a change of the policy needs a full message. If the observer has skipped a version, another one may have
    /// told the client of a revocation that was undone since.
    fn needs_full(&self, older: &RouteTable, newer: &RouteTable) -> bool {
        let (before, after) = (&older.policy, &newer.policy);
        let Some(who) = self.principal.as_ref().filter(|_| before.version() != after.version()) else { return false };
        newer.version > older.version + 1 || !before.rules_for(who).eq(after.rules_for(who))
    }
}

/// What differs between two tables.
struct Changes<'a> {
    nodes: Vec<&'a v1::Node>,
    topics: Vec<&'a v1::TopicRoute>,
    removed: Vec<&'a v1::TopicRoute>,
}

impl RouteTable {
    /// Builds the table from the current state of `core`.
    #[must_use]
    pub fn capture(core: &ObserverCore, config: &ObserverConfig, now: BootTime) -> Self {
        let leader_address = core.leader().and_then(|leader| config.address_of(leader));
        let directory = core.directory();
        let node = |(id, node): (&NodeId, &quorate_consensus::directory::Node)| {
            let state = if !node.is_live() {
                v1::NodeState::NodeDead
            } else if core.view().is_suspect(*id, now) {
                v1::NodeState::NodeSuspect
            } else if core.view().is_draining(directory, *id) {
                v1::NodeState::NodeDraining
            } else {
                v1::NodeState::NodeUp
            };
            let route = v1::Node {
                id: id.get(),
                name: node.registration.name.clone(),
                address: node.registration.address.clone(),
                state: state.into(),
                kafka_address: node.registration.kafka_address.clone(),
            };
            (*id, route)
        };
        Self {
            version: directory.version().get(),
            cluster: directory.cluster().to_string(),
            nodes: directory.nodes().iter().map(node).collect(),
            topics: directory.topics().map(|t| (t.id, topic_route(directory, t))).collect(),
            leader: (core.leader().map_or(0, NodeId::get), leader_address.unwrap_or_default().to_owned()),
            policy: Arc::clone(directory.access_policy()),
            min_client_version: config.min_client_version(directory.settings().text(MIN_CLIENT_VERSION)),
        }
    }

    /// The directory version that the table reflects.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The route of each partition, with its topic's name.
    pub fn leaders(&self) -> impl Iterator<Item = (&str, &v1::PartitionRoute)> {
        self.topics.values().flat_map(|t| t.partitions.iter().map(|p| (t.name.as_str(), p)))
    }

    /// Whether a client's version allows it to watch this table.
    fn admits(&self, client: &ClientInfo) -> Result<(), Refusal> {
        if client.is_data_node || client.is_admin_tool {
            return Ok(());
        }
        self.min_client_version.check(&client.version)
    }

    /// A message with the whole table.
    fn full(&self, filter: &RouteFilter) -> v1::Routes {
        let (nodes, topics) = (self.nodes.values().collect(), self.topics.values().collect());
        v1::Routes { full: true, ..self.message(&Changes { nodes, topics, removed: Vec::new() }, filter) }
    }

    /// The changes since `older`, or `None` if no route changed.
    fn changes_since<'a>(&'a self, older: &'a Self) -> Option<Changes<'a>> {
        let nodes: Vec<_> =
            self.nodes.iter().filter(|(id, n)| older.nodes.get(id) != Some(n)).map(|(_, n)| n).collect();
        let topics: Vec<_> =
            self.topics.iter().filter(|(id, t)| older.topics.get(id) != Some(t)).map(|(_, t)| t).collect();
        let removed: Vec<_> =
            older.topics.iter().filter(|(id, _)| !self.topics.contains_key(id)).map(|(_, t)| t).collect();
        let nothing = nodes.is_empty() && topics.is_empty() && removed.is_empty() && self.leader == older.leader;
        (!nothing).then_some(Changes { nodes, topics, removed })
    }

    /// A delta with the changes that pass the filter.
    fn message(&self, changes: &Changes<'_>, filter: &RouteFilter) -> v1::Routes {
        let passes = |topic: &&v1::TopicRoute| filter.sees_topic(&self.policy, &topic.name);
        let sees_nodes = filter.sees_nodes(&self.policy);
        v1::Routes {
            directory_version: self.version,
            full: false,
            cluster_id: self.cluster.clone(),
            protocol_version: PROTOCOL_VERSION,
            nodes: changes.nodes.iter().copied().filter(|_| sees_nodes).cloned().collect(),
            topics: changes.topics.iter().copied().filter(passes).cloned().collect(),
            removed_topics: changes.removed.iter().copied().filter(passes).map(|t| t.topic_id.clone()).collect(),
            observer_leader: self.leader.0,
            observer_leader_address: self.leader.1.clone(),
        }
    }
}

fn topic_route(directory: &Directory, topic: &Topic) -> v1::TopicRoute {
    let partition = |(number, group): (usize, &quorate_proto::ids::RaftGroupId)| {
        let Route { leader, epoch, handed_over } = directory.route_of(*group);
        let replicas = directory.partition(*group).into_iter().flat_map(|partition| &partition.replicas);
        v1::PartitionRoute {
            partition: u32::try_from(number).unwrap_or(u32::MAX),
            raft_group_id: group.get(),
            leader_node: leader.map_or(0, |node| node.get()),
            epoch: epoch.get(),
            handed_over,
            replica_nodes: replicas.map(|(_, node)| node.get()).collect(),
        }
    };
    let count = u32::try_from(topic.groups.len()).unwrap_or(u32::MAX);
    v1::TopicRoute {
        topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
        origin_id: Bytes::copy_from_slice(&topic.recovered_from.unwrap_or(topic.id).to_bytes()),
        name: topic.name.clone(),
        hash: topic.partitioner.hash_name().to_owned(),
        slot_count: topic.partitioner.slot_count(count),
        slots: slot_runs(topic.partitioner, count),
        partitions: topic.groups.iter().enumerate().map(partition).collect(),
    }
}

/// Divides the slots into one contiguous range per partition. The lengths differ by at most one.
fn slot_runs(partitioner: Partitioner, partitions: u32) -> Vec<v1::SlotRange> {
    let bound = |partition| partitioner.first_slot(partition, partitions);
    (0..partitions)
        .map(|partition| {
            let (first, next) = (bound(partition), bound(partition + 1));
            v1::SlotRange { first, count: next - first, partition }
        })
        .collect()
}

/// The clients that are subscribed to route changes.
#[derive(Debug, Default)]
pub struct Watchers {
    all: Vec<Watcher>,
}

/// A client's own description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// The client's software version.
    pub version: String,
    /// The highest protocol version that the client supports.
    pub protocol: u32,
    /// The client's ID.
    pub id: String,
    /// The watcher is the Kafka listener of a data node, which is not listed as a client.
    pub is_data_node: bool,
    /// The client is an administration tool, to which `min_client_version` does not apply.
    pub is_admin_tool: bool,
}

impl ClientInfo {
    /// Extracts the description from a request. Strings are truncated, because they are stored for every watcher.
    #[must_use]
    pub fn from_request(request: &v1::WatchRoutesRequest) -> Self {
        let sanitize = |name: &str| name.chars().filter(|c| !c.is_control()).take(MAX_NAME_CHARS).collect();
        let (version, id) = (sanitize(&request.client_version), sanitize(&request.client_id));
        Self { version, protocol: request.protocol_version, id, ..Self::default() }
    }
}

#[derive(Debug)]
struct Watcher {
    client: ClientInfo,
    filter: RouteFilter,
    queue: mpsc::Sender<Result<v1::Routes, Refusal>>,
}

impl Watcher {
    fn is_client(&self) -> bool {
        !self.queue.is_closed() && !self.client.is_data_node
    }
}

impl Watchers {
    /// The number of watchers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there are no watchers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a watcher and queues the whole table for it.
    ///
    /// # Errors
    /// `UNSUPPORTED_VERSION` if the client is too old.
    pub fn add(
        &mut self,
        client: ClientInfo,
        filter: RouteFilter,
        table: &RouteTable,
    ) -> Result<RouteUpdates, Refusal> {
        table.admits(&client)?;
        let (queue, routes) = mpsc::channel(WATCHER_QUEUE_CAPACITY);
        let watcher = Watcher { client, filter, queue };
        // This cannot fail, because the queue is empty.
        let _ = watcher.queue.try_send(Ok(table.full(&watcher.filter)));
        self.all.push(watcher);
        Ok(routes)
    }

    /// The connected watchers, grouped by client version.
    #[must_use]
    pub fn clients(&self) -> Vec<v1::ClientsOfVersion> {
        let mut versions = BTreeMap::<(&str, u32), (u32, BTreeSet<&str>)>::new();
        for Watcher { client, .. } in self.all.iter().filter(|watcher| watcher.is_client()) {
            let (count, ids) = versions.entry((&client.version, client.protocol)).or_default();
            *count += 1;
            if !client.id.is_empty() && ids.len() < MAX_IDS_PER_VERSION {
                ids.insert(&client.id);
            }
        }
        let summarize =
            |((version, protocol), (count, ids)): ((&str, u32), (u32, BTreeSet<&str>))| v1::ClientsOfVersion {
                version: version.to_owned(),
                protocol_version: protocol,
                count,
                client_ids: ids.into_iter().map(str::to_owned).collect(),
            };
        versions.into_iter().map(summarize).collect()
    }

    /// Sends the difference between two tables to all watchers, and disconnects those whose queue is full or whose
    /// version is now too old. Returns whether any route changed.
    pub fn broadcast(&mut self, older: &RouteTable, newer: &RouteTable) -> bool {
        let changes = newer.changes_since(older);
        // A delta cannot express the removal of a node.
        let node_removed = older.nodes.keys().any(|node| !newer.nodes.contains_key(node));
        self.all.retain(|Watcher { client, filter, queue }| {
            if let Err(refusal) = newer.admits(client) {
                // If the queue is full, the client gets the refusal when it subscribes again.
                let _ = queue.try_send(Err(refusal));
                return false;
            }
            let message = match node_removed || filter.needs_full(older, newer) {
                true => Some(newer.full(filter)),
                false => changes.as_ref().map(|changes| newer.message(changes, filter)),
            };
            message.is_none_or(|message| queue.try_send(Ok(message)).is_ok())
        });
        changes.is_some()
    }

    /// Removes the watchers that have disconnected.
    pub fn remove_closed(&mut self) {
        self.all.retain(|watcher| !watcher.queue.is_closed());
    }

    /// Ends every stream.
    pub fn close(&mut self) {
        self.all.clear();
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::access::{AclRule, PolicyChange, ResourcePattern};
    use quorate_proto::ids::DirectoryVersion;

    use super::*;

    fn route_table(version: u64, leader: u64) -> RouteTable {
        let topic = |id: u128, name: &str| {
            let route = v1::TopicRoute {
                name: name.to_owned(),
                partitions: vec![v1::PartitionRoute { leader_node: leader, epoch: leader, ..Default::default() }],
                ..Default::default()
            };
            (TopicId(id), route)
        };
        RouteTable { version, topics: [topic(1, "default/a"), topic(2, "default/b")].into(), ..RouteTable::default() }
    }

    #[test]
    fn every_slot_belongs_to_exactly_one_partition() {
        for partitions in [1, 3, 7, 1_024] {
            let runs = slot_runs(Partitioner::Xxh3, partitions);
            let mut next = 0;
            for (i, run) in runs.iter().enumerate() {
                assert_eq!((run.first, run.partition), (next, u32::try_from(i).expect("small")));
                assert!(run.count > 0);
                next += run.count;
            }
            assert_eq!(next, quorate_proto::slot::SLOT_COUNT);
        }
    }

    fn delta(older: &RouteTable, newer: &RouteTable) -> Option<v1::Routes> {
        newer.changes_since(older).map(|changes| newer.message(&changes, &RouteFilter::default()))
    }

    #[test]
    fn a_delta_holds_only_what_changed() {
        let (old, mut new) = (route_table(1, 1), route_table(2, 1));
        assert_eq!(delta(&old, &new), None);
        new.topics.get_mut(&TopicId(2)).expect("there").partitions[0].leader_node = 3;
        let moved = delta(&old, &new).expect("a change");
        assert_eq!((moved.directory_version, moved.full, moved.topics.len()), (2, false, 1));
        let mut gone = new.clone();
        gone.topics.remove(&TopicId(1));
        assert_eq!(delta(&new, &gone).expect("a change").removed_topics.len(), 1);
    }

    #[test]
    fn a_watcher_gains_and_loses_topics_with_its_rights() {
        let rule = |who: &str| {
            vec![AclRule::new(who.parse().unwrap(), Right::Publish, ResourcePattern::topic("a").unwrap()).unwrap()]
        };
        let (mut watchers, mut table) = (Watchers::default(), route_table(1, 1));
        table.nodes.insert(NodeId(1), v1::Node::default());
        let filter = RouteFilter { topics: BTreeSet::new(), principal: Some("alice".parse().unwrap()) };
        let mut routes = watchers.add(ClientInfo::default(), filter, &table).expect("admitted");
        let mut received = || {
            let routes = routes.try_recv().ok()?.expect("admitted");
            assert!(routes.removed_topics.is_empty());
            Some((routes.full, routes.nodes.len(), routes.topics.into_iter().map(|t| t.name).collect::<Vec<_>>()))
        };
        let mut publish = |changes: &[PolicyChange], remove: Option<TopicId>| {
            let older = table.clone();
            for change in changes {
                table.version += 1;
                Arc::make_mut(&mut table.policy).apply(change, DirectoryVersion(table.version)).unwrap();
            }
            table.topics.retain(|id, _| Some(*id) != remove);
            watchers.broadcast(&older, &table);
        };
        let (grant, revoke) = (PolicyChange::Grant(rule("alice")), PolicyChange::Revoke(rule("alice")));
        let with_topic = Some((true, 1, vec!["default/a".to_owned()]));
        assert_eq!(received(), Some((true, 0, vec![])));
        publish(std::slice::from_ref(&grant), None);
        assert_eq!(received(), with_topic);
        publish(&[PolicyChange::Grant(rule("bob"))], None);
        assert_eq!(received(), None);
        publish(&[], Some(TopicId(2)));
        assert_eq!(received(), Some((false, 0, vec![])), "the deletion of a foreign topic is hidden");
        publish(&[revoke.clone(), grant], None);
        assert_eq!(received(), with_topic, "another observer may have sent the revocation");
        publish(&[revoke], None);
        assert_eq!(received(), Some((true, 0, vec![])));
    }

    #[tokio::test]
    async fn a_watcher_gets_the_whole_table_first_and_is_dropped_if_slow() {
        let mut watchers = Watchers::default();
        let first = route_table(1, 1);
        let filter = RouteFilter { topics: ["default/a".to_owned()].into(), principal: None };
        let mut reader = watchers.add(ClientInfo::default(), filter, &first).expect("admitted");
        let _idle = watchers.add(ClientInfo::default(), RouteFilter::default(), &first);
        let got = reader.recv().await.expect("the whole table").expect("admitted");
        assert!(got.full && got.topics.len() == 1, "only the topics of interest");
        for version in 2..(WATCHER_QUEUE_CAPACITY as u64 + 2) {
            watchers.broadcast(&route_table(version - 1, version - 1), &route_table(version, version));
            assert_eq!(reader.recv().await.expect("delta").expect("admitted").directory_version, version);
        }
        assert_eq!(watchers.len(), 1, "the watcher that reads stays connected");
    }

    #[test]
    fn a_raised_minimum_version_ends_the_streams_of_older_applications() {
        let (mut watchers, before) = (Watchers::default(), route_table(1, 1));
        let min_client_version = MinClientVersion::parse(Some("1.0.0")).expect("valid");
        let after = RouteTable { min_client_version, ..before.clone() };
        let old = ClientInfo { version: "0.9.0".to_owned(), ..ClientInfo::default() };
        let clients = [
            old.clone(),
            ClientInfo { version: "1.0.0".to_owned(), ..old.clone() },
            ClientInfo { is_admin_tool: true, ..old.clone() },
            ClientInfo { is_data_node: true, ..ClientInfo::default() },
        ];
        let streams = clients.map(|client| watchers.add(client, RouteFilter::default(), &before).expect("admitted"));
        watchers.broadcast(&before, &after);
        let is_refused = |mut stream: RouteUpdates| std::iter::from_fn(|| stream.try_recv().ok()).any(|m| m.is_err());
        assert_eq!((watchers.len(), streams.map(is_refused)), (3, [true, false, false, false]));
        assert!(watchers.add(old, RouteFilter::default(), &after).is_err());
    }

    #[test]
    fn clients_are_counted_by_version_with_a_sample_of_their_ids() {
        let mut watchers = Watchers::default();
        let client = |version: &str, id: &str| {
            let request = v1::WatchRoutesRequest {
                client_version: version.to_owned(),
                client_id: id.to_owned(),
                protocol_version: 1,
                ..Default::default()
            };
            ClientInfo::from_request(&request)
        };
        let mut add = |client| watchers.add(client, RouteFilter::default(), &RouteTable::default());
        let _stay =
            [add(client("0.9.0", "gw-1")), add(client("0.9.0", "gw-2")), add(client("1.0.0", &"x".repeat(1_000)))];
        drop(add(client("0.1.0", "left")));
        let seen: Vec<_> = watchers.clients().into_iter().map(|c| (c.version, c.count, c.client_ids)).collect();
        assert_eq!(seen[0], ("0.9.0".to_owned(), 2, vec!["gw-1".to_owned(), "gw-2".to_owned()]));
        assert_eq!((seen.len(), seen[1].2[0].len()), (2, MAX_NAME_CHARS));
    }
}
