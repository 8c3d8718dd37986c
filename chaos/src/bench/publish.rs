//! `bench publish`: throughput with a fixed number of records in flight.

use std::time::Duration;

use super::harness::Harness;
use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::audit::end_offsets;
use crate::measure::usage::UsageMeter;
use crate::workload::{closed_loop, LoadSpec};
use crate::Error;

/// Parameters of the publish benchmark.
#[derive(Clone, Debug)]
pub struct PublishSettings {
    /// Number of producers.
    pub producers: u32,
    /// Records in flight per producer.
    pub in_flight: usize,
    /// Payload size in bytes.
    pub size: usize,
    /// How long to publish before the measurement starts.
    pub warm_up: Duration,
    /// How long to measure.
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
    let (warm_up, total) = (settings.warm_up, settings.warm_up + settings.duration);
    let spec = LoadSpec { producers: settings.producers, idempotency_keys: settings.idempotency_keys, warm_up, ..one };
    progress(&format!("publishing for {total:?}"));
    let processes = bench.view.processes().await?;
    let meter = async {
        tokio::time::sleep(warm_up).await;
        UsageMeter::start(processes)
    };
    let (result, meter) =
        tokio::join!(closed_loop(std::slice::from_ref(&bench.client), spec, settings.in_flight, total), meter);
    let (result, usage) = (result?, meter.read());
    let mut report = Report::new("publish");
    report.set("producers", settings.producers);
    report.set("in_flight", settings.in_flight);
    report.set("size", settings.size);
    report.set("warm_up", warm_up.as_secs_f64());
    report.set("seconds", settings.duration.as_secs_f64());
    report.set("partitions", settings.partitions);
    report.set("idempotency_keys", settings.idempotency_keys);
    report.set_rates(result.stats.latency.count(), settings.size, result.elapsed.saturating_sub(warm_up), Some(&usage));
    progress("reading everything back");
    bench.audit(&from, result.stats, &mut report).await?;
    Ok(report)
}
