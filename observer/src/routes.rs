//! The routing table that clients watch: a full snapshot first, then deltas. Every observer serves it from its applied
//! directory. Each message carries the directory version, and clients ignore older ones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_consensus::directory::{Directory, Route, Topic};
use quorate_consensus::observer::ObserverCore;
use quorate_proto::ids::{NodeId, TopicId};
use quorate_proto::slot::{SLOT_COUNT, SLOT_HASH};
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use tokio::sync::mpsc;

/// The version of the routing protocol.
pub const PROTOCOL_VERSION: u32 = 1;
/// The maximum number of queued messages per watcher. A slower watcher is disconnected and must subscribe again.
pub const WATCHER_QUEUE_CAPACITY: usize = 64;
/// A client's version and ID are truncated to this many characters.
const MAX_NAME_CHARS: usize = 64;
/// The maximum number of client IDs listed per client version.
const MAX_IDS_PER_VERSION: usize = 8;

/// The routing table at one instant.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteTable {
    version: u64,
    cluster: String,
    nodes: BTreeMap<NodeId, v1::Node>,
    topics: BTreeMap<TopicId, v1::TopicRoute>,
    leader: (u64, String),
}

impl RouteTable {
    /// Builds the table from the current state of `core`. `leader_address` is the observer leader's address.
    #[must_use]
    pub fn capture(core: &ObserverCore, leader_address: Option<&str>, now: BootTime) -> Self {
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
            };
            (*id, route)
        };
        Self {
            version: directory.version().get(),
            cluster: directory.cluster().to_string(),
            nodes: directory.nodes().iter().map(node).collect(),
            topics: directory.topics().map(|t| (t.id, topic_route(directory, t))).collect(),
            leader: (core.leader().map_or(0, NodeId::get), leader_address.unwrap_or_default().to_owned()),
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

    /// A message with the whole table.
    #[must_use]
    pub fn full(&self) -> v1::Routes {
        v1::Routes {
            full: true,
            nodes: self.nodes.values().cloned().collect(),
            topics: self.topics.values().cloned().collect(),
            ..self.empty()
        }
    }

    /// A message with the changes since `older`, or `None` if nothing changed.
    #[must_use]
    pub fn delta_since(&self, older: &Self) -> Option<v1::Routes> {
        let nodes: Vec<_> =
            self.nodes.iter().filter(|(id, n)| older.nodes.get(id) != Some(n)).map(|(_, n)| n.clone()).collect();
        let topics: Vec<_> =
            self.topics.iter().filter(|(id, t)| older.topics.get(id) != Some(t)).map(|(_, t)| t.clone()).collect();
        let gone = older.topics.keys().filter(|id| !self.topics.contains_key(id));
        let removed_topics: Vec<Bytes> = gone.map(|id| Bytes::copy_from_slice(&id.to_bytes())).collect();
        let nothing = nodes.is_empty() && topics.is_empty() && removed_topics.is_empty() && self.leader == older.leader;
        (!nothing).then(|| v1::Routes { full: false, nodes, topics, removed_topics, ..self.empty() })
    }

    fn empty(&self) -> v1::Routes {
        v1::Routes {
            directory_version: self.version,
            full: false,
            cluster_id: self.cluster.clone(),
            protocol_version: PROTOCOL_VERSION,
            nodes: Vec::new(),
            topics: Vec::new(),
            removed_topics: Vec::new(),
            observer_leader: self.leader.0,
            observer_leader_address: self.leader.1.clone(),
        }
    }
}

fn topic_route(directory: &Directory, topic: &Topic) -> v1::TopicRoute {
    let partition = |(number, group): (usize, &quorate_proto::ids::GroupId)| {
        let Route { leader, epoch, handed_over } = directory.route_of(*group);
        v1::PartitionRoute {
            partition: u32::try_from(number).unwrap_or(u32::MAX),
            group_id: group.get(),
            leader_node: leader.map_or(0, |node| node.get()),
            epoch: epoch.get(),
            handed_over,
        }
    };
    v1::TopicRoute {
        topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
        name: topic.name.clone(),
        hash: SLOT_HASH.to_owned(),
        slot_count: u32::from(SLOT_COUNT),
        slots: slot_runs(topic.groups.len()),
        partitions: topic.groups.iter().enumerate().map(partition).collect(),
    }
}

/// Divides the slots into one contiguous range per partition. The lengths differ by at most one.
fn slot_runs(partitions: usize) -> Vec<v1::SlotRange> {
    let partitions = u32::try_from(partitions).unwrap_or(u32::MAX);
    let bound = |partition| quorate_proto::slot::first_slot(partition, partitions);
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
}

impl ClientInfo {
    /// Extracts the description from a request. Strings are truncated, because they are stored for every watcher.
    #[must_use]
    pub fn from_request(request: &v1::WatchRoutesRequest) -> Self {
        let sanitize = |name: &str| name.chars().filter(|c| !c.is_control()).take(MAX_NAME_CHARS).collect();
        let (version, id) = (sanitize(&request.client_version), sanitize(&request.client_id));
        Self { version, protocol: request.protocol_version, id }
    }
}

#[derive(Debug)]
struct Watcher {
    client: ClientInfo,
    topics: Vec<String>,
    queue: mpsc::Sender<v1::Routes>,
}

impl Watcher {
    fn filter_topics(&self, mut routes: v1::Routes) -> v1::Routes {
        if !self.topics.is_empty() {
            routes.topics.retain(|t| self.topics.contains(&t.name));
        }
        routes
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

    /// Adds a watcher and queues the whole table for it. `topics` holds full names; an empty list means all topics.
    pub fn add(&mut self, client: ClientInfo, topics: Vec<String>, table: &RouteTable) -> mpsc::Receiver<v1::Routes> {
        let (queue, routes) = mpsc::channel(WATCHER_QUEUE_CAPACITY);
        let watcher = Watcher { client, topics, queue };
        // This cannot fail, because the queue is empty.
        let _ = watcher.queue.try_send(watcher.filter_topics(table.full()));
        self.all.push(watcher);
        routes
    }

    /// The connected watchers, grouped by client version.
    #[must_use]
    pub fn clients(&self) -> Vec<v1::ClientsOfVersion> {
        let mut versions = BTreeMap::<(&str, u32), (u32, BTreeSet<&str>)>::new();
        for Watcher { client, .. } in self.all.iter().filter(|watcher| !watcher.queue.is_closed()) {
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

    /// Sends a change to all watchers, and disconnects those whose queue is full.
    pub fn broadcast(&mut self, routes: &v1::Routes) {
        self.all.retain(|watcher| watcher.queue.try_send(watcher.filter_topics(routes.clone())).is_ok());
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
            let runs = slot_runs(partitions);
            let mut next = 0;
            for (i, run) in runs.iter().enumerate() {
                assert_eq!((run.first, run.partition), (next, u32::try_from(i).expect("small")));
                assert!(run.count > 0);
                next += run.count;
            }
            assert_eq!(next, u32::from(SLOT_COUNT));
        }
    }

    #[test]
    fn a_delta_holds_only_what_changed() {
        let (old, mut new) = (route_table(1, 1), route_table(2, 1));
        assert_eq!(new.delta_since(&old), None);
        new.topics.get_mut(&TopicId(2)).expect("there").partitions[0].leader_node = 3;
        let delta = new.delta_since(&old).expect("a change");
        assert_eq!((delta.directory_version, delta.full, delta.topics.len()), (2, false, 1));
        let mut gone = new.clone();
        gone.topics.remove(&TopicId(1));
        assert_eq!(gone.delta_since(&new).expect("a change").removed_topics.len(), 1);
    }

    #[tokio::test]
    async fn a_watcher_gets_the_whole_table_first_and_is_dropped_if_slow() {
        let mut watchers = Watchers::default();
        let first = route_table(1, 1);
        let mut reader = watchers.add(ClientInfo::default(), vec!["default/a".to_owned()], &first);
        let _idle = watchers.add(ClientInfo::default(), Vec::new(), &first);
        let got = reader.recv().await.expect("the whole table");
        assert!(got.full && got.topics.len() == 1, "only the topics of interest");
        for version in 2..(WATCHER_QUEUE_CAPACITY as u64 + 2) {
            let delta =
                route_table(version, version).delta_since(&route_table(version - 1, version - 1)).expect("a change");
            watchers.broadcast(&delta);
            assert_eq!(reader.recv().await.expect("delta").directory_version, version);
        }
        assert_eq!(watchers.len(), 1, "the watcher that reads stays connected");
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
        let mut add = |client| watchers.add(client, Vec::new(), &RouteTable::default());
        let _stay =
            [add(client("0.9.0", "gw-1")), add(client("0.9.0", "gw-2")), add(client("1.0.0", &"x".repeat(1_000)))];
        drop(add(client("0.1.0", "left")));
        let seen: Vec<_> = watchers.clients().into_iter().map(|c| (c.version, c.count, c.client_ids)).collect();
        assert_eq!(seen[0], ("0.9.0".to_owned(), 2, vec!["gw-1".to_owned(), "gw-2".to_owned()]));
        assert_eq!((seen.len(), seen[1].2[0].len()), (2, MAX_NAME_CHARS));
    }
}
