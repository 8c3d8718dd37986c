//! `bench catch-up`: a backlog is read while publishing goes on; how fast, and what publishing notices of it.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quorate_client::{Client, Offset, PartitionNo, StartAt};
use rustix::fs::sync;
use serde::Serialize;

use super::beside::{apart, middle, Beside, PublishFigures};
use super::page_cache::{forget, warm};
use super::{Bench, Report, Target, Tell};
use crate::cluster::connect;
use crate::load::Shape;
use crate::measure::{Gap, Repeats};
use crate::metrics::{sample, scrape};
use crate::proc::ProcessId;
use crate::pulse::Pulse;
use crate::reader::{ends, Positions};
use crate::Error;

/// More readers than this share threads.
const THREADS: u32 = 4;

/// What to measure.
#[derive(Clone, Debug)]
pub struct CatchUpSettings {
    /// Payload bytes to be read.
    pub backlog: u64,
    /// Records a second published before, meanwhile and afterwards, to the same partition.
    pub rate: f64,
    /// Readers; each reads a part of the backlog of its own.
    pub readers: u32,
    /// They read at different speeds: from as fast as they can down to a MiB a second.
    pub uneven: bool,
    /// The backlog is in the system's page cache; else it is read from the disk.
    pub cached: bool,
    /// Bytes of a payload.
    pub size: usize,
    /// How long publishing is measured before and after.
    pub beside: Duration,
    /// How often the backlog is read.
    pub rounds: u32,
}

/// What `bench catch-up` adds to a report. Publishing is that of the round with the median of `publish_slowed`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CatchUpFigures {
    /// Payload bytes that all readers got in a second, 10⁶ bytes: the median …
    pub catch_up_mb_s: f64,
    /// … of these rounds.
    pub rounds_mb_s: Vec<f64>,
    /// Publish p99 before, of each round: beside a disk that hiccups by itself no reader is noticed.
    pub rounds_before_ms: Vec<f64>,
    /// Publish p99 meanwhile over that, or over the median of those if it is less.
    pub publish_slowed: Vec<f64>,
    /// How the system was made to forget the backlog: `dropped`, `advised`; `cached`: it was not.
    pub page_cache: &'static str,
    /// What the leader's node read from the disk meanwhile, 10⁶ bytes.
    pub disk_read_mb: f64,
    /// Blocks that were pushed out of memory before their reader came to them, 10⁶ bytes; of a private cluster only.
    pub evicted_mb: Option<f64>,
    /// Most memory that a data node ever had, 10⁶ bytes.
    pub node_memory_mb: f64,
    /// Publishing before anything was read, …
    pub publish_before: PublishFigures,
    /// … meanwhile, …
    pub publish_during: PublishFigures,
    /// … and afterwards.
    pub publish_after: PublishFigures,
    /// Processors that each kind of thread kept busy meanwhile, those with 1 % and more.
    pub processors: std::collections::BTreeMap<String, f64>,
}

/// Measures, and reads everything back.
///
/// # Errors
/// The cluster cannot be used at all, or the page cache cannot be emptied where it must be.
pub async fn catch_up(target: Target, settings: &CatchUpSettings, tell: Tell<'_>) -> Result<Report, Error> {
    let bench = Bench::prepare(target, 1, tell).await?;
    let from = ends(&bench.client, &bench.topic).await?;
    let shape = |run| Shape { idempotency_keys: false, ..Shape::one_producer(&bench.topic, run, settings.size) };
    let backlog = bench.fill(shape(!bench.run), settings.backlog, tell).await?;
    let filled = ends(&bench.client, &bench.topic).await?;

    let mut report = Report::new("catch-up");
    report.set("backlog", settings.backlog);
    report.set("rate", settings.rate);
    report.set("readers", settings.readers);
    report.set("rounds", settings.rounds);
    report.set("uneven", settings.uneven);
    report.set("cached", settings.cached);
    report.set("size", settings.size);
    report.set("seconds", settings.beside.as_secs_f64());
    let mut beside = Beside::start(&bench, shape(bench.run), settings.rate).await?;
    let measured = rounds(&bench, settings, &mut beside, &from, &filled, tell).await;
    let progress = beside.stop(&mut report).await?;
    report.catch_up = Some(measured?);
    tell("reading everything back");
    bench.audit(&filled, progress, &mut report).await?;
    bench.audit_also(&bench.topic, &from, &filled, backlog, &mut report).await?;
    Ok(report)
}

async fn rounds(
    bench: &Bench,
    settings: &CatchUpSettings,
    beside: &mut Beside,
    from: &Positions,
    to: &Positions,
    tell: Tell<'_>,
) -> Result<CatchUpFigures, Error> {
    let mut all = Vec::new();
    for round in 1..=settings.rounds {
        let tell = |what: &str| tell(&format!("{round}/{}: {what}", settings.rounds));
        all.push(measure(bench, settings, beside, from, to, &tell).await?);
    }
    together(all).ok_or_else(|| Error::new("at least one round must be measured"))
}

/// Medians, as one hiccup of a disk decides the p99 of a few seconds; of what nodes count since their start, the last.
fn together(mut rounds: Vec<CatchUpFigures>) -> Option<CatchUpFigures> {
    let rounds_before_ms = rounds.iter().map(|round| round.publish_before.p99_ms).collect();
    // A hiccup before excuses nothing meanwhile.
    let usual = middle(&rounds.iter().map(|round| round.publish_before).collect::<Vec<_>>());
    for round in rounds.iter_mut().filter(|round| round.publish_before.p99_ms > usual.p99_ms) {
        round.publish_before = usual;
    }
    let slowed = |round: &CatchUpFigures| round.publish_during.p99_ms / round.publish_before.p99_ms;
    let publish_slowed = rounds.iter().map(|round| (slowed(round) * 100.0).round() / 100.0).collect();
    let rounds_mb_s: Vec<f64> = rounds.iter().map(|round| round.catch_up_mb_s).collect();
    let catch_up_mb_s = Repeats::new(rounds_mb_s.clone()).p50;
    let CatchUpFigures { evicted_mb, node_memory_mb, .. } = *rounds.last()?;
    rounds.sort_by(|one, other| slowed(one).total_cmp(&slowed(other)));
    let middle = rounds.swap_remove(rounds.len() / 2);
    Some(CatchUpFigures {
        catch_up_mb_s,
        rounds_mb_s,
        rounds_before_ms,
        publish_slowed,
        evicted_mb,
        node_memory_mb,
        ..middle
    })
}

/// Before, during, after.
async fn measure(
    bench: &Bench,
    settings: &CatchUpSettings,
    beside: &mut Beside,
    from: &Positions,
    to: &Positions,
    tell: Tell<'_>,
) -> Result<CatchUpFigures, Error> {
    let rate = settings.rate;
    // What the disk still has to write of the backlog is not what publishing shall be compared with; and only what is written can
    // be forgotten.
    sync();
    let page_cache = if settings.cached { "cached" } else { forget(bench.place(), bench.cluster.is_some())? };
    settle(bench, settings.beside, tell).await?;
    beside.stretch();
    let before =
        beside.alone(settings.beside, &format!("publishing {rate} records a second; nobody reads"), tell).await;

    let node = bench.view.leader(&bench.topic, 0).await?;
    if let (true, Some(cluster)) = (settings.cached, &bench.cluster) {
        let data = cluster.files().data(&format!("node-{node}"));
        apart(move || async move { warm(&data) }).await?;
    }
    tell("reading the backlog meanwhile");
    let leader = bench.view.pid("server", node).await?;
    let (meter, read) = (bench.meter().await?, read_from_disk(leader));
    beside.stretch();
    let started = Instant::now();
    let bytes = read_all(bench, settings, from, to).await?;
    let took = started.elapsed().as_secs_f64();
    let (during, spent) = (beside.stretch(), meter.read());
    let read = read_from_disk(leader).saturating_sub(read);

    let after = beside.alone(settings.beside, "publishing goes on; nobody reads any more", tell).await;
    let share = |cpu: Duration| (cpu.as_secs_f64() / took * 100.0).round() / 100.0;
    let threads = spent.threads.into_iter().map(|(name, cpu)| (name, share(cpu)));
    let page = bench.cluster.as_ref().map(|cluster| scrape(cluster.ports().node_metrics(node))).transpose();
    let page = page.map_err(|e| Error::new(format!("cannot read the metrics of node {node}: {e}")))?;
    Ok(CatchUpFigures {
        evicted_mb: page.and_then(|page| sample(&page, "quorate_catch_up_evicted_bytes_total")).map(megabytes),
        node_memory_mb: bench.node_memory().await?,
        catch_up_mb_s: megabytes(bytes as f64 / took),
        disk_read_mb: megabytes(read as f64),
        publish_before: before,
        publish_during: during,
        publish_after: after,
        processors: threads.filter(|(_, share)| *share >= 0.01).collect(),
        page_cache,
        ..CatchUpFigures::default()
    })
}

/// Waits until the disk has held no flush up, and no node has removed old files, for half of `span`, but for ten times `span` at most. It is busy with the backlog long
/// after that was written, and beside such a disk no reader would be noticed.
async fn settle(bench: &Bench, span: Duration, tell: Tell<'_>) -> Result<(), Error> {
    tell("waiting until the disk is at rest");
    let began = Instant::now();
    let pulse = Pulse::start(bench.place(), began)?;
    while began.elapsed() < span * 10 {
        let (from, meter) = (began.elapsed(), bench.meter().await?);
        tokio::time::sleep(span / 2).await;
        let removes = meter.read().threads.get("server/remover").is_some_and(|cpu| !cpu.is_zero());
        if !removes && pulse.within(Gap { from, to: began.elapsed() }).disk.is_zero() {
            return Ok(());
        }
    }
    tell("the disk does not come to rest: publishing is slow without any reader");
    Ok(())
}

fn megabytes(bytes: f64) -> f64 {
    (bytes / 1e5).round() / 10.0
}

/// All readers at once, each with a connection of its own, as applications are. Yields the payload bytes read.
async fn read_all(bench: &Bench, settings: &CatchUpSettings, from: &Positions, to: &Positions) -> Result<u64, Error> {
    let (Some((partition, first)), Some((_, end))) = (from.first().copied(), to.first().copied()) else {
        return Err(Error::new("the topic has no partition"));
    };
    let (readers, uneven) = (settings.readers, settings.uneven);
    let cut = move |reader: u32| Offset(first.0 + (end.0 - first.0) * u64::from(reader) / u64::from(readers));
    let pause = move |reader: u32| Duration::from_secs(uneven.into()) * reader / readers;
    let thread = |thread: u32| {
        let (observers, topic) = (bench.observers.clone(), bench.topic.clone());
        apart(move || async move {
            let client = connect(&observers).await?;
            let one = |reader| read(&client, &topic, partition, cut(reader)..cut(reader + 1), pause(reader));
            try_join_all((thread..readers).step_by(THREADS as usize).map(one)).await
        })
    };
    Ok(try_join_all((0..readers.min(THREADS)).map(thread)).await?.into_iter().flatten().sum())
}

/// `pause` follows each MiB.
async fn read(
    client: &Client,
    topic: &str,
    partition: PartitionNo,
    Range { start, end }: Range<Offset>,
    pause: Duration,
) -> Result<u64, Error> {
    let failed = |refusal| Error::new(format!("cannot read {topic}: {refusal}"));
    let mut consumer = client.consumer(topic).from(StartAt::Offset(start)).partitions([partition]);
    if !pause.is_zero() {
        // The node shall see its speed.
        consumer = consumer.prefetch_bytes(0);
    }
    let mut consumer = consumer.build().await.map_err(failed)?;
    let (mut next, mut bytes) = (start, 0);
    while next < end {
        let record = consumer.next().await.ok_or_else(|| Error::new(format!("{topic} ended at {next}")))?;
        let record = record.map_err(failed)?;
        if record.offset != next {
            return Err(Error::new(format!("{topic}: offset {} came where {next} was due", record.offset)));
        }
        let before = bytes;
        bytes += record.value.len() as u64;
        if !pause.is_zero() && before >> 20 != bytes >> 20 {
            tokio::time::sleep(pause).await;
        }
        next = next.next();
    }
    Ok(bytes)
}

/// Bytes that a process had read from storage.
fn read_from_disk(pid: ProcessId) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/io", pid.0)).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    line.and_then(|bytes| bytes.trim().parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_give_medians_and_no_eviction_of_any_is_hidden() {
        let round = |(catch_up_mb_s, before, during, evicted)| CatchUpFigures {
            catch_up_mb_s,
            publish_before: PublishFigures { p99_ms: before, ..PublishFigures::default() },
            publish_during: PublishFigures { p99_ms: during, ..PublishFigures::default() },
            evicted_mb: Some(evicted),
            ..CatchUpFigures::default()
        };
        let rounds = [(400.0, 1.0, 3.0, 0.0), (100.0, 50.0, 5.0, 0.0), (200.0, 1.0, 9.0, 7.0)].map(round);
        let all = together(rounds.into()).expect("rounds");
        assert_eq!(all.publish_slowed, [3.0, 5.0, 9.0]);
        assert_eq!((all.catch_up_mb_s, all.publish_during.p99_ms, all.evicted_mb), (200.0, 5.0, Some(7.0)));
    }
}
