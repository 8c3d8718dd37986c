//! Metrics of one partition.

use std::time::Duration;

use metrics::{counter, gauge, histogram, Counter, Gauge, Histogram, Label};
use quorate_host::telemetry::PartitionSeries;
use quorate_node_core::node::effect::View;
use quorate_node_core::node::PartitionStatus;
use quorate_proto::control::{Assignment, Role};
use quorate_proto::ids::ReplicaId;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::TieringStatus;

use crate::broker::Receipt;

/// Computes the value of a gauge.
type Sampler = fn(&PartitionStatus, View, BootTime) -> f64;

const GAUGES: [(&str, Sampler); 17] = [
    ("quorate_role", |status, _, _| role_number(status.report.role)),
    ("quorate_term", |status, _, _| status.report.term.get() as f64),
    ("quorate_commit_index", |status, _, _| status.report.committed.get() as f64),
    ("quorate_applied_index", |status, _, _| status.report.applied.get() as f64),
    ("quorate_high_watermark", |_, view, _| view.high_watermark.get() as f64),
    ("quorate_serving", |status, _, now| flag(now < status.serve_until)),
    ("quorate_lease_remaining_seconds", |status, _, _| status.report.lease_remaining.as_secs_f64()),
    ("quorate_fence_remaining_seconds", |status, _, now| status.serve_until.since(now).as_secs_f64()),
    ("quorate_contact_age_seconds", |status, _, _| status.contact_age.map_or(0.0, |age| age.as_secs_f64())),
    ("quorate_pending_bytes", |status, _, _| status.pending_bytes as f64),
    ("quorate_uncheckpointed_bytes", |status, _, _| status.uncheckpointed_bytes as f64),
    ("quorate_expiry_paused", |status, _, _| flag(status.report.expiry_paused)),
    ("quorate_keys", |status, _, _| status.keys as f64),
    ("quorate_keys_in_memory", |status, _, _| status.keys_in_memory as f64),
    ("quorate_key_window_seconds", |status, _, _| status.key_age.map_or(f64::NAN, |age| age.as_secs_f64())),
    ("quorate_key_window_shortened", |status, _, _| flag(status.report.keys.shortened)),
    ("quorate_degraded", |status, _, _| f64::from(status.report.overload.number())),
];

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn role_number(role: Role) -> f64 {
    match role {
        Role::Follower => 0.0,
        Role::Candidate => 1.0,
        Role::Leader => 2.0,
        Role::Quarantined => 3.0,
    }
}

fn export(assignment: &Assignment) -> PartitionSeries {
    PartitionSeries::export(&assignment.topic, assignment.partition.get())
}

/// Handles of one partition's metrics.
pub struct PartitionMetrics {
    labels: Vec<Label>,
    /// `None` while the topic is deleted.
    exported: Option<PartitionSeries>,
    batches: Counter,
    records: Counter,
    bytes: Counter,
    latency: Histogram,
    /// In the order of [`GAUGES`].
    gauges: [Gauge; GAUGES.len()],
    /// The lag of each other replica.
    lag: Vec<(ReplicaId, Gauge)>,
    /// The gauges of tiered storage exist, because this replica has led a tiered partition.
    is_tiered: bool,
}

impl PartitionMetrics {
    /// Registers the metrics of a partition.
    pub fn register(assignment: &Assignment) -> Self {
        let labels = vec![
            Label::new("topic", assignment.topic.clone()),
            Label::new("partition", assignment.partition.get().to_string()),
        ];
        let others = assignment.members.iter().filter(|(replica, _)| *replica != assignment.replica);
        let lag = others.map(|(replica, node)| {
            let mut labels = labels.clone();
            labels.push(Label::new("node", node.get().to_string()));
            (*replica, gauge!("quorate_replica_lag_entries", labels.iter()))
        });
        Self {
            batches: counter!("quorate_publish_batches_total", labels.iter()),
            records: counter!("quorate_publish_records_total", labels.iter()),
            bytes: counter!("quorate_publish_bytes_total", labels.iter()),
            latency: histogram!("quorate_publish_latency_seconds", labels.iter()),
            gauges: GAUGES.map(|(name, _)| gauge!(name, labels.iter())),
            lag: lag.collect(),
            is_tiered: false,
            exported: (!assignment.deleted).then(|| export(assignment)),
            labels,
        }
    }

    /// Shows or hides the partition's series.
    pub fn set_exported(&mut self, assignment: &Assignment, exported: bool) {
        if exported != self.exported.is_some() {
            self.exported = exported.then(|| export(assignment));
        }
    }

    /// Records the outcome of a publish.
    pub fn on_publish(&self, result: &Result<Receipt, Refusal>, latency: Duration, bytes: u64) {
        match result {
            Ok(receipt) => {
                self.batches.increment(1);
                self.records.increment(receipt.count.into());
                self.bytes.increment(bytes);
                self.latency.record(latency);
            }
            Err(refusal) => {
                let mut labels = self.labels.clone();
                labels.push(Label::new("reason", refusal.reason.as_str()));
                counter!("quorate_publish_refused_total", labels.iter()).increment(1);
            }
        }
    }

    fn refresh_tiering(&self, status: &TieringStatus, now: LogTime) {
        for (name, value) in [
            ("quorate_tiered_local_bytes", status.local_bytes as f64),
            ("quorate_tiered_remote_bytes", status.remote_bytes as f64),
            ("quorate_tiered_pending_bytes", status.pending_bytes as f64),
            ("quorate_tiered_upload_lag_seconds", status.upload_lag(now).as_secs_f64()),
            ("quorate_tiered_failing", flag(!status.error.is_empty())),
            ("quorate_tiered_damaged", flag(status.damaged)),
        ] {
            gauge!(name, self.labels.iter()).set(value);
        }
    }

    /// Updates the gauges.
    pub fn refresh(&mut self, status: &PartitionStatus, now: BootTime, view: View) {
        for (gauge, (_, sample)) in self.gauges.iter().zip(GAUGES) {
            gauge.set(sample(status, view, now));
        }
        let report = &status.report;
        self.is_tiered |= report.tiering.is_some();
        if self.is_tiered {
            self.refresh_tiering(&report.tiering.clone().unwrap_or_default(), status.log_time);
        }
        // A follower reports 0, because it cannot know. A leader reports NaN until it has heard from the replica.
        let unknown = if report.role == Role::Leader { f64::NAN } else { 0.0 };
        for (replica, gauge) in &self.lag {
            let matched = report.matched.iter().find(|(id, _)| id == replica);
            gauge.set(matched.map_or(unknown, |(_, index)| report.last_index.get().saturating_sub(index.get()) as f64));
        }
    }
}
