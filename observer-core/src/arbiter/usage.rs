//! What each replica of a partition costs its node, for the decisions on where it fits.

use quorate_consensus::directory::Partition;
use quorate_proto::access::dead_letter_group;
use quorate_proto::control::{ReplicaReport, Retention};

use super::health::DecisionInputs;

/// Whether a topic reserves its key window in advance (protocol I7). A dead-letter topic with the default window does
/// not, because every consumer group may create one, and most of them stay nearly empty.
#[must_use]
pub fn reserves_keys(name: &str, retention: Retention) -> bool {
    retention.keys.is_some() || dead_letter_group(name).is_none()
}

/// The idempotency keys that a replica takes of its node's capacity.
#[must_use]
pub fn reserved_keys(inputs: &DecisionInputs<'_>, partition: &Partition) -> u64 {
    let Some(topic) = inputs.directory.topic(partition.topic) else { return 0 };
    let keys = u64::from(topic.retention.key_window_limits().min);
    if reserves_keys(&topic.name, topic.retention) {
        return keys;
    }
    // A key outlives its record, so every record that the partition ever had counts.
    keys.min(highest_reported(inputs, partition, |report| report.low_watermark.get() + report.records()))
}

/// The disk space that a new replica needs for its records, in bytes.
#[must_use]
pub fn stored_bytes(inputs: &DecisionInputs<'_>, partition: &Partition) -> u64 {
    highest_reported(inputs, partition, |report| report.stored_bytes)
}

fn highest_reported(inputs: &DecisionInputs<'_>, partition: &Partition, figure: fn(&ReplicaReport) -> u64) -> u64 {
    let report = |(replica, node)| inputs.view.report(inputs.directory, partition.group, replica, node);
    partition.all_replicas().filter_map(report).map(|latest| figure(&latest.report)).max().unwrap_or(0)
}
