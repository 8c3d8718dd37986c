//! `bench write-back`: what publishing notices of the segments that are written to the disk of its write-ahead log.
//!
//! ```text
//!   the same load, round by round in turn ─┬─► a cluster with log and segments on one disk
//!                                          └─► a cluster with its log there, and its segments in memory
//! ```

use std::time::Duration;

use serde::Serialize;

use super::beside::{middle, Beside, PublishFigures};
use super::{Bench, Report, Target, Tell};
use crate::cluster::Cluster;
use crate::layout::{Files, NODES};
use crate::load::Shape;
use crate::reader::ends;
use crate::volume::{unavailable, Volume};
use crate::Error;

/// MiB that a node's segments may take in memory; only what is written counts.
const MEMORY: u64 = 4_096;
const INODES: u64 = 100_000;

/// What to measure.
#[derive(Clone, Debug)]
pub struct WriteBackSettings {
    /// Records a second.
    pub rate: f64,
    /// Bytes of a payload.
    pub size: usize,
    /// How often each cluster is measured.
    pub rounds: u32,
    /// For how long each time.
    pub round: Duration,
}

/// What `bench write-back` adds to a report.
#[derive(Clone, Debug, Default, Serialize)]
pub struct WriteBackFigures {
    /// Publishing while segments go to the log's disk: the round with the median p99, …
    pub with_segments: PublishFigures,
    /// … and while they do not.
    pub without_segments: PublishFigures,
    /// The p99 of each round with, …
    pub with_segments_p99_ms: Vec<f64>,
    /// … and without.
    pub without_segments_p99_ms: Vec<f64>,
}

/// Measures on two private clusters, and reads everything back.
///
/// # Errors
/// This process may not mount, the load would not fit into memory, or a cluster cannot be used at all.
pub async fn write_back(target: Target, settings: &WriteBackSettings, tell: Tell<'_>) -> Result<Report, Error> {
    let launch = target.private("segments are moved off the disk")?.clone();
    if let Some(why) = unavailable() {
        return Err(Error::new(format!("segments cannot be kept in memory here: {why}")));
    }
    let seconds = (settings.round + Beside::WARM_UP).as_secs_f64() * f64::from(settings.rounds);
    if seconds * settings.rate * settings.size as f64 > (MEMORY << 19) as f64 {
        let what = format!("more than {} MiB would be published, and kept in memory three times", MEMORY / 2);
        return Err(Error::new(format!("{what}: ask for a lower rate, or fewer or shorter rounds")));
    }
    let mount = |files: &Files| {
        let segments = (1..=NODES).map(|id| files.data(&format!("node-{id}")).join("partitions"));
        segments.map(|at| Volume::in_memory(&at, MEMORY, INODES).map(Into::into)).collect()
    };
    let without = Bench::prepare_private(move || Cluster::start_on(launch, "2s", mount), 1, tell).await?;
    let with = Bench::prepare(target, 1, tell).await?;
    let mut report = Report::new("write-back");
    report.set("rate", settings.rate);
    report.set("size", settings.size);
    report.set("rounds", settings.rounds);
    report.set("seconds", settings.round.as_secs_f64());
    report.machine = with.machine;
    let mut rounds = [Vec::new(), Vec::new()];
    for round in 1..=settings.rounds {
        for ((bench, place), rounds) in [(&with, "on the disk"), (&without, "in memory")].into_iter().zip(&mut rounds) {
            let what = format!("{round}/{}: segments {place}", settings.rounds);
            rounds.push(measure(bench, settings, &what, &mut report, tell).await?);
        }
    }
    let [with_segments, without_segments] = rounds.each_ref().map(|rounds| middle(rounds));
    let [with_segments_p99_ms, without_segments_p99_ms] =
        rounds.map(|rounds| rounds.iter().map(|round| round.p99_ms).collect());
    report.write_back =
        Some(WriteBackFigures { with_segments, without_segments, with_segments_p99_ms, without_segments_p99_ms });
    Ok(report)
}

/// One round on one cluster; its audit is added to `report`.
async fn measure(
    bench: &Bench,
    settings: &WriteBackSettings,
    what: &str,
    report: &mut Report,
    tell: Tell<'_>,
) -> Result<PublishFigures, Error> {
    // Neither pays for what the other one left.
    rustix::fs::sync();
    let from = ends(&bench.client, &bench.topic).await?;
    let shape = Shape::one_producer(&bench.topic, rand::random(), settings.size);
    let mut load = Beside::start(bench, shape, settings.rate).await?;
    let figures = load.alone(settings.round, what, tell).await;
    let progress = load.stop(report).await?;
    bench.audit_also(&bench.topic, &from, &ends(&bench.client, &bench.topic).await?, progress, report).await?;
    Ok(figures)
}
