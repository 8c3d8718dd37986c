//! Exports the lag of consumer groups. Only a partition's leader does, so a sum over the nodes counts each lag once.
//!
//! The event loop samples the counts. The age needs the log time of a record, which may have to be read from disk, so a
//! separate task sets the gauges.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::{gauge, Gauge};
use quorate_host::telemetry::PartitionSeries;
use quorate_node_core::node::GroupLags;
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::time::LogTime;
use tokio::sync::watch;

use crate::broker::Broker;
use crate::read::partition_view::PartitionView;

/// The lags in all partitions that this node leads.
pub type LagSample = Vec<(Arc<PartitionView>, GroupLags)>;

/// The gauges of one group in one partition.
struct LagGauges {
    records: Gauge,
    seconds: Gauge,
    deleted_unread: Gauge,
    /// The oldest unacknowledged record and its log time, so that a stuck group causes only one read.
    oldest: Option<(Offset, LogTime)>,
    _exported: PartitionSeries,
}

impl LagGauges {
    fn register(view: &PartitionView, group: &GroupName) -> Self {
        let (topic, partition) = (&view.assignment.topic, view.assignment.partition.get());
        let labels = [("topic", topic.clone()), ("partition", partition.to_string()), ("group", group.to_string())];
        Self {
            records: gauge!("quorate_group_lag_records", &labels),
            seconds: gauge!("quorate_group_lag_seconds", &labels),
            deleted_unread: gauge!("quorate_group_deleted_unread_records", &labels),
            oldest: None,
            _exported: PartitionSeries::export_group(topic, partition, group.as_str()),
        }
    }
}

/// Sets the gauges from each sample, until the sender is dropped.
pub async fn export_group_lag(mut samples: watch::Receiver<LagSample>, broker: Arc<Broker>) {
    // An alert on its increase needs a sample of zero.
    metrics::counter!("quorate_group_deleted_unread_skipped_total").increment(0);
    let mut exported = BTreeMap::<(RaftGroupId, GroupName), LagGauges>::new();
    while samples.changed().await.is_ok() {
        let sample = samples.borrow_and_update().clone();
        let mut previous = std::mem::take(&mut exported);
        for (view, GroupLags { now, groups }) in sample {
            for (group, lag) in groups {
                let key = (view.assignment.group, group);
                let mut gauges = previous.remove(&key).unwrap_or_else(|| LagGauges::register(&view, &key.1));
                gauges.records.set(lag.records.map_or(f64::NAN, |records| records as f64));
                gauges.deleted_unread.set(lag.deleted_unread as f64);
                gauges.oldest = match (lag.oldest, gauges.oldest) {
                    (Some(offset), Some((known, _))) if offset == known => gauges.oldest,
                    (Some(offset), _) => broker.log_time_at(&view, offset).await.map(|time| (offset, time)),
                    (None, _) => None,
                };
                let unknown = if lag.records == Some(0) { 0.0 } else { f64::NAN };
                gauges.seconds.set(gauges.oldest.map_or(unknown, |(_, time)| now.since(time).as_secs_f64()));
                exported.insert(key, gauges);
            }
        }
    }
}
