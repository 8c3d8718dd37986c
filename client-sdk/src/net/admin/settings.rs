//! Calls that change cluster settings, and that read the configuration in use.

use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::replica_client::ReplicaClient;

use super::cluster::{directory, new_operation_id, Admin};

impl Admin {
    /// Sets a cluster setting, or removes it for `None`. [`quorate_proto::settings`] lists the keys. Returns once the
    /// change is recorded. The processes apply it a moment later, or when they next start.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a key that cannot change at run time, or an invalid value.
    pub async fn set_config(&self, key: &str, value: Option<&str>) -> Result<(), Refusal> {
        let (key, value) = (key.to_owned(), value.map(str::to_owned));
        let request = v1::SetConfigRequest { key, value, operation_id: new_operation_id() };
        let send = |channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).set_config(request).await }
        };
        self.call(send).await.map(drop)
    }

    /// Asks one process of [`Self::list_nodes`] for every value that it uses, and for its source. It is not retried.
    ///
    /// # Errors
    /// `UNREACHABLE` if the process does not answer within 3 s; `FORBIDDEN` without `describe` on the cluster.
    pub async fn describe_config(&self, node: &v1::NodeDescription) -> Result<Vec<v1::ConfigValue>, Refusal> {
        let (is_observer, request) = (node.role == "observer", v1::DescribeConfigRequest {});
        let send = |channel| async move {
            match is_observer {
                true => directory(channel).describe_config(request).await,
                false => ReplicaClient::new(channel).describe_config(request).await,
            }
        };
        Ok(self.attempt(&node.address, &send).await?.values)
    }
}
