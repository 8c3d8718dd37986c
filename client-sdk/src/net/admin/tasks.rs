//! [`Admin`] calls that move replicas, and that follow the tasks which do so.

use quorate_proto::enums::{TaskKind, TaskState};
use quorate_proto::ids::{PartitionNo, TaskId};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::handle::Admin;
use crate::net::context::full_name;
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{fields, from_wire};

/// The replacement of a replica, a rebalance, or a removal of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskDescription {
    /// Its ID.
    pub id: TaskId,
    /// What it does.
    pub kind: TaskKind,
    /// The partition as `topic/partition`, "the cluster", or the names of the nodes to remove.
    pub subject: String,
    /// How far it is.
    pub state: TaskState,
    /// Why it was started.
    pub reason: String,
    /// For a replacement, the name of the old replica's node. Otherwise empty.
    pub from_node: String,
    /// For a replacement, the name of the new replica's node. Otherwise empty.
    pub to_node: String,
    /// While a replacement runs, the Raft index that the new replica has reached.
    pub replica_index: u64,
    /// The leader's Raft index, which the new replica has to reach.
    pub leader_index: u64,
    /// What the new replica has received of a snapshot in transfer.
    pub snapshot_bytes: u64,
    /// The rebalance or removal that a replacement belongs to.
    pub parent: Option<TaskId>,
    /// The number of replicas that a rebalance or a removal has moved.
    pub moves_done: u32,
    /// The number that its preview expected.
    pub moves_planned: u32,
    /// What the next step waits for. Only the observer leader knows it.
    pub waits_for: Option<String>,
    /// Why it was cancelled.
    pub cancel_reason: Option<String>,
    /// When it started.
    pub started_at: LogTime,
    /// When it ended. `None` while it runs.
    pub ended_at: Option<LogTime>,
    #[doc(hidden)]
    pub add_replica: u64,
    #[doc(hidden)]
    pub remove_replica: u64,
}

fields!(v1::TaskDescription => TaskDescription {
    id, kind, subject, state, reason, from_node, to_node, replica_index, leader_index, snapshot_bytes, parent,
    moves_done, moves_planned, waits_for, cancel_reason, started_at: started_at_us, ended_at: ended_at_us, add_replica,
    remove_replica,
});

/// The most recent tasks. The finished moves of a rebalance or a removal are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskList {
    /// Newest last.
    pub tasks: Vec<TaskDescription>,
    /// The observer leader answered. Another observer may lag.
    pub authoritative: bool,
}

fields!(v1::ListTasksResponse => TaskList { tasks, authoritative });

/// The expected effect of a rebalance or of a removal of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScalingReport {
    /// The share of each data node. Empty if the client had to repeat the request that started the task.
    pub nodes: Vec<NodeShare>,
    /// The number of replicas to copy.
    pub moves: u32,
    /// The task that was started. `None` for a preview.
    pub task: Option<TaskDescription>,
}

fields!(v1::ScalingResponse => ScalingReport { nodes, moves, task });

/// A data node's replicas and leaderships, now and as expected after a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeShare {
    /// The node's name.
    pub name: String,
    /// Its fault domain.
    pub fault_domain: String,
    /// The replicas that it hosts now.
    pub replicas: u32,
    /// The replicas that it will host.
    pub replicas_after: u32,
    /// The partitions that it leads now.
    pub leaders: u32,
    /// The partitions that it will lead.
    pub leaders_after: u32,
}

fields!(v1::NodeShare => NodeShare { name, fault_domain, replicas, replicas_after, leaders, leaders_after });

impl Admin {
    /// Starts replacing the replica on `from_node` with a new one on `to_node`, which may be the same node. Both are
    /// names or IDs. Returns once the task is recorded.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if another replica is unhealthy or the target node is unsuitable; `UNKNOWN_TOPIC`.
    pub async fn replace_replica(
        &self,
        topic: &str,
        partition: PartitionNo,
        from_node: &str,
        to_node: &str,
    ) -> Result<TaskDescription, Refusal> {
        let request = v1::ReplaceReplicaRequest {
            topic: full_name(topic)?,
            partition: partition.get(),
            from_node: from_node.to_owned(),
            to_node: to_node.to_owned(),
            operation_id: new_operation_id(),
        };
        self.observers().call(request, rpc!(AdminClient::replace_replica)).await.map(from_wire)
    }

    /// Starts a task that evens out replicas and leaders over the data nodes.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` while a node is unavailable and not drained, or while another rebalance or removal runs.
    pub async fn rebalance(&self) -> Result<ScalingReport, Refusal> {
        let request = v1::RebalanceRequest { execute: true, operation_id: new_operation_id() };
        self.observers().call(request, rpc!(AdminClient::rebalance)).await.map(from_wire)
    }

    /// Returns what [`Self::rebalance`] would do, or why it would fail. It changes nothing.
    pub async fn preview_rebalance(&self) -> Result<ScalingReport, Refusal> {
        self.observers().call(v1::RebalanceRequest::default(), rpc!(AdminClient::rebalance)).await.map(from_wire)
    }

    /// Starts a task that moves all replicas off the data nodes with these names or IDs, and then forgets the nodes.
    /// Their processes then exit.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if the other nodes cannot hold the replicas, a leader is pinned to one of the nodes, or another
    /// rebalance or removal runs; `INVALID_ARGUMENT` for an unknown node.
    pub async fn remove_nodes(&self, nodes: &[impl AsRef<str>]) -> Result<ScalingReport, Refusal> {
        let request = v1::RemoveNodesRequest { execute: true, ..removal(nodes) };
        self.observers().call(request, rpc!(AdminClient::remove_nodes)).await.map(from_wire)
    }

    /// Returns what [`Self::remove_nodes`] would do, or why it would fail. It changes nothing.
    pub async fn preview_node_removal(&self, nodes: &[impl AsRef<str>]) -> Result<ScalingReport, Refusal> {
        self.observers().call(removal(nodes), rpc!(AdminClient::remove_nodes)).await.map(from_wire)
    }

    /// Lists the `limit` most recent tasks, or 100 if `limit` is 0.
    pub async fn list_tasks(&self, limit: u32) -> Result<TaskList, Refusal> {
        self.observers().query(v1::ListTasksRequest { limit }, rpc!(DirectoryClient::list_tasks)).await.map(from_wire)
    }

    /// Describes one task.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the task does not exist.
    pub async fn describe_task(&self, task: TaskId) -> Result<TaskDescription, Refusal> {
        let request = v1::DescribeTaskRequest { task: task.get() };
        self.observers().call(request, rpc!(DirectoryClient::describe_task)).await.map(from_wire)
    }

    /// Cancels a rebalance, a removal of nodes, or a replacement whose new replica is still a learner.
    ///
    /// # Errors
    /// As [`Self::describe_task`]; `REFUSED_UNSAFE` if the replica is being promoted or the task has finished.
    pub async fn cancel_task(&self, task: TaskId) -> Result<TaskDescription, Refusal> {
        let request = v1::CancelTaskRequest { task: task.get(), operation_id: new_operation_id() };
        self.observers().call(request, rpc!(AdminClient::cancel_task)).await.map(from_wire)
    }
}

fn removal(nodes: &[impl AsRef<str>]) -> v1::RemoveNodesRequest {
    let nodes = nodes.iter().map(|node| node.as_ref().to_owned()).collect();
    v1::RemoveNodesRequest { nodes, execute: false, operation_id: new_operation_id() }
}
