//! `bench neighbours`: what one partition notices when another one is flooded, clients stop reading, and others read everything from
//! its beginning (case 29); and how much memory that takes.
//!
//! ```text
//!   a quiet partition, published to at a fixed rate ──────────────────────────────────────────────► latency
//!                     nobody else │ the other one flooded; in turn alone, and with consumers that read nothing │ nobody else
//! ```

use std::time::Duration;

use futures::future;
use futures::stream::{self, StreamExt};
use quorate_client::StartAt;
use quorate_proto::ids::Offset;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::{self, subscribe_request::Kind, SubscribeRequest};
use serde::Serialize;
use tokio::sync::{oneshot, watch};
use tonic::transport::{Channel, Endpoint};

use super::beside::{apart, middle, Beside, PublishFigures};
use super::{create_topic, Bench, Report, Target, Tell};
use crate::cluster::{connect, connect_all};
use crate::load::{closed_loop_while, Closed, Shape};
use crate::reader::ends;
use crate::Error;

/// What a client that reads nothing allows to be sent.
const CREDIT: u64 = 1 << 30;
/// How often the flooded partition gets consumers that read nothing, and loses them.
const TURNS: u32 = 3;

/// What to measure.
#[derive(Clone, Debug)]
pub struct NeighboursSettings {
    /// Records a second to the quiet partition.
    pub rate: f64,
    /// Producers that flood the other one.
    pub producers: u32,
    /// Records in flight of each.
    pub in_flight: usize,
    /// Consumers of the flooded partition that read nothing.
    pub stuck: u32,
    /// Consumers that read the flooded partition from its beginning, again and again.
    pub behind: u32,
    /// Bytes of a payload.
    pub size: usize,
    /// How long the quiet before and after the flood lasts, and each turn within it.
    pub time: Duration,
}

/// What `bench neighbours` adds to a report.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NeighboursFigures {
    /// The quiet partition before the flood, …
    pub quiet_before: PublishFigures,
    /// … meanwhile (the middle one of all turns), …
    pub quiet_during: PublishFigures,
    /// … and afterwards.
    pub quiet_after: PublishFigures,
    /// 99 % of the quiet partition's records beside the flood alone, each turn …
    pub flooded_p99_ms: Vec<f64>,
    /// … and while consumers read nothing.
    pub stuck_p99_ms: Vec<f64>,
    /// What those consumers add, median to median.
    pub stuck_adds_ms: f64,
    /// Records a second through the flooded partition.
    pub flood_msgs_per_s: f64,
    /// What those read who began at its beginning, 10⁶ payload bytes a second.
    pub behind_mb_s: f64,
    /// Most memory that a data node ever had, 10⁶ bytes.
    pub node_memory_mb: f64,
}

impl NeighboursFigures {
    /// Its budget of 512 MiB and a fifth more, 10⁶ bytes.
    pub const MEMORY_MB: f64 = 512.0 * 1.048_576 * 1.2;

    /// What stuck consumers may add for anybody else (case 29).
    pub const STUCK_MS: f64 = 10.0;
}

/// Measures, and reads everything back.
///
/// # Errors
/// The cluster cannot be used at all.
pub async fn neighbours(target: Target, settings: &NeighboursSettings, tell: Tell<'_>) -> Result<Report, Error> {
    let bench = Bench::prepare(target, 1, tell).await?;
    let loud = format!("{}-loud", bench.topic);
    create_topic(&bench.client, &loud, 1).await?;
    bench.view.healthy(&loud, 0).await?;
    let from = ends(&bench.client, &bench.topic).await?;
    let shape = Shape::one_producer(&bench.topic, bench.run, settings.size);
    let mut report = Report::new("neighbours");
    report.set("rate", settings.rate);
    report.set("producers", settings.producers);
    report.set("in_flight", settings.in_flight);
    report.set("stuck", settings.stuck);
    report.set("behind", settings.behind);
    report.set("size", settings.size);
    report.set("seconds", settings.time.as_secs_f64());
    let mut quiet = Beside::start(&bench, shape, settings.rate).await?;
    let measured = measure(&bench, &loud, settings, &mut quiet, tell).await;
    let progress = quiet.stop(&mut report).await?;
    let (figures, flood) = measured?;
    report.neighbours = Some(figures);
    tell("reading everything back");
    bench.audit(&from, progress, &mut report).await?;
    bench.audit_also(&loud, &from, &ends(&bench.client, &loud).await?, flood.progress, &mut report).await?;
    Ok(report)
}

/// Before, during, after.
async fn measure(
    bench: &Bench,
    loud: &str,
    settings: &NeighboursSettings,
    quiet: &mut Beside,
    tell: Tell<'_>,
) -> Result<(NeighboursFigures, Closed), Error> {
    let quiet_before = quiet.alone(settings.time, "nobody else publishes", tell).await;
    tell("the other partition is flooded");
    let (ended, goes_on) = watch::channel(());
    let (ready, begins) = oneshot::channel();
    let flooding = flood(bench, loud, settings, ready, goes_on.clone());
    let turns = async {
        // However long consumers take to subscribe, no turn outlasts the flood.
        let _until_here = ended;
        in_turn(bench, loud, settings, quiet, begins).await
    };
    let (observers, topic, behind) = (bench.observers.clone(), loud.to_owned(), settings.behind);
    let reading = apart(move || read_again_and_again(observers, topic, behind, goes_on));
    let (flood, read, turns) = tokio::join!(flooding, reading, turns);
    let (flood, read, (alone, stuck)) = (flood?, read?, turns?);
    // The flood lasts a little longer.
    quiet.stretch();
    let quiet_during = middle(&[&alone[..], &stuck[..]].concat());
    let quiet_after = quiet.alone(settings.time, "nobody else publishes any more", tell).await;
    let seconds = flood.took.as_secs_f64().max(1e-9);
    let figures = NeighboursFigures {
        quiet_before,
        quiet_during,
        quiet_after,
        stuck_adds_ms: match &stuck[..] {
            [] => 0.0,
            stuck => ((middle(stuck).p99_ms - middle(&alone).p99_ms) * 100.0).round() / 100.0,
        },
        flooded_p99_ms: alone.iter().map(|turn| turn.p99_ms).collect(),
        stuck_p99_ms: stuck.iter().map(|turn| turn.p99_ms).collect(),
        flood_msgs_per_s: (flood.progress.ledger.acknowledged() as f64 / seconds).round(),
        behind_mb_s: (read as f64 / seconds / 1e5).round() / 10.0,
        node_memory_mb: bench.node_memory().await?,
    };
    Ok((figures, flood))
}

/// The quiet partition beside the flood alone, and while consumers of the flooded one read nothing: so neither the flood nor the
/// machine is taken for them.
async fn in_turn(
    bench: &Bench,
    loud: &str,
    settings: &NeighboursSettings,
    quiet: &mut Beside,
    flooded: oneshot::Receiver<()>,
) -> Result<(Vec<PublishFigures>, Vec<PublishFigures>), Error> {
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    if flooded.await.is_err() {
        // A flood that cannot begin says so itself.
        return Ok((alone, beside));
    }
    quiet.stretch();
    for _ in 0..TURNS {
        tokio::time::sleep(settings.time).await;
        alone.push(quiet.stretch());
        if settings.stuck == 0 {
            continue;
        }
        let leader = address_of_leader(bench, loud).await?;
        let (topic, stuck, time) = (loud.to_owned(), settings.stuck, settings.time);
        apart(move || async move {
            let unread = read_nothing(&leader, &topic, stuck).await?;
            tokio::time::sleep(time).await;
            drop(unread);
            Ok(())
        })
        .await?;
        beside.push(quiet.stretch());
    }
    Ok((alone, beside))
}

/// The flood has a client and a thread of its own, as another application has.
async fn flood(
    bench: &Bench,
    loud: &str,
    settings: &NeighboursSettings,
    ready: oneshot::Sender<()>,
    goes_on: watch::Receiver<()>,
) -> Result<Closed, Error> {
    let one = Shape::one_producer(loud, !bench.run, settings.size);
    let shape = Shape { producers: settings.producers, ..one };
    let (observers, in_flight) = (bench.observers.clone(), settings.in_flight);
    apart(move || async move {
        let clients = connect_all(&observers, shape.producers).await?;
        // Nobody listens any more if the measurement was given up.
        let _ = ready.send(());
        closed_loop_while(&clients, shape, in_flight, move |_| goes_on.has_changed().is_ok()).await
    })
    .await
}

async fn address_of_leader(bench: &Bench, topic: &str) -> Result<String, Error> {
    let leader = bench.view.leader(topic, 0).await?;
    let nodes = bench.view.nodes().await?;
    let node = nodes.into_iter().find(|node| node.role == "server" && node.id == leader);
    node.map(|node| node.address).ok_or_else(|| Error::new(format!("node {leader} is not known")))
}

/// Payload bytes read until the flood ends.
async fn read_again_and_again(
    observers: Vec<String>,
    topic: String,
    readers: u32,
    flood: watch::Receiver<()>,
) -> Result<u64, Error> {
    let reader = || async {
        let (client, mut flood, mut bytes) = (connect(&observers).await?, flood.clone(), 0);
        loop {
            let end = ends(&client, &topic).await?.first().map_or(Offset::ZERO, |(_, end)| *end);
            let consumer = client.consumer(&topic).from(StartAt::Earliest).build().await;
            let mut consumer = consumer.map_err(|e| Error::new(format!("cannot read {topic}: {e}")))?;
            let mut next = Offset::ZERO;
            while next <= end {
                let record = tokio::select! {
                    record = consumer.next() => record,
                    _ = flood.changed() => return Ok::<_, Error>(bytes),
                };
                let record = record.ok_or_else(|| Error::new(format!("{topic} ended at {next}")))?;
                let record = record.map_err(|e| Error::new(format!("cannot read {topic}: {e}")))?;
                bytes += record.value.len() as u64;
                next = record.offset.next();
            }
        }
    };
    let all: Vec<u64> = future::try_join_all((0..readers).map(|_| reader())).await?;
    Ok(all.into_iter().sum())
}

type Unread = tonic::Streaming<v1::SubscribeResponse>;

/// Subscriptions on connections of their own that allow much and read nothing.
async fn read_nothing(address: &str, topic: &str, count: u32) -> Result<Vec<Unread>, Error> {
    let failed = |error: &dyn std::fmt::Display| Error::new(format!("a consumer cannot subscribe: {error}"));
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|e| failed(&e))?;
    let partition = v1::Partition { topic: topic.to_owned(), partition: 0, group_id: 0 };
    let mut unread = Vec::new();
    for _ in 0..count {
        let channel: Channel = endpoint.connect().await.map_err(|e| failed(&e))?;
        let fetch = v1::FetchRequest { partition: Some(partition.clone()), ..v1::FetchRequest::default() };
        let asks = [Kind::Start(fetch), Kind::CreditBytes(CREDIT)].map(|kind| SubscribeRequest { kind: Some(kind) });
        let asks = stream::iter(asks).chain(stream::pending());
        let pushed = LogClient::new(channel).subscribe(asks).await.map_err(|e| failed(&e))?;
        unread.push(pushed.into_inner());
    }
    Ok(unread)
}
