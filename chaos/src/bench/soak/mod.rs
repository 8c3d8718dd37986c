//! `bench soak`: a long load at a fixed rate, with retention and a consumer group.
//!
//! - `sampler`: reads each process's memory, descriptors, keys and WAL latency once a second.
//! - `resources`: the trends of those samples.
//! - `pause`: each pause, with the evidence for its cause.

mod pause;
mod resources;
mod sampler;

use std::future::Future;
use std::time::Duration;

use jiff::Timestamp;
pub use pause::{Pause, SlowWal};
use quorate_client::{PartitionNo, StartAt};
use quorate_proto::control::Retention;
pub use resources::{Bucket, ProcessResources, ProcessSample};
use sampler::Sampler;
use tokio::time::MissedTickBehavior;

use super::figures::SoakFigures;
use super::fixed_rate::{FixedRate, FixedRateRun};
use super::harness::Harness;
use super::live_group::LiveGroup;
use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::measure::{ms, StallProbe};
use crate::workload::LoadTracker;
use crate::Error;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A run that is shorter than this many intervals is sampled more often.
const SAMPLES_MIN: u32 = 5;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Number of the observers' newest failover records that are searched.
const FAILOVER_RECORDS_MAX: u32 = 1_000;

/// Parameters of the soak.
#[derive(Clone, Debug)]
pub struct SoakSettings {
    /// The load.
    pub load: FixedRate,
    /// The size limit of each partition, in bytes.
    pub retention_bytes: u64,
}

/// Runs the load until its end, or until `stop` completes. The audit compares the group's deliveries with the receipts.
///
/// # Errors
/// The cluster cannot be started or reached. Once the load runs, errors are findings of the report.
pub async fn soak(
    target: Target,
    settings: &SoakSettings,
    stop: impl Future<Output = ()>,
    progress: ProgressFn<'_>,
) -> Result<Report, Error> {
    let load = &settings.load;
    // Without `until_consumed`, the audit could not tell a slow consumer from a lost record.
    let retention = Retention { bytes: Some(settings.retention_bytes), until_consumed: true, ..Retention::default() };
    let bench = Harness::prepare_with(target, load.partitions, retention, progress).await?;
    let members = LiveGroup::join(&bench, 1, load.partitions).await?;
    let mut sampler = Sampler::connect(&bench).await?;
    let mut report = load.report("soak");
    report.set("retention_bytes", settings.retention_bytes);

    progress(&format!("publishing {} records at {} per second", load.records(), load.rate));
    let mut run = FixedRateRun::start(&bench, load, bench.run_id).await?;
    let tracker = run.tracker();
    let mut figures = SoakFigures { started_at: Timestamp::now() - tracker.now(), ..SoakFigures::default() };
    let (group, probe) = (LiveGroup::start(members, &tracker, load.warm_up), StallProbe::start(tracker.started()));
    let mut interrupted = false;
    let end = async {
        tokio::select! {
            () = stop => interrupted = true,
            () = load.overdue() => {}
            () = group.failed() => {}
        }
    };
    let monitor = Monitor { load, tracker: &tracker, group: &group, progress };
    tokio::select! {
        () = run.measure(end, &mut report) => {}
        () = monitor.run(&mut sampler, &mut figures.worst_latency_ms) => {}
    }
    figures.measured_seconds = seconds(tracker.now().saturating_sub(load.warm_up));
    report.sustained = report.sustained.filter(|_| !interrupted);
    // This sample covers a pause at the very end.
    monitor.sample(&mut sampler, &mut figures.worst_latency_ms).await;

    progress("waiting for the last deliveries");
    let (late_deliveries, stalls) = (group.pauses(), probe.stalls());
    let reached_end = group.finish(&bench, &mut report).await;
    drop(tracker);
    let stats = run.finish().await?;
    let mut failovers = match bench.client.admin().unstable().list_failovers(FAILOVER_RECORDS_MAX).await {
        Ok(list) => list.failovers,
        Err(refusal) => {
            report.findings.push(format!("cannot list the failovers: {refusal}"));
            Vec::new()
        }
    };
    failovers.retain(|record| record.topic.ends_with(&bench.topic));
    figures.processes = sampler.finish();
    let evidence = pause::Evidence { started_at: figures.started_at, failovers, stalls, processes: &figures.processes };
    figures.pauses = evidence.explain(stats.pauses.all(), &late_deliveries);
    figures.deleted_records = deleted_records(&bench, load.partitions).await;
    bench.conclude(stats, reached_end, &mut report);
    Ok(Report { soak: Some(figures), ..report })
}

/// Takes the samples, and reports progress.
struct Monitor<'a> {
    load: &'a FixedRate,
    tracker: &'a LoadTracker,
    group: &'a LiveGroup,
    progress: ProgressFn<'a>,
}

impl Monitor<'_> {
    /// Never completes.
    async fn run(&self, sampler: &mut Sampler, worst_latency_ms: &mut Vec<(f64, f64)>) {
        let interval = (self.load.duration / SAMPLES_MIN).clamp(Duration::from_millis(100), SAMPLE_INTERVAL);
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut next_progress = PROGRESS_INTERVAL;
        loop {
            ticks.tick().await;
            let now = self.tracker.now();
            self.sample(sampler, worst_latency_ms).await;
            if now >= next_progress {
                next_progress = now + PROGRESS_INTERVAL - interval / 2;
                (self.progress)(&self.progress_line(now, sampler));
                sampler.find_local_processes().await;
            }
        }
    }

    async fn sample(&self, sampler: &mut Sampler, worst_latency_ms: &mut Vec<(f64, f64)>) {
        let worst = std::mem::take(&mut self.tracker.stats().worst_latency);
        if !worst.is_zero() {
            worst_latency_ms.push((seconds(self.tracker.now()), ms(worst)));
        }
        sampler.sample(self.tracker).await;
    }

    fn progress_line(&self, now: Duration, sampler: &Sampler) -> String {
        let stats = self.tracker.stats();
        let (acknowledged, latency, pauses) =
            (stats.ledger.acknowledged(), stats.latency.clone(), stats.pauses.all().len());
        drop(stats);
        let (latency, lag) = (latency.summary(), acknowledged.saturating_sub(self.group.delivered()));
        let (now, end) = (now.as_secs(), (self.load.warm_up + self.load.duration).as_secs());
        let memory = sampler.largest_node_mib().map(|mib| format!(", largest node {mib:.0} MiB")).unwrap_or_default();
        format!(
            "{now}/{end} s: {acknowledged} acknowledged, lag {lag}, p99 {} ms, max {} ms, pauses: {pauses}{memory}",
            latency.p99, latency.max
        )
    }
}

async fn deleted_records(bench: &Harness, partitions: u32) -> Option<u64> {
    let mut deleted = 0;
    for partition in (0..partitions).map(PartitionNo) {
        deleted += bench.client.list_offset(&bench.topic, partition, StartAt::Earliest).await.ok()?.get();
    }
    Some(deleted)
}

/// Seconds with three decimals.
fn seconds(duration: Duration) -> f64 {
    duration.as_millis() as f64 / 1e3
}
