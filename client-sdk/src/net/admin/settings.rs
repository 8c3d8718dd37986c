//! [`Admin`] calls that change cluster settings, and that read the configuration in use.

use quorate_proto::enums::NodeRole;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;
use quorate_proto::v1::replica_client::ReplicaClient;

use super::handle::Admin;
use super::nodes::NodeDescription;
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{fields, from_wire};

/// The value that one process uses for one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigValue {
    /// The key.
    pub key: String,
    /// `None` if the key has no value.
    pub value: Option<String>,
    /// `cluster` for a cluster setting. Otherwise `default`, or a text that names the file, variable or flag.
    pub source: String,
}

fields!(v1::ConfigValue => ConfigValue { key, value, source });

impl Admin {
    /// Sets a cluster setting, which overrides the configuration of every process. `quorate config get` lists the keys.
    /// Returns once the change is recorded. The processes apply it a moment later, or when they next start.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a key that cannot change at run time, or an invalid value.
    pub async fn set_config(&self, key: &str, value: &str) -> Result<(), Refusal> {
        self.change_config(key, Some(value.to_owned())).await
    }

    /// Removes a cluster setting, so that each process uses its own configuration again.
    ///
    /// # Errors
    /// As [`Self::set_config`].
    pub async fn unset_config(&self, key: &str) -> Result<(), Refusal> {
        self.change_config(key, None).await
    }

    async fn change_config(&self, key: &str, value: Option<String>) -> Result<(), Refusal> {
        let request = v1::SetConfigRequest { key: key.to_owned(), value, operation_id: new_operation_id() };
        self.observers().call(request, rpc!(AdminClient::set_config)).await.map(drop)
    }

    /// Asks one process of [`Self::list_nodes`] for every value that it uses, ordered by key. It is not retried.
    ///
    /// # Errors
    /// `UNREACHABLE` if the process does not answer within 3 s.
    pub async fn describe_config(&self, node: &NodeDescription) -> Result<Vec<ConfigValue>, Refusal> {
        let request = v1::DescribeConfigRequest {};
        let response = if node.role == NodeRole::Observer {
            self.observers().attempt(&node.address, request, rpc!(DirectoryClient::describe_config)).await
        } else {
            self.observers().attempt(&node.address, request, rpc!(ReplicaClient::describe_config)).await
        };
        Ok(from_wire(response?.values))
    }
}
