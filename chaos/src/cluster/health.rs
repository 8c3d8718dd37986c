//! The definition of a healthy cluster, which drills and `quorate cluster health` share.

use quorate_proto::v1::{NodeDescription, PartitionDescription};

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
        let state = Some(node.state.as_str()).filter(|state| !["", "leader", "follower"].contains(state));
        let health = Some(node.health.as_str()).filter(|health| *health != "up");
        let disk = Some(node.disk.as_str()).filter(|disk| !disk.is_empty());
        problems.extend(health.or(state).or(disk).map(|problem| format!("{}: {problem}", node.name)));
    }
    if !nodes.iter().any(|node| node.role == "observer" && node.state == "leader") {
        problems.push("the observers have no leader".to_owned());
    }
    for partition in partitions {
        let problem = partition_problem(partition);
        problems.extend(problem.map(|problem| format!("{}/{}: {problem}", partition.topic, partition.partition)));
    }
    problems
}

fn partition_problem(partition: &PartitionDescription) -> Option<String> {
    let leaders = partition.replicas.iter().filter(|replica| replica.state == "leader").count();
    if !partition.authoritative || partition.leader_node == 0 || leaders != 1 {
        return Some("no leader".to_owned());
    }
    if partition.replicas.len() != REPLICAS {
        return Some(format!("{} replicas", partition.replicas.len()));
    }
    if !partition.shed_priorities.is_empty() {
        return Some(format!("the leader refuses {}", partition.shed_priorities));
    }
    partition.replicas.iter().find_map(|replica| match replica.state.as_str() {
        "leader" | "follower" if replica.lag <= MAX_LAG => None,
        "leader" | "follower" => {
            Some(format!("the replica on {} is {} entries behind", replica.node_name, replica.lag))
        }
        state => Some(format!("the replica on {} is {state}", replica.node_name)),
    })
}
