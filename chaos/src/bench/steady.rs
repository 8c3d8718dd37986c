//! `bench steady` and `bench producers`: latency at a fixed rate, open loop.

use std::time::Duration;

use super::fixed_rate::{FixedRate, FixedRateRun};
use super::harness::Harness;
use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::audit::end_offsets;
use crate::workload::LoadTracker;
use crate::Error;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Measures latency, then reads every record back. Record `i` is due at `start + i / rate`.
///
/// # Errors
/// The cluster cannot be started, reached or read.
pub async fn steady(target: Target, settings: &FixedRate, progress: ProgressFn<'_>) -> Result<Report, Error> {
    let bench = Harness::prepare(target, settings.partitions, progress).await?;
    let from = end_offsets(&bench.client, &bench.topic).await?;
    progress(&format!("publishing {} records at {} per second", settings.records(), settings.rate));
    let mut report = settings.report("steady");
    let mut run = FixedRateRun::start(&bench, settings, bench.run_id).await?;
    run.measure(report_progress(run.tracker(), settings.records(), progress), &mut report).await;
    let stats = run.finish().await?;
    progress("reading everything back");
    bench.audit(&from, stats, &mut report).await?;
    Ok(report)
}

/// Never completes.
async fn report_progress(load: LoadTracker, records: u64, progress: ProgressFn<'_>) {
    let mut last = 0;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let acknowledged = load.stats().ledger.acknowledged();
        progress(&format!("{acknowledged} of {records} acknowledged (+{})", acknowledged - last));
        last = acknowledged;
    }
}
