//! Builds a [`Layout`] from the directory and the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};

use quorate_consensus::directory;
use quorate_proto::control::ChangePhase;
use quorate_proto::ids::{NodeId, RaftGroupId, TopicId};

use super::{Layout, Node, Partition, Role};
use crate::arbiter::{reserved_keys, stored_bytes, DecisionInputs};

/// The nodes that may get replicas and leaders: healthy, with good links, and neither drained nor leaving.
#[must_use]
pub fn active_nodes(inputs: &DecisionInputs<'_>) -> BTreeSet<NodeId> {
    let DecisionInputs { directory, view, timing, now, .. } = *inputs;
    let candidates = view.placement_candidates(directory, timing, now);
    candidates.filter(|node| !view.is_draining(directory, *node) && !view.is_degraded(*node, now)).collect()
}

/// A node that is not active although no operator has drained it. A rebalance without it would have to be repeated.
#[must_use]
pub fn unavailable_node(inputs: &DecisionInputs<'_>) -> Option<NodeId> {
    let active = active_nodes(inputs);
    inputs.directory.nodes().iter().find(|(id, node)| !node.draining && !active.contains(id)).map(|(id, _)| *id)
}

impl Layout {
    /// The placement as it will be once the changes in progress have finished. `handoff_target` returns the target of a
    /// partition's running handoff, and `lacks_space` tells whether a partition was found not to fit on a node.
    #[must_use]
    pub fn capture(
        inputs: &DecisionInputs<'_>,
        leaving: &BTreeSet<NodeId>,
        handoff_target: impl Fn(RaftGroupId) -> Option<NodeId>,
        lacks_space: impl Fn(RaftGroupId, NodeId) -> bool,
    ) -> Self {
        let (directory, active) = (inputs.directory, active_nodes(inputs));
        let node = |(id, node): (&NodeId, &directory::Node)| Node {
            id: *id,
            name: node.registration.name.clone(),
            fault_domain: node.registration.fault_domain.clone(),
            role: match (leaving.contains(id), active.contains(id)) {
                (true, _) => Role::Leaving,
                (false, true) => Role::Active,
                (false, false) => Role::Passive,
            },
            free_keys: inputs.view.node(*id).map(|view| view.max_keys).filter(|max| *max > 0).unwrap_or(u64::MAX),
            free_bytes: inputs
                .view
                .node(*id)
                .filter(|view| view.free_bytes > 0)
                .map_or(u64::MAX, |view| view.free_bytes.saturating_sub(view.min_free_bytes)),
        };
        let mut nodes: Vec<Node> = directory.nodes().iter().map(node).collect();
        let ids: Vec<NodeId> = directory.nodes().keys().copied().collect();
        let index = |node: NodeId| ids.binary_search(&node).ok();
        let mut topics = BTreeMap::<TopicId, usize>::new();
        let mut partitions = Vec::with_capacity(directory.partitions().len());
        for partition in directory.partitions().values() {
            let (group, next_topic) = (partition.group, topics.len());
            let change = partition.change.filter(|change| change.phase != ChangePhase::Cancel);
            let members = partition.replicas.iter().filter_map(|(replica, node)| {
                index(change.filter(|change| change.remove == *replica).map_or(*node, |change| change.node))
            });
            let members: Vec<usize> = members.collect();
            let keys = reserved_keys(inputs, partition);
            members.iter().for_each(|node| nodes[*node].free_keys = nodes[*node].free_keys.saturating_sub(keys));
            let (handoff, leader) = (handoff_target(group), directory.leader_of(group).map(|(node, _)| node));
            partitions.push(Partition {
                group,
                topic: *topics.entry(partition.topic).or_insert(next_topic),
                leader: handoff.or(leader).and_then(index).filter(|leader| members.contains(leader)),
                nodes: members,
                pin: partition.pinned_node.and_then(index),
                keys,
                bytes: stored_bytes(inputs, partition),
                too_small: (0..ids.len()).filter(|node| lacks_space(group, ids[*node])).collect(),
                idle: partition.change.is_none() && handoff.is_none() && leader.is_some(),
            });
        }
        Self::new(nodes, partitions)
    }
}
