//! `bench steady`: latency at a fixed rate, open loop.

use std::time::Duration;

use super::harness::{Harness, ProgressFn, Target};
use super::report::Report;
use crate::audit::end_offsets;
use crate::workload::{LoadSpec, OpenLoop};
use crate::Error;

/// Parameters of [`steady()`].
#[derive(Clone, Debug)]
pub struct SteadySettings {
    /// Records per second.
    pub rate: f64,
    /// Payload size in bytes.
    pub size: usize,
    /// How long to publish.
    pub duration: Duration,
    /// Partitions of the topic.
    pub partitions: u32,
    /// Give each record an idempotency key.
    pub idempotency_keys: bool,
}

/// Measures latency, then reads every record back. Record `i` is due at `start + i / rate`.
///
/// # Errors
/// The cluster cannot be started, reached or read.
pub async fn steady(target: Target, settings: &SteadySettings, progress: ProgressFn<'_>) -> Result<Report, Error> {
    let bench = Harness::prepare(target, settings.partitions, progress).await?;
    let from = end_offsets(&bench.client, &bench.topic).await?;
    let spec = LoadSpec {
        idempotency_keys: settings.idempotency_keys,
        ..LoadSpec::one_producer(&bench.topic, bench.run_id, settings.size)
    };
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let records = (settings.rate * settings.duration.as_secs_f64()).round().max(1.0) as u64;
    progress(&format!("publishing {records} records at {} per second", settings.rate));
    let meter = bench.meter().await?;
    let mut load = OpenLoop::start(&bench.client, spec, settings.rate, Some(records)).await?;
    let tracker = load.tracker.clone();
    let reporting = async {
        let mut last = 0;
        while last < records {
            tokio::time::sleep(Duration::from_secs(5)).await;
            let acknowledged = tracker.stats().ledger.acknowledged();
            progress(&format!("{acknowledged} of {records} acknowledged (+{})", acknowledged - last));
            last = acknowledged;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = load.settled() => {}
        () = reporting => {}
    }
    let (usage, elapsed) = (meter.read(), tracker.now());
    drop(tracker);
    let stats = load.wait().await?;
    let mut report = Report::new("steady");
    report.set("rate", settings.rate);
    report.set("size", settings.size);
    report.set("seconds", settings.duration.as_secs_f64());
    report.set("partitions", settings.partitions);
    report.set("idempotency_keys", settings.idempotency_keys);
    report.set_rates(stats.ledger.acknowledged(), settings.size, elapsed, Some(&usage));
    progress("reading everything back");
    bench.audit(&from, stats, &mut report).await?;
    Ok(report)
}
