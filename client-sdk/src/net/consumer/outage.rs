//! Partitions that a consumer cannot read at the moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::ids::PartitionNo;
use quorate_proto::refusal::Refusal;

/// A partition whose fetches fail. The consumer keeps retrying it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Outage {
    /// The partition.
    pub partition: PartitionNo,
    /// Time of the first failure since the last successful fetch.
    pub since: Instant,
    /// Address of the node that was contacted last; `None` if no leader has been known.
    pub address: Option<String>,
    /// The latest failure.
    pub cause: Refusal,
}

/// The current outages of one consumer, shared with its fetchers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outages(Arc<Mutex<BTreeMap<PartitionNo, Outage>>>);

impl Outages {
    pub(crate) fn record(&self, partition: PartitionNo, address: Option<String>, cause: Refusal) {
        let mut all = self.lock();
        let since = all.get(&partition).map_or_else(Instant::now, |outage| outage.since);
        all.insert(partition, Outage { partition, since, address, cause });
    }

    pub(crate) fn clear(&self, partition: PartitionNo) {
        self.lock().remove(&partition);
    }

    pub(crate) fn contains(&self, partition: PartitionNo) -> bool {
        self.lock().contains_key(&partition)
    }

    pub(crate) fn list(&self) -> Vec<Outage> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionNo, Outage>> {
        self.0.lock()
    }
}
