//! The routing table that the observers push to clients: topics, partition leaders and node addresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::ids::{ClusterId, DirectoryVersion, NodeId, PartitionNo, RaftGroupId, Term, TopicId};
use quorate_proto::slot::{Partitioner, SLOT_COUNT};
use quorate_proto::v1;

/// Route to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionRoute {
    /// Raft group of the partition, which identifies its incarnation.
    pub group: RaftGroupId,
    /// The leader; `None` if the observers know of none.
    pub leader: Option<NodeId>,
    /// Leader epoch (Raft term). A route with a higher epoch replaces this one.
    pub epoch: Term,
    /// The previous leader left in a planned handoff, so it still responds to requests that it received.
    pub handed_over: bool,
}

/// Routes of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicRoutes {
    /// Topic ID. A topic re-created with the same name has a different ID.
    pub id: TopicId,
    /// Identifies the topic's records. It equals `id`, except that a recovered topic has the origin ID of its source.
    pub origin_id: TopicId,
    /// Full name, as `namespace/name`.
    pub name: Arc<str>,
    partitioner: Partitioner,
    /// Partition of each slot.
    slots: Vec<PartitionNo>,
    /// Partitions by number.
    pub partitions: BTreeMap<PartitionNo, PartitionRoute>,
}

impl TopicRoutes {
    /// Creates routes with the slots assigned to `partitions` round-robin.
    #[must_use]
    pub fn round_robin(id: TopicId, name: &str, partitions: BTreeMap<PartitionNo, PartitionRoute>) -> Self {
        let numbers: Vec<PartitionNo> = partitions.keys().copied().collect();
        let slots = numbers.iter().copied().cycle().take(SLOT_COUNT as usize).collect();
        Self { id, origin_id: id, name: name.into(), partitioner: Partitioner::Xxh3, slots, partitions }
    }

    /// Decodes a topic route. The error describes what is invalid or unsupported.
    fn from_wire(route: &v1::TopicRoute) -> Result<Self, String> {
        let name = &route.name;
        let id = TopicId::from_slice(&route.topic_id).ok_or_else(|| format!("topic {name}: its id is not 16 bytes"))?;
        let origin_id =
            TopicId::from_slice(&route.origin_id).ok_or_else(|| format!("topic {name}: its origin is not 16 bytes"))?;
        let partitioner = Partitioner::from_hash_name(&route.hash)
            .filter(|known| route.slot_count == known.slot_count(route.partitions.len() as u32))
            .ok_or_else(|| format!("topic {name}: unknown key hash {} over {} slots", route.hash, route.slot_count))?;
        let partitions: BTreeMap<PartitionNo, PartitionRoute> =
            route.partitions.iter().map(|p| (PartitionNo(p.partition), PartitionRoute::from(p))).collect();
        let mut slots = vec![None; route.slot_count as usize];
        for run in &route.slots {
            let (first, count) = (run.first as usize, run.count as usize);
            let range = slots.get_mut(first..first.saturating_add(count));
            range
                .ok_or_else(|| format!("topic {name}: slot run beyond the last slot"))?
                .fill(Some(PartitionNo(run.partition)));
        }
        let slots: Option<Vec<PartitionNo>> = slots.into_iter().collect();
        let slots = slots.ok_or_else(|| format!("topic {name}: a slot has no partition"))?;
        if let Some(lost) = slots.iter().find(|p| !partitions.contains_key(p)) {
            return Err(format!("topic {name}: slots belong to {lost}, which has no route"));
        }
        Ok(Self { id, origin_id, name: name.as_str().into(), partitioner, slots, partitions })
    }

    /// Returns the partition for a record, by its record key or else its idempotency key. `None` if it has neither.
    #[must_use]
    pub fn partition_of(&self, key: Option<&[u8]>, idempotency_key: Option<&[u8]>) -> Option<PartitionNo> {
        let slot = self.partitioner.slot_of(key, idempotency_key, self.slots.len() as u32)?;
        self.slots.get(slot as usize).copied()
    }
}

impl From<&v1::PartitionRoute> for PartitionRoute {
    fn from(route: &v1::PartitionRoute) -> Self {
        Self {
            group: RaftGroupId(route.raft_group_id),
            leader: NodeId(route.leader_node).non_zero(),
            epoch: Term(route.epoch),
            handed_over: route.handed_over,
        }
    }
}

/// A data node in the routing table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// Node name.
    pub name: String,
    /// Client address, as `host:port`.
    pub address: String,
    /// Node state according to the observers.
    pub state: v1::NodeState,
}

/// The routing table, merged from the streams of all observers.
///
/// Each stream starts with a full snapshot and continues with deltas relative to its own previous message. Ignoring
/// messages older than the table therefore yields the newest state that any observer has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTable {
    /// Cluster ID; [`ClusterId::NONE`] until the first snapshot.
    pub cluster: ClusterId,
    /// Directory version that the table reflects.
    pub version: DirectoryVersion,
    /// Data nodes.
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// Topics.
    pub topics: BTreeMap<TopicId, Arc<TopicRoutes>>,
    /// Address of the observer leader; empty if unknown.
    pub observer_leader: String,
}

impl RouteTable {
    /// Returns the topic with this full name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicRoutes>> {
        self.topics.values().find(|topic| &*topic.name == name)
    }

    /// Applies a snapshot or delta. Returns `Ok(false)` if it is older than the table and was ignored.
    ///
    /// # Errors
    /// The message is invalid, unsupported or from another cluster. The table is unchanged.
    pub fn apply(&mut self, message: &v1::Routes) -> Result<bool, String> {
        let cluster = ClusterId::from_hex(&message.cluster_id)
            .ok_or_else(|| format!("not a cluster id: `{}`", message.cluster_id))?;
        if self.cluster != ClusterId::NONE && self.cluster != cluster {
            return Err(format!("it belongs to cluster {cluster}, not {}", self.cluster));
        }
        if DirectoryVersion(message.directory_version) < self.version {
            return Ok(false);
        }
        let topics = message.topics.iter().map(TopicRoutes::from_wire).collect::<Result<Vec<_>, _>>()?;
        if message.full {
            let named: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
            self.topics.retain(|id, _| named.contains(id));
            self.nodes.clear();
        }
        for id in message.removed_topics.iter().filter_map(|id| TopicId::from_slice(id)) {
            self.topics.remove(&id);
        }
        for topic in topics {
            self.merge(topic);
        }
        for node in &message.nodes {
            let info = NodeInfo { name: node.name.clone(), address: node.address.clone(), state: node.state() };
            self.nodes.insert(NodeId(node.id), info);
        }
        if !message.observer_leader_address.is_empty() {
            self.observer_leader.clone_from(&message.observer_leader_address);
        }
        self.cluster = cluster;
        self.version = DirectoryVersion(message.directory_version);
        Ok(true)
    }

    /// Keeps the route with the higher epoch for each partition. Two observers at the same directory version may learn
    /// of a leader at different times.
    fn merge(&mut self, mut topic: TopicRoutes) {
        if let Some(known) = self.topics.get(&topic.id) {
            for (no, route) in &mut topic.partitions {
                let newer = known.partitions.get(no).filter(|k| k.group == route.group && k.epoch > route.epoch);
                if let Some(newer) = newer {
                    *route = *newer;
                }
            }
        }
        self.topics.insert(topic.id, Arc::new(topic));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(leader: u64, epoch: u64) -> v1::TopicRoute {
        v1::TopicRoute {
            topic_id: TopicId(9).to_bytes().to_vec().into(),
            origin_id: TopicId(8).to_bytes().to_vec().into(),
            name: "default/orders".into(),
            hash: Partitioner::Xxh3.hash_name().into(),
            slot_count: SLOT_COUNT,
            slots: vec![v1::SlotRange { first: 0, count: SLOT_COUNT, partition: 0 }],
            partitions: vec![v1::PartitionRoute {
                replica_nodes: Vec::new(),
                partition: 0,
                raft_group_id: 2,
                leader_node: leader,
                epoch,
                handed_over: false,
            }],
        }
    }

    fn message(version: u64, full: bool, topics: Vec<v1::TopicRoute>) -> v1::Routes {
        v1::Routes {
            directory_version: version,
            full,
            cluster_id: ClusterId(5).to_string(),
            topics,
            ..Default::default()
        }
    }

    fn leader(table: &RouteTable) -> Option<NodeId> {
        table.topic("default/orders").expect("known").partitions[&PartitionNo(0)].leader
    }

    #[test]
    fn an_older_snapshot_is_ignored_and_a_newer_delta_is_applied() {
        let mut table = RouteTable::default();
        assert_eq!(table.apply(&message(7, true, vec![topic(1, 3)])), Ok(true));
        assert_eq!(table.apply(&message(6, true, vec![topic(2, 2)])), Ok(false));
        assert_eq!(leader(&table), Some(NodeId(1)));
        assert_eq!(table.apply(&message(8, false, vec![topic(3, 4)])), Ok(true));
        assert_eq!(leader(&table), Some(NodeId(3)));
    }

    #[test]
    fn a_route_with_a_lower_epoch_never_replaces_a_higher_one() {
        let mut table = RouteTable::default();
        table.apply(&message(7, true, vec![topic(1, 4)])).expect("valid");
        table.apply(&message(7, true, vec![topic(2, 3)])).expect("valid");
        assert_eq!(leader(&table), Some(NodeId(1)));
    }

    #[test]
    fn a_full_snapshot_removes_deleted_topics() {
        let mut table = RouteTable::default();
        table.apply(&message(7, true, vec![topic(1, 4)])).expect("valid");
        table.apply(&message(8, true, vec![])).expect("valid");
        assert!(table.topic("default/orders").is_none());
    }

    #[test]
    fn routes_of_another_cluster_are_refused() {
        let mut table = RouteTable::default();
        table.apply(&message(7, true, vec![topic(1, 4)])).expect("valid");
        let mut other = message(9, true, vec![]);
        other.cluster_id = ClusterId(6).to_string();
        assert!(table.apply(&other).is_err());
        assert_eq!(leader(&table), Some(NodeId(1)));
    }

    #[test]
    fn a_snapshot_with_an_unknown_hash_or_an_unassigned_slot_is_refused() {
        let mut table = RouteTable::default();
        let mut hashed = topic(1, 1);
        hashed.hash = "md5".into();
        assert!(table.apply(&message(1, true, vec![hashed])).unwrap_err().contains("md5"));
        let mut holes = topic(1, 1);
        holes.slots[0].count -= 1;
        assert!(table.apply(&message(1, true, vec![holes])).unwrap_err().contains("no partition"));
    }
}
