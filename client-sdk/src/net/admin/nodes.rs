//! [`Admin`] calls that list and drain nodes, and that finalize an upgrade.

use quorate_proto::enums::{DiskState, NodeHealth, NodeRole, NodeStatus};
use quorate_proto::ids::NodeId;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::handle::Admin;
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{fields, from_wire};

/// The processes of the cluster, and its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeList {
    /// The data nodes, followed by the observers.
    pub nodes: Vec<NodeDescription>,
    /// The clients that watch the routes at the observer that answered. Kafka clients do not.
    pub clients: Vec<ClientsOfVersion>,
    /// The observer leader answered. Another observer may lag.
    pub authoritative: bool,
    /// Cluster time of the answer.
    pub as_of: LogTime,
    #[doc(hidden)]
    pub directory_version: u64,
}

fields!(v1::ListNodesResponse => NodeList { nodes, clients, authoritative, as_of: as_of_us, directory_version });

/// A data node or an observer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeDescription {
    /// Its ID.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it is a data node or an observer.
    pub role: NodeRole,
    /// The `host:port` of its gRPC services.
    pub address: String,
    /// The fault domain of a data node. Empty for an observer.
    pub fault_domain: String,
    /// Whether the observers hear from it.
    pub health: NodeHealth,
    /// The part that it plays at present.
    pub state: NodeStatus,
    /// The condition of its disk.
    pub disk: DiskState,
    /// The number of partitions that it leads.
    pub leaders: u32,
    /// The number of replicas that it hosts.
    pub replicas: u32,
    /// The version of Quorate that it runs. Empty if that is unknown.
    pub version: String,
    /// Its process ID; 0 if that is unknown.
    pub pid: u32,
    /// Increases with every start of its process.
    pub incarnation: u64,
}

fields!(v1::NodeDescription => NodeDescription {
    id, name, role, address, fault_domain, health, state, disk, leaders, replicas, version, pid, incarnation,
});

/// The connected clients that have one version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientsOfVersion {
    /// The version that they state. It may be empty.
    pub version: String,
    /// The highest protocol version that they support.
    pub protocol_version: u32,
    /// How many there are.
    pub count: u32,
    /// A sample of their client IDs.
    pub client_ids: Vec<String>,
}

fields!(v1::ClientsOfVersion => ClientsOfVersion { version, protocol_version, count, client_ids });

impl Admin {
    /// Lists all data nodes and observers.
    pub async fn list_nodes(&self) -> Result<NodeList, Refusal> {
        self.observers().query(v1::ListNodesRequest {}, rpc!(DirectoryClient::list_nodes)).await.map(from_wire)
    }

    /// Starts draining the data node with this name or ID: it hands off its leaderships and receives no new ones.
    /// Returns once the request is recorded. Poll [`Self::list_nodes`] until [`NodeDescription::leaders`] is 0.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there is no such node.
    pub async fn drain_node(&self, node: &str) -> Result<NodeDescription, Refusal> {
        self.set_draining(node, true).await
    }

    /// Lets a drained node lead partitions again.
    ///
    /// # Errors
    /// As [`Self::drain_node`].
    pub async fn undrain_node(&self, node: &str) -> Result<NodeDescription, Refusal> {
        self.set_draining(node, false).await
    }

    async fn set_draining(&self, node: &str, drain: bool) -> Result<NodeDescription, Refusal> {
        let request = v1::DrainNodeRequest { node: node.to_owned(), drain, operation_id: new_operation_id() };
        let response = self.observers().call(request, rpc!(AdminClient::drain_node)).await?;
        Ok(from_wire(response.node.unwrap_or_default()))
    }

    /// Finalizes an upgrade: enables the highest feature level that all nodes and observers support, and returns it.
    /// The cluster cannot be downgraded afterwards.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE`, listing the nodes that still run an older version.
    pub async fn finalize(&self) -> Result<u32, Refusal> {
        Ok(self.observers().call(v1::FinalizeRequest {}, rpc!(AdminClient::finalize)).await?.feature_level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_from_a_newer_server_is_unknown_and_never_healthy() {
        let newer = v1::NodeDescription { role: 99, health: 99, state: 99, disk: 99, ..Default::default() };
        let node: NodeDescription = from_wire(newer);
        assert_eq!(
            (node.role, node.health, node.state, node.disk),
            (NodeRole::Unknown, NodeHealth::Unknown, NodeStatus::Unknown, DiskState::Unknown)
        );
        let up = NodeDescription { health: NodeHealth::Up, ..node };
        assert_eq!((up.state_text(), up.disk_problem()), ("unknown", Some("disk unknown")));
    }
}
