//! `bench catch-up`: reads a backlog while publishing to the same partition at a fixed rate.
//!
//! The page cache is left alone, so a backlog that fits into memory may never be read from the disk.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quorate_client::{Offset, StartAt};
use quorate_proto::control::Retention;

use super::harness::Harness;
use super::report::{CatchUpFigures, Report};
use super::target::{ProgressFn, Target};
use super::tiered::{RemoteBacklog, TieredSettings};
use crate::audit::end_offsets;
use crate::cluster::ClusterAccess;
use crate::measure::ms;
use crate::workload::{LoadSpec, LoadTracker, OpenLoop};
use crate::Error;

/// Records per second while the backlog is written: more than any cluster accepts.
const FILL_RATE: f64 = 1e6;

/// Parameters of the catch-up benchmark.
#[derive(Clone, Debug)]
pub struct CatchUpSettings {
    /// Payload bytes in the backlog.
    pub backlog: u64,
    /// Records per second that are published while the backlog is read.
    pub rate: f64,
    /// Number of readers. Each reads its own part of the backlog.
    pub readers: u32,
    /// Payload size in bytes.
    pub size: usize,
    /// The first publishes open connections and compete with the write-back of the backlog. They are not measured.
    pub warm_up: Duration,
    /// How long publish latency is measured before the readers start.
    pub baseline: Duration,
    /// Read the backlog from an object store. Needs a private cluster.
    pub tiered: Option<TieredSettings>,
}

/// Measures read throughput and publish latency, then audits the backlog and the concurrent load.
///
/// # Errors
/// The cluster cannot be started, reached or read.
pub async fn catch_up(
    mut target: Target,
    settings: &CatchUpSettings,
    progress: ProgressFn<'_>,
) -> Result<Report, Error> {
    let mut remote = match &settings.tiered {
        Some(tiered) => Some(RemoteBacklog::prepare(tiered, &mut target).await?),
        None => None,
    };
    let retention = Retention { tiered: remote.is_some(), ..Retention::default() };
    let bench = Harness::prepare_with(target, 1, retention, progress).await?;
    let spec =
        |run_id| LoadSpec { idempotency_keys: false, ..LoadSpec::one_producer(&bench.topic, run_id, settings.size) };
    let start = end_offsets(&bench.client, &bench.topic).await?;
    let records = settings.backlog.div_ceil(settings.size as u64).max(1);
    progress(&format!("writing a backlog of {records} records"));
    let backlog = OpenLoop::start(&bench.client, spec(!bench.run_id), FILL_RATE, Some(records)).await?.wait().await?;
    let end = end_offsets(&bench.client, &bench.topic).await?;
    if let Some(remote) = &mut remote {
        progress("waiting until the backlog is only in the object store");
        remote.offload(&bench, end[0].1).await?;
    }

    let load = OpenLoop::start(&bench.client, spec(bench.run_id), settings.rate, None).await?;
    let figures = measure(&bench, settings, &load.tracker, start[0].1..end[0].1, progress).await;
    let elapsed = load.tracker.now();
    // Stop the load even if the measurement failed.
    let stats = load.stop().await?;

    let (figures, mut report) = (figures?, Report::new("catch-up"));
    if let Some((remote, tiered)) = remote.as_ref().zip(settings.tiered.as_ref()) {
        progress("reading the same objects with plain GETs");
        report.tiered = Some(remote.compare(&bench, settings.readers, figures.catch_up_mb_s).await?);
        report.set("object_store", if tiered.location.is_s3() { "s3" } else { "file" });
        report.set("store_latency_ms", ms(tiered.latency.unwrap_or_default()));
    }
    report.catch_up = Some(figures);
    report.set("backlog", settings.backlog);
    report.set("rate", settings.rate);
    report.set("readers", settings.readers);
    report.set("size", settings.size);
    report.set("warm_up", settings.warm_up.as_secs_f64());
    report.set("seconds", settings.baseline.as_secs_f64());
    report.set_rates(stats.ledger.acknowledged(), settings.size, elapsed, None);
    progress("reading everything back");
    // The report keeps the latency and the timeline of the load that is audited last.
    bench.audit(&start, backlog, &mut report).await?;
    bench.audit(&end, stats, &mut report).await?;
    Ok(report)
}

/// Afterwards the latency histogram of `load` holds only the publishes since the readers started.
async fn measure(
    bench: &Harness,
    settings: &CatchUpSettings,
    load: &LoadTracker,
    backlog: Range<Offset>,
    progress: ProgressFn<'_>,
) -> Result<CatchUpFigures, Error> {
    let take_latency = || std::mem::take(&mut load.stats().latency).summary();
    progress("publishing without readers");
    tokio::time::sleep(settings.warm_up).await;
    take_latency();
    tokio::time::sleep(settings.baseline).await;
    let baseline_latency_ms = take_latency();

    progress("reading the backlog while publishing");
    let (readers, length) = (u64::from(settings.readers), backlog.end.0 - backlog.start.0);
    let boundary = |reader: u64| Offset(backlog.start.0 + length * reader / readers);
    let started = Instant::now();
    let parts = (0..readers).map(|reader| read_on_own_thread(bench, boundary(reader)..boundary(reader + 1)));
    let bytes: u64 = try_join_all(parts).await?.into_iter().sum();
    let catch_up_mb_s = (bytes as f64 / started.elapsed().as_secs_f64() / 1e5).round() / 10.0;
    Ok(CatchUpFigures { catch_up_mb_s, baseline_latency_ms })
}

/// A reader has its own runtime and client, so that it does not delay the publisher's acknowledgements.
async fn read_on_own_thread(bench: &Harness, range: Range<Offset>) -> Result<u64, Error> {
    let (access, topic) = (bench.access.clone(), bench.topic.clone());
    let reader = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|e| Error::new(format!("cannot start a reader: {e}")))?.block_on(read(&access, &topic, range))
    });
    reader.await.map_err(|e| Error::new(format!("a reader panicked: {e}")))?
}

/// Returns the payload bytes read.
async fn read(access: &ClusterAccess, topic: &str, range: Range<Offset>) -> Result<u64, Error> {
    let client = access.connect().await?;
    let mut consumer = client.consumer(topic).start_at(StartAt::Offset(range.start)).build().await?;
    let mut bytes = 0;
    for expected in range.start.0..range.end.0 {
        let record =
            consumer.next().await.ok_or_else(|| Error::new(format!("{topic} ended at offset {expected}")))??;
        if record.offset.0 != expected {
            return Err(Error::new(format!("{topic}: expected offset {expected}, got {}", record.offset.0)));
        }
        bytes += record.value.len() as u64;
    }
    Ok(bytes)
}
