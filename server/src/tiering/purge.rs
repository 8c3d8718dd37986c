//! Deletes the objects of purged topics (protocol T4). They have no leaders any more, so every data node does this.
//!
//! A folder is deleted only if the directory lists its topic as purged, never because the topic is unknown. A cluster
//! that is set up again with its old ID therefore leaves the history from which it is to be recovered.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_bucket::BucketError;
use quorate_consensus::directory::Directory;
use quorate_proto::ids::TopicId;
use quorate_proto::settings::OBJECT_STORE_ID;
use tokio::sync::watch;
use tokio::time::{sleep_until, Instant};

use crate::object_store::ObjectStore;

/// The delay after a failure, and after a deletion, which may have raced with a last upload.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Feeds the task that deletes purged topics. Dropping it ends the task.
pub struct TopicPurger(watch::Sender<Bytes>);

impl TopicPurger {
    /// Starts the task. It looks for objects after each purge, and once per `interval`.
    #[must_use]
    pub fn start(store: &ObjectStore, interval: Duration) -> Self {
        let (sender, directories) = watch::channel(Bytes::new());
        if let Ok(runtime) = store.runtime() {
            runtime.spawn(run(store.clone(), directories, interval));
        }
        Self(sender)
    }

    /// An observer has sent a newer directory.
    pub fn on_directory(&self, encoded: Bytes) {
        // Without an object store there is no task.
        let _ = self.0.send(encoded);
    }
}

async fn run(store: ObjectStore, mut directories: watch::Receiver<Bytes>, interval: Duration) {
    let (mut purged, mut due) = (BTreeSet::new(), Instant::now());
    loop {
        tokio::select! {
            changed = directories.changed() => {
                let Ok(()) = changed else { return };
                let encoded = directories.borrow_and_update().clone();
                // A cluster that has never used the store has no objects.
                let has_store = |directory: &Directory| directory.settings().text(OBJECT_STORE_ID).is_some();
                let directory = Directory::decode(&encoded).ok().filter(has_store);
                let newest = directory.iter().flat_map(Directory::purged_topics).collect();
                if purged != newest {
                    (purged, due) = (newest, Instant::now());
                }
            }
            () = sleep_until(due), if !purged.is_empty() => {
                let result = delete_topics(&store, &purged).await;
                due = Instant::now() + if result == Ok(0) { interval } else { RETRY_DELAY.min(interval) };
                if let Err(error) = result {
                    tracing::warn!(%error, "cannot delete the objects of purged topics; retrying");
                }
            }
        }
    }
}

/// Returns the number of objects that it deleted.
async fn delete_topics(store: &ObjectStore, purged: &BTreeSet<TopicId>) -> Result<usize, BucketError> {
    store.wait_until_identified().await;
    let (bucket, _) = store.cluster()?;
    let mut deleted = 0;
    for folder in bucket.folders().await? {
        if let Some(topic) = TopicId::from_hex(&folder).filter(|topic| purged.contains(topic)) {
            let objects = bucket.folder(topic).delete_all().await?;
            tracing::info!(%topic, objects, "deleted a purged topic from the object store");
            deleted += objects;
        }
    }
    Ok(deleted)
}
