//! Calls that rebalance the cluster and remove nodes.

use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;

use super::cluster::{new_operation_id, Admin};

impl Admin {
    /// Previews how replicas and leaders would be evened out over the data nodes. With `execute`, also starts the task
    /// that does so; follow it with [`Self::describe_task`].
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` while a node is unavailable and not drained, or while another rebalance or removal runs.
    pub async fn rebalance(&self, execute: bool) -> Result<v1::ScalingResponse, Refusal> {
        let request = v1::RebalanceRequest { execute, operation_id: new_operation_id() };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).rebalance(request).await }
        })
        .await
    }

    /// Previews the removal of data nodes, given by name or ID. With `execute`, also starts the task that moves their
    /// replicas away and then forgets them. Their processes then exit.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if the other nodes cannot hold the replicas, a leader is pinned to one of the nodes, or another
    /// rebalance or removal runs; `INVALID_ARGUMENT` for an unknown node.
    pub async fn remove_nodes(&self, nodes: &[String], execute: bool) -> Result<v1::ScalingResponse, Refusal> {
        let request = v1::RemoveNodesRequest { nodes: nodes.to_vec(), execute, operation_id: new_operation_id() };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).remove_nodes(request).await }
        })
        .await
    }
}
