//! A snapshot of the cluster, used to check its health, select victims and check that they are a minority.

use std::time::Duration;

use quorate_client::admin::{NodeDescription, NodeRole, NodeStatus, PartitionDescription, ReplicaDescription};
use quorate_client::{filled, Client, NodeId};
use quorate_ops::dev_layout::NODES;
use quorate_ops::health;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::drill::plan::{Fault, FaultKind, Target};
use crate::Error;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes and partitions as the observers describe them.
#[derive(Clone, Debug)]
pub(super) struct Topology {
    /// Sorted by name, so that a seed selects the same victims every time.
    pub(super) nodes: Vec<NodeDescription>,
    pub(super) partitions: Vec<PartitionDescription>,
    /// The data node that coordinates the drill's Kafka group. While it is unknown, every data node counts as that.
    pub(super) kafka_coordinator: Option<u64>,
}

pub(super) fn is_observer(node: &NodeDescription) -> bool {
    node.role == NodeRole::Observer
}

impl Topology {
    pub(super) async fn fetch(client: &Client) -> Result<Self, Error> {
        let admin = client.admin().timeout(CALL_TIMEOUT);
        let mut nodes = admin.list_nodes().await?.nodes;
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let topics = admin.list_topics().await?.topics;
        Ok(Self {
            nodes,
            partitions: topics.into_iter().flat_map(|topic| topic.partitions).collect(),
            kafka_coordinator: None,
        })
    }

    /// What a healthy private cluster looks like. Lets a plan be checked before the cluster is started.
    pub(super) fn of_private_cluster() -> Self {
        let node = |role: NodeRole, prefix: &str, id| {
            filled!(NodeDescription {
                id: NodeId(id),
                name: format!("{prefix}-{id}"),
                role,
                state: if role == NodeRole::Observer && id == 1 { NodeStatus::Leader } else { NodeStatus::Unknown }
            })
        };
        let servers = (1..=NODES).map(|id| node(NodeRole::Server, "node", id));
        let nodes = servers.chain((1..=NODES).map(|id| node(NodeRole::Observer, "observer", id))).collect();
        let mut topology = Self { nodes, partitions: Vec::new(), kafka_coordinator: None };
        topology.add_partition_on_every_node();
        topology
    }

    /// Adds a stand-in for a partition that will have a replica on each data node.
    pub(super) fn add_partition_on_every_node(&mut self) {
        let replicas = self.data_nodes().map(|node| filled!(ReplicaDescription { node: node.id })).collect();
        self.partitions.push(filled!(PartitionDescription { replicas }));
    }

    pub(super) fn data_nodes(&self) -> impl Iterator<Item = &NodeDescription> {
        self.nodes.iter().filter(|node| !is_observer(node))
    }

    pub(super) fn data_node_name(&self, id: u64) -> String {
        self.data_nodes().find(|node| node.id.get() == id).map_or_else(|| "none".to_owned(), |node| node.name.clone())
    }

    pub(super) fn partitions_of<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a PartitionDescription> {
        self.partitions.iter().filter(move |partition| partition.topic == topic)
    }

    /// Everything that keeps the cluster from being fully healthy and fully redundant.
    pub(super) fn problems(&self) -> Vec<String> {
        health::problems(&self.nodes, &self.partitions)
    }

    /// Selects the nodes that `faults[number]` affects. Without a `canary` topic, every data node counts as a leader.
    pub(super) fn select(
        &self,
        number: usize,
        fault: &Fault,
        canary: Option<&str>,
        random: &mut StdRng,
    ) -> Result<Vec<NodeDescription>, Error> {
        if fault.kind == FaultKind::PowerCut {
            return Ok(self.nodes.clone());
        }
        let invalid = |problem: String| Error::invalid(&format!("faults[{number}].targets"), problem);
        let leads = |id| {
            canary.is_none_or(|topic| self.partitions_of(topic).any(|partition| partition.leader_node == Some(id)))
        };
        let mut victims: Vec<NodeDescription> = Vec::new();
        for target in fault.targets.iter().filter(|target| **target != Target::Consumer) {
            let matches = |node: &&NodeDescription| match target {
                Target::Leader => !is_observer(node) && leads(node.id),
                Target::RandomNode | Target::AllNodes => !is_observer(node),
                Target::KafkaCoordinator => {
                    !is_observer(node) && self.kafka_coordinator.is_none_or(|id| id == node.id.get())
                }
                Target::ObserverLeader => is_observer(node) && node.state == NodeStatus::Leader,
                Target::RandomObserver | Target::AllObservers => is_observer(node),
                Target::Named(name) => node.name == *name,
                Target::Consumer => false,
            };
            let candidates: Vec<_> = self.nodes.iter().filter(matches).filter(|node| !victims.contains(node)).collect();
            let Some(&one) = candidates.choose(random) else {
                let target = serde_json::to_string(target).unwrap_or_default();
                let selectors =
                    "leader, random-node, all-nodes, observer-leader, random-observer, all-observers, consumer, \
                     kafka-coordinator";
                return Err(invalid(format!("{target} selects no further node; use a node's name or {selectors}")));
            };
            if is_observer(one) && !fault.kind.applies_to_observers() {
                return Err(invalid(format!("this kind of fault cannot be applied to an observer ({})", one.name)));
            }
            match target {
                Target::AllNodes | Target::AllObservers => victims.extend(candidates.into_iter().cloned()),
                _ => victims.push(one.clone()),
            }
        }
        Ok(victims)
    }

    /// Names the first group that would lose its majority if these nodes failed together.
    pub(super) fn majority_lost(&self, victims: &[NodeDescription]) -> Option<&'static str> {
        let observers = self.nodes.iter().filter(|node| is_observer(node)).count();
        if victims.iter().filter(|node| is_observer(node)).count() * 2 >= observers {
            return Some("the observers");
        }
        let is_victim = |replica: &&ReplicaDescription| victims.iter().any(|v| !is_observer(v) && v.id == replica.node);
        let loses = |partition: &PartitionDescription| {
            partition.replicas.iter().filter(is_victim).count() * 2 >= partition.replicas.len()
        };
        self.partitions.iter().any(loses).then_some("a partition's replicas")
    }
}

/// Joins the first few items of a list, and counts the rest.
pub(super) fn summarise(items: &[String]) -> String {
    const SHOWN: usize = 4;
    match items.len().checked_sub(SHOWN) {
        Some(more @ 1..) => format!("{}; and {more} more", items[..SHOWN].join("; ")),
        _ => items.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    fn select(topology: &Topology, targets: &[Target], seed: u64) -> Vec<NodeDescription> {
        let fault = Fault::new(FaultKind::Kill, targets.to_vec(), Duration::ZERO);
        topology.select(0, &fault, None, &mut StdRng::seed_from_u64(seed)).unwrap()
    }

    #[test]
    fn a_seed_always_selects_the_same_victim_and_every_node_has_a_chance() {
        let victim = |seed| select(&Topology::of_private_cluster(), &[Target::RandomNode], seed)[0].name.clone();
        assert!((0..30).all(|seed| victim(seed) == victim(seed)));
        assert_eq!((0..30).map(victim).collect::<BTreeSet<_>>().len(), 3);
    }

    #[test]
    fn two_victims_are_a_majority_only_if_they_share_a_group() {
        let mut topology = Topology::of_private_cluster();
        topology.nodes.push(filled!(NodeDescription {
            id: NodeId(4),
            name: "node-4".into(),
            ..topology.nodes[0].clone()
        }));
        let lost = |names: [&str; 2]| {
            topology.majority_lost(&select(&topology, &names.map(|name| Target::Named(name.into())), 0))
        };
        assert_eq!(lost(["node-1", "node-2"]), Some("a partition's replicas"));
        assert_eq!(lost(["observer-1", "observer-3"]), Some("the observers"));
        assert_eq!(lost(["node-1", "observer-2"]), None);
        assert_eq!(lost(["node-1", "node-4"]), None);
    }
}
