//! A producer's metrics and log lines. They are emitted per batch or per stall, never per record.

use metrics::{counter, gauge, histogram, Counter, Gauge, Histogram};

use crate::core::effect::StallEvent;
use crate::core::receipt::ProducerStats;

/// Metric handles, registered once per producer.
pub(crate) struct Telemetry {
    topic: String,
    pub(crate) batches: Counter,
    pub(crate) retries: Counter,
    pub(crate) refusals: Counter,
    pub(crate) connections_lost: Counter,
    pub(crate) batch_latency: Histogram,
    pub(crate) buffered: Gauge,
    committed: Counter,
    duplicates: Counter,
    refused: Counter,
    unresolved: Counter,
    /// Totals already added to the counters. Only differences are added, because producers of a topic share counters.
    reported: ProducerStats,
}

impl Telemetry {
    pub(crate) fn new(topic: &str) -> Self {
        let topic = topic.to_owned();
        let outcome = |outcome: &'static str| counter!("quorate_client_records_total", "topic" => topic.clone(), "outcome" => outcome);
        Self {
            batches: counter!("quorate_client_batches_total", "topic" => topic.clone()),
            retries: counter!("quorate_client_batch_retries_total", "topic" => topic.clone()),
            refusals: counter!("quorate_client_refusals_total", "topic" => topic.clone()),
            connections_lost: counter!("quorate_client_connections_lost_total", "topic" => topic.clone()),
            batch_latency: histogram!("quorate_client_batch_latency_seconds", "topic" => topic.clone()),
            buffered: gauge!("quorate_client_buffered_bytes", "topic" => topic.clone()),
            committed: outcome("committed"),
            duplicates: outcome("duplicate"),
            refused: outcome("refused"),
            unresolved: outcome("unresolved"),
            topic,
            reported: ProducerStats::default(),
        }
    }

    pub(crate) fn record_stats(&mut self, totals: &ProducerStats) {
        let reported = std::mem::replace(&mut self.reported, *totals);
        self.committed.increment(totals.committed - reported.committed);
        self.duplicates.increment(totals.duplicates - reported.duplicates);
        self.refused.increment(totals.refused - reported.refused);
        self.unresolved.increment(totals.unresolved - reported.unresolved);
    }

    pub(crate) fn log_stall(&self, event: &StallEvent) {
        let topic = &self.topic;
        match event {
            StallEvent::Started { partition, cause } => {
                tracing::warn!(%topic, %partition, reason = cause.reason.as_str(), "publishing is stalled: {}", cause.message);
            }
            StallEvent::Ongoing { duration: lasted, partitions, buffered_records: waiting, cause } => {
                tracing::warn!(
                    %topic, ?lasted, partitions, waiting, reason = cause.reason.as_str(),
                    "publishing is still stalled: {} ({})", cause.message, cause.subject
                );
            }
            StallEvent::Ended { duration: lasted } => tracing::info!(%topic, ?lasted, "publishing has resumed"),
        }
    }
}
