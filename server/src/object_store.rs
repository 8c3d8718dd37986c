//! The node's connection to the object store, and its alarms.

use quorate_bucket::{Bucket, BucketError, PartitionFolder};
use quorate_consensus::runbook::Runbook;
use quorate_proto::control::Assignment;
use tokio::runtime::Handle;

use crate::config::ServerConfig;

/// This cluster's folder in the object store, and the runtime for its requests. If the configuration is missing or
/// invalid, every use fails with that error.
#[derive(Clone)]
pub struct ObjectStore(Result<(Bucket, Handle), BucketError>);

impl ObjectStore {
    /// Opens the store, and checks it in the background. A failure is logged, and does not stop the node.
    #[must_use]
    pub fn open(config: &ServerConfig, runtime: Option<&Handle>) -> Self {
        let Some((opened, runtime)) = config.object_store().zip(runtime) else {
            return Self(Err(BucketError::Invalid(format!("object_store_url is not set on {}", config.name))));
        };
        metrics::counter!("quorate_object_store_damaged_total").increment(0);
        let store = Self(opened.clone().map(|bucket| (bucket, runtime.clone())));
        runtime.spawn(async move {
            let check = async |bucket: Bucket| bucket.check().await.map(|()| bucket.url_of(""));
            match async { check(opened?).await }.await {
                Ok(url) => tracing::info!(url, "the object store is ready"),
                Err(error) => raise_outage_alarm(&error.to_string()),
            }
        });
        store
    }

    pub(crate) fn cluster(&self) -> Result<&(Bucket, Handle), BucketError> {
        self.0.as_ref().map_err(Clone::clone)
    }

    /// A partition's folder, and the runtime on which to use it.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn partition(&self, assignment: &Assignment) -> Result<(PartitionFolder, &Handle), BucketError> {
        let (bucket, runtime) = self.cluster()?;
        Ok((PartitionFolder::new(bucket, assignment.topic_id, assignment.partition), runtime))
    }
}

pub(crate) fn raise_outage_alarm(error: &str) {
    tracing::error!(runbook = %Runbook::ObjectStoreUnavailable, error, "ALARM: the object store cannot be used; records stay on the local disks");
}

/// Logs and counts that a committed object is missing or corrupt.
pub fn raise_damage_alarm(partition: &str, error: &BucketError) {
    metrics::counter!("quorate_object_store_damaged_total").increment(1);
    tracing::error!(runbook = %Runbook::ObjectDamaged, partition, "ALARM: {error}");
}
