//! The definition of a healthy cluster, which drills and `quorate cluster health` share.

use quorate_client::admin::{
    LoadShedding, NodeDescription, NodeHealth, NodeRole, NodeStatus, PartitionDescription, ReplicaState,
};

const REPLICAS: usize = 3;
/// A follower further behind than this many entries is unhealthy. Reports are up to a heartbeat old, so the followers
/// of a busy partition always appear slightly behind.
const MAX_LAG: u64 = 5_000;

/// Everything that keeps the cluster from being fully healthy and fully redundant. Each entry about a process or a
/// partition starts with its name and a colon.
#[must_use]
pub fn problems(nodes: &[NodeDescription], partitions: &[PartitionDescription]) -> Vec<String> {
    let mut problems = Vec::new();
    for node in nodes {
        let is_normal = matches!(node.state, NodeStatus::Active | NodeStatus::Leader | NodeStatus::Follower);
        let state = (!is_normal).then(|| node.state_text());
        let health = (node.health != NodeHealth::Up).then(|| node.health.as_str());
        problems.extend(health.or(state).or(node.disk_problem()).map(|problem| format!("{}: {problem}", node.name)));
    }
    if !nodes.iter().any(|node| node.role == NodeRole::Observer && node.state == NodeStatus::Leader) {
        problems.push("the observers have no leader".to_owned());
    }
    for partition in partitions {
        let problem = partition_problem(partition);
        problems.extend(problem.map(|problem| format!("{}/{}: {problem}", partition.topic, partition.partition.get())));
    }
    problems
}

fn partition_problem(partition: &PartitionDescription) -> Option<String> {
    let leaders = partition.replicas.iter().filter(|replica| replica.state == ReplicaState::Leader).count();
    if !partition.authoritative || partition.leader_node.is_none() || leaders != 1 {
        return Some("no leader".to_owned());
    }
    if partition.replicas.len() != REPLICAS {
        return Some(format!("{} replicas", partition.replicas.len()));
    }
    if partition.shed_priorities != LoadShedding::None {
        let refused = partition.shed_priorities.refused().unwrap_or("priorities that this version does not know");
        return Some(format!("the leader refuses {refused}"));
    }
    partition.replicas.iter().find_map(|replica| match replica.state {
        ReplicaState::Leader | ReplicaState::Follower if replica.lag <= MAX_LAG => None,
        ReplicaState::Leader | ReplicaState::Follower => {
            Some(format!("the replica on {} is {} entries behind", replica.node_name, replica.lag))
        }
        state => Some(format!("the replica on {} is {state}", replica.node_name)),
    })
}
