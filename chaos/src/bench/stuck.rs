//! `bench stuck`: what a partition notices when another one of its leader's node commits nothing while its producers go on (case 29).
//!
//! ```text
//!   follower ─┐                         ┌─ node 4 ┐
//!             ├─ quiet ─ leader ─ stuck ┤         ├ stand still: queues fill, degraded mode, the fence, no leader
//!   follower ─┘                         └─ node 5 ┘
//! ```

use std::future::Future;
use std::time::{Duration, Instant};

use quorate_client::PartitionNo;
use serde::Serialize;

use super::beside::Beside;
use super::{create_topic, Bench, Report, Target, Tell};
use crate::cluster::connect;
use crate::layout::NODES;
use crate::load::{OpenLoop, Shape};
use crate::measure::Repeats;
use crate::reader::ends;
use crate::Error;

/// The followers of the partition that gets stuck.
const ADDED: [u64; 2] = [NODES + 1, NODES + 2];
/// Bytes of a payload of the quiet partition.
const QUIET_SIZE: usize = 200;
/// Records a second to the other one.
const STUCK_RATE: f64 = 100.0;
/// Longest wait for the cluster.
const LIMIT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);

/// What to measure.
#[derive(Clone, Debug)]
pub struct StuckSettings {
    /// Records a second to the quiet partition.
    pub rate: f64,
    /// Records that wait for the other one while it is stuck.
    pub in_flight: u32,
    /// Bytes of each of them.
    pub size: usize,
    /// How often it gets stuck.
    pub rounds: u32,
    /// For how long, and how long is measured before.
    pub time: Duration,
}

/// What `bench stuck` adds to a report.
#[derive(Clone, Debug, Default, Serialize)]
pub struct StuckFigures {
    /// 99 % of the quiet partition's records, each round: while the other one flows, …
    pub flowing_p99_ms: Vec<f64>,
    /// … while it is stuck, …
    pub stuck_p99_ms: Vec<f64>,
    /// … and while it works off what has waited.
    pub draining_p99_ms: Vec<f64>,
    /// What being stuck adds, the median of the rounds.
    pub stuck_adds_ms: f64,
    /// The stuck partition's longest pause between two acknowledgements.
    pub stuck_for_ms: f64,
    /// Most memory that a data node ever had, 10⁶ bytes.
    pub node_memory_mb: f64,
}

/// Measures on a private cluster, and reads both partitions back.
///
/// # Errors
/// The cluster cannot be used at all, or does not come back.
pub async fn stuck(target: Target, settings: &StuckSettings, tell: Tell<'_>) -> Result<Report, Error> {
    target.private("two data nodes are added and stopped")?;
    let mut bench = Bench::prepare(target, 1, tell).await?;
    let topic = format!("{}-stuck", bench.topic);
    tell("a second partition gets its followers on two new nodes");
    let leader = place(&mut bench, &topic).await?;
    let mut report = Report::new("stuck");
    report.set("rate", settings.rate);
    report.set("in_flight", settings.in_flight);
    report.set("size", settings.size);
    report.set("rounds", settings.rounds);
    report.set("seconds", settings.time.as_secs_f64());
    let from = ends(&bench.client, &bench.topic).await?;
    let shape = Shape::one_producer(&topic, !bench.run, settings.size);
    let other = OpenLoop::start(&connect(&bench.observers).await?, shape, STUCK_RATE, None).await?;
    let shape = Shape::one_producer(&bench.topic, bench.run, QUIET_SIZE);
    let mut quiet = Beside::start(&bench, shape, settings.rate).await?;
    let pair = Pair { bench: &bench, topic: &topic, leader, other: &other };
    let measured = pair.measure(settings, &mut quiet, tell).await;
    let (progress, other) = (quiet.stop(&mut report).await?, other.stop().await?);
    report.stuck = Some(measured?);
    tell("reading everything back");
    bench.audit(&from, progress, &mut report).await?;
    bench.audit_also(&topic, &from, &ends(&bench.client, &topic).await?, other, &mut report).await?;
    Ok(report)
}

/// Makes `topic`, which shares one node with the benchmark's own: that node.
async fn place(bench: &mut Bench, topic: &str) -> Result<u64, Error> {
    create_topic(&bench.client, topic, 1).await?;
    let leader = bench.view.healthy(topic, 0).await?.leader_node;
    let mut cluster = bench.take_cluster()?;
    ADDED.into_iter().try_for_each(|id| cluster.add_node(id))?;
    bench.put_cluster(cluster);
    let (admin, view) = (bench.client.admin(), &bench.view);
    for (old, new) in (1..=NODES).filter(|id| *id != leader).zip(ADDED) {
        let (from, to) = (format!("node-{old}"), format!("node-{new}"));
        // Refused until the new node is up, and the move before is done.
        until(|| async {
            let asked = admin.replace_replica(topic, PartitionNo(0), &from, &to).await;
            asked.map(drop).map_err(|refusal| Error::new(format!("cannot move a replica to {to}: {refusal}")))
        })
        .await?;
        until(|| async {
            let gone = view.partition(topic, 0).await?.replicas.iter().all(|replica| replica.node != old);
            gone.then_some(()).ok_or_else(|| Error::new(format!("{topic} still has a replica on {from}")))
        })
        .await?;
    }
    Ok(leader)
}

/// Waits for a state of the cluster; after [`LIMIT`], says what is missing.
async fn until<F: Future<Output = Result<(), Error>>>(reached: impl Fn() -> F) -> Result<(), Error> {
    let started = Instant::now();
    loop {
        match reached().await {
            Err(_) if started.elapsed() < LIMIT => tokio::time::sleep(POLL).await,
            result => return result,
        }
    }
}

/// The benchmark's own partition, and that of `topic` with its load.
struct Pair<'a> {
    bench: &'a Bench,
    topic: &'a str,
    leader: u64,
    other: &'a OpenLoop,
}

impl Pair<'_> {
    async fn measure(
        &self,
        settings: &StuckSettings,
        quiet: &mut Beside,
        tell: Tell<'_>,
    ) -> Result<StuckFigures, Error> {
        let mut figures = StuckFigures::default();
        for round in 1..=settings.rounds {
            let tell = |what: &str| tell(&format!("{round}/{}: {what}", settings.rounds));
            for topic in [&self.bench.topic, self.topic] {
                until(|| self.lead(topic)).await?;
            }
            quiet.stretch();
            figures.flowing_p99_ms.push(quiet.alone(settings.time, "both partitions flow", &tell).await.p99_ms);
            tell("one is stuck");
            self.other.pressure().set(settings.in_flight.into());
            let stood = self.bench.stand_still(&ADDED, settings.time).await;
            self.other.pressure().set(0);
            stood?;
            figures.stuck_p99_ms.push(quiet.stretch().p99_ms);
            self.bench.view.healthy(self.topic, 0).await?;
            figures.draining_p99_ms.push(quiet.alone(settings.time, "it flows again", &tell).await.p99_ms);
        }
        let rounds = figures.stuck_p99_ms.iter().zip(&figures.flowing_p99_ms);
        let added = rounds.map(|(stuck, flowing)| ((stuck - flowing) * 100.0).round() / 100.0);
        figures.stuck_adds_ms = Repeats::new(added.collect()).p50;
        figures.stuck_for_ms = crate::measure::ms(self.other.run.look().timeline.longest_gap().length());
        figures.node_memory_mb = self.bench.node_memory().await?;
        Ok(figures)
    }

    /// The node that both share leads `topic`. Refused while its replica is behind.
    async fn lead(&self, topic: &str) -> Result<(), Error> {
        if self.bench.view.healthy(topic, 0).await?.leader_node == self.leader {
            return Ok(());
        }
        let to = format!("node-{}", self.leader);
        let handed = self.bench.client.admin().handoff(topic, PartitionNo(0), &to, true).await;
        handed.map(drop).map_err(|refusal| Error::new(format!("{to} does not lead {topic}: {refusal}")))
    }
}
