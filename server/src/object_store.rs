//! The node's connection to the object store, and its alarms.
//!
//! The node uses its store only while that store's ID is the cluster's (protocol T7). So a wrong URL, an unshared
//! folder or a copy of the bucket acts like an outage.

use std::sync::Arc;
use std::time::Duration;

use quorate_bucket::{Bucket, BucketError, PartitionFolder};
use quorate_consensus::runbook::Runbook;
use quorate_proto::control::{Assignment, ObjectStoreId};
use quorate_proto::settings::{ClusterSettings, OBJECT_STORE_ID};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::ServerConfig;

/// The store's ID is read again after this time, if the last attempt failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A store that is not the cluster's is examined at this interval, because its volume may be mounted later.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A job waits this long for the two IDs, which arrive shortly after a start and after the first tiered topic.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The IDs of this node's store and of the cluster's, as far as they are known.
#[derive(Default)]
struct Ids {
    own: Option<Result<u64, BucketError>>,
    cluster: Option<u64>,
}

impl Ids {
    fn check(&self) -> Result<(), BucketError> {
        let what = match (&self.own, self.cluster) {
            (Some(Ok(own)), Some(cluster)) if *own == cluster => return Ok(()),
            (Some(Err(error)), _) => return Err(error.clone()),
            (None, _) => "the leader has not reached its object store yet",
            (_, None) => "no majority of the data nodes has reached the same object store yet",
            _ => "the leader has another object store than the cluster; check its object_store_url",
        };
        Err(BucketError::Unavailable(what.to_owned()))
    }
}

/// This cluster's folder in the object store, and the runtime for its requests. If the configuration is missing or
/// invalid, every use fails with that error.
#[derive(Clone)]
pub struct ObjectStore {
    opened: Result<(Bucket, Handle), BucketError>,
    ids: Arc<watch::Sender<Ids>>,
}

impl ObjectStore {
    /// Opens the store, and checks it in the background. A failure is logged, and does not stop the node.
    #[must_use]
    pub fn open(config: &ServerConfig, runtime: Option<&Handle>) -> Self {
        let ids = Arc::new(watch::Sender::new(Ids::default()));
        let Some((opened, runtime)) = config.object_store().zip(runtime) else {
            let error = BucketError::Invalid(format!("object_store_url is not set on {}", config.name));
            return Self { opened: Err(error), ids };
        };
        metrics::counter!("quorate_object_store_damaged_total").increment(0);
        if let Ok(bucket) = &opened {
            runtime.spawn(identify(bucket.clone(), Arc::clone(&ids)));
        }
        let store = Self { opened: opened.clone().map(|bucket| (bucket, runtime.clone())), ids };
        runtime.spawn(async move {
            let check = async |bucket: Bucket| bucket.check().await.map(|()| bucket.url_of(""));
            match async { check(opened?).await }.await {
                Ok(url) => tracing::info!(url, "the object store is ready"),
                Err(error) => raise_outage_alarm(&error.to_string()),
            }
        });
        store
    }

    /// The ID for the node's heartbeat.
    #[must_use]
    pub fn id(&self) -> ObjectStoreId {
        match (&self.opened, &self.ids.borrow().own) {
            (Err(_), _) => ObjectStoreId::NotConfigured,
            (_, Some(Ok(id))) => ObjectStoreId::Known(*id),
            _ => ObjectStoreId::Unknown,
        }
    }

    /// Takes the ID of the cluster's store from the settings.
    pub fn on_settings(&self, settings: &ClusterSettings) {
        self.ids.send_modify(|ids| ids.cluster = settings.number(OBJECT_STORE_ID));
    }

    /// The runtime for requests.
    pub(crate) fn runtime(&self) -> Result<&Handle, BucketError> {
        self.opened.as_ref().map(|(_, runtime)| runtime).map_err(Clone::clone)
    }

    /// Waits briefly until both IDs are known.
    pub(crate) async fn wait_until_identified(&self) {
        let mut ids = self.ids.subscribe();
        let known = ids.wait_for(|ids| matches!(ids.own, Some(Ok(_))) && ids.cluster.is_some());
        // After the timeout, the caller's use of the store fails with the reason.
        let _ = tokio::time::timeout(IDENTIFY_TIMEOUT, async { known.await.is_ok() }).await;
    }

    pub(crate) fn cluster(&self) -> Result<&(Bucket, Handle), BucketError> {
        let opened = self.opened.as_ref().map_err(Clone::clone)?;
        self.ids.borrow().check().map(|()| opened)
    }

    /// A partition's folder, and the runtime on which to use it.
    ///
    /// # Errors
    /// `Invalid`; `Unavailable` unless the store is known to be the cluster's.
    pub fn partition(&self, assignment: &Assignment) -> Result<(PartitionFolder, &Handle), BucketError> {
        let (bucket, runtime) = self.cluster()?;
        Ok((PartitionFolder::new(bucket, assignment.topic_id, assignment.partition), runtime))
    }
}

/// Reads the store's ID whenever it is not known to be the cluster's.
async fn identify(bucket: Bucket, ids: Arc<watch::Sender<Ids>>) {
    let mut changes = ids.subscribe();
    loop {
        let own = bucket.marker().await.map(|marker| store_id(&bucket.url_of(""), &marker));
        let delay = if own.is_ok() { RECHECK_INTERVAL } else { RETRY_DELAY };
        ids.send_modify(|ids| ids.own = Some(own));
        tokio::time::sleep(delay).await;
        if changes.wait_for(|ids| ids.check().is_err()).await.is_err() {
            return;
        }
    }
}

/// The marker tells two stores with one URL apart, and the URL a store from its copy. The endpoint does not count,
/// because nodes may reach one bucket through different ones. The ID has 48 bits, so that an operator can type it.
fn store_id(url: &str, marker: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(url.as_bytes()).update(marker).finalize_xof().fill(&mut bytes[..6]);
    u64::from_le_bytes(bytes).max(1)
}

pub(crate) fn raise_outage_alarm(error: &str) {
    tracing::error!(runbook = %Runbook::ObjectStoreUnavailable, error, "ALARM: the object store cannot be used; records stay on the local disks");
}

/// Logs and counts that a committed object is missing or corrupt.
pub fn raise_damage_alarm(partition: &str, error: &BucketError) {
    metrics::counter!("quorate_object_store_damaged_total").increment(1);
    tracing::error!(runbook = %Runbook::ObjectDamaged, partition, "ALARM: {error}");
}
