//! A group consumer's metrics and log lines. They are emitted per commit or per incident, never per record.

use metrics::{counter, gauge, Counter, Gauge};

use crate::core::group::{GroupEvent, Request};

/// Metric handles, registered once per consumer. Consumers of one group and topic share the metrics.
pub(super) struct Telemetry {
    group: String,
    topic: String,
    deliveries: Counter,
    commits: Counter,
    nacks: Counter,
    dead_letters: Counter,
    partitions_lost: Counter,
    buffered: Gauge,
    /// This consumer's part of `buffered`.
    buffered_bytes: usize,
}

impl Telemetry {
    pub fn new(group: &str, topic: &str) -> Self {
        let labels = [("group", group.to_owned()), ("topic", topic.to_owned())];
        Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            deliveries: counter!("quorate_client_group_deliveries_total", &labels),
            commits: counter!("quorate_client_group_commits_total", &labels),
            nacks: counter!("quorate_client_group_nacks_total", &labels),
            dead_letters: counter!("quorate_client_group_dead_letters_total", &labels),
            partitions_lost: counter!("quorate_client_group_partitions_lost_total", &labels),
            buffered: gauge!("quorate_client_group_buffered_bytes", &labels),
            buffered_bytes: 0,
        }
    }

    pub fn on_poll(&mut self, deliveries: u64, buffered_bytes: usize) {
        self.deliveries.increment(deliveries);
        self.buffered.increment(buffered_bytes as f64 - self.buffered_bytes as f64);
        self.buffered_bytes = buffered_bytes;
    }

    pub fn on_request(&self, request: &Request) {
        if let Request::Commit(commit) = request {
            self.commits.increment(u64::from(commit.sequence != 0));
            self.nacks.increment(commit.nacks.len() as u64);
        }
    }

    pub fn on_event(&self, event: &GroupEvent) {
        let Self { group, topic, .. } = self;
        match event {
            GroupEvent::Assigned { partition, epoch, .. } => {
                tracing::debug!(%group, %topic, %partition, %epoch, "the partition is assigned");
            }
            GroupEvent::Revoked { partition } => {
                tracing::debug!(%group, %topic, %partition, "the partition is released")
            }
            GroupEvent::Lost { partition } => {
                self.partitions_lost.increment(1);
                tracing::warn!(%group, %topic, %partition, "the partition was lost without a release");
            }
            GroupEvent::Stalled { partition, reason } => {
                tracing::warn!(%group, %topic, %partition, "no new records are delivered: {reason}");
            }
            GroupEvent::Resumed { partition } => tracing::info!(%group, %topic, %partition, "delivery has resumed"),
            GroupEvent::Skipped { partition, from, to } => {
                tracing::warn!(%group, %topic, %partition, %from, %to, "retention deleted unacknowledged records");
            }
            GroupEvent::Slow { partition, offset } => {
                tracing::warn!(%group, %topic, %partition, %offset, "a delivery has exceeded max_processing");
            }
            GroupEvent::DeadLettered { .. } => self.dead_letters.increment(1),
            GroupEvent::DeadLetterDelayed { partition, offset, cause } => {
                tracing::warn!(%group, %topic, %partition, %offset, "a dead letter is delayed: {cause}");
            }
            GroupEvent::Started { .. } | GroupEvent::Revoking { .. } | GroupEvent::Missed { .. } => {}
        }
    }
}

impl Drop for Telemetry {
    fn drop(&mut self) {
        self.on_poll(0, 0);
    }
}
