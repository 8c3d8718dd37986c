//! `bench publish`: throughput with a fixed number of records in flight.

use std::time::Duration;

use super::harness::{Harness, ProgressFn, Target};
use super::report::Report;
use crate::audit::end_offsets;
use crate::workload::{closed_loop, LoadSpec};
use crate::Error;

/// Parameters of [`publish()`].
#[derive(Clone, Debug)]
pub struct PublishSettings {
    /// Number of producers.
    pub producers: u32,
    /// Records in flight per producer.
    pub in_flight: usize,
    /// Payload size in bytes.
    pub size: usize,
    /// How long to publish.
    pub duration: Duration,
    /// Partitions of the topic.
    pub partitions: u32,
    /// Give each record an idempotency key.
    pub idempotency_keys: bool,
}

/// Measures throughput, then reads every record back.
///
/// # Errors
/// The cluster cannot be started, reached or read.
pub async fn publish(target: Target, settings: &PublishSettings, progress: ProgressFn<'_>) -> Result<Report, Error> {
    let bench = Harness::prepare(target, settings.partitions, progress).await?;
    let from = end_offsets(&bench.client, &bench.topic).await?;
    let one = LoadSpec::one_producer(&bench.topic, bench.run_id, settings.size);
    let spec = LoadSpec { producers: settings.producers, idempotency_keys: settings.idempotency_keys, ..one };
    progress(&format!("publishing for {:?}", settings.duration));
    let meter = bench.meter().await?;
    let result = closed_loop(std::slice::from_ref(&bench.client), spec, settings.in_flight, settings.duration).await?;
    let usage = meter.read();
    let mut report = Report::new("publish");
    report.set("producers", settings.producers);
    report.set("in_flight", settings.in_flight);
    report.set("size", settings.size);
    report.set("seconds", settings.duration.as_secs_f64());
    report.set("partitions", settings.partitions);
    report.set("idempotency_keys", settings.idempotency_keys);
    let acknowledged = result.stats.ledger.acknowledged();
    report.set_rates(acknowledged, settings.size, result.elapsed, Some(&usage));
    progress("reading everything back");
    bench.audit(&from, result.stats, &mut report).await?;
    Ok(report)
}
