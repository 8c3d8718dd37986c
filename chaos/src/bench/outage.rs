//! `bench outage`: do many producers ask in step while their partition has no majority, and when it is back (case 30)?
//!
//! ```text
//!   many producers publish ─► both followers stand still ─────────────► they go on ─► served again
//!        refused publishes, counted by the nodes in steps of 100 ms: how many at most?
//! ```

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::beside::apart;
use super::{Bench, Report, Target, Tell};
use crate::cluster::{connect_all, Cluster};
use crate::layout::NODES;
use crate::load::{closed_loop, Closed, Shape};
use crate::measure::ms;
use crate::metrics::{sample, scrape};
use crate::reader::ends;
use crate::Error;

/// One step of the count.
const STEP: Duration = Duration::from_millis(100);
/// Longest wait for the first acknowledgements.
const LIMIT: Duration = Duration::from_secs(60);

/// What to measure.
#[derive(Clone, Debug)]
pub struct OutageSettings {
    /// Producers.
    pub producers: u32,
    /// Records in flight of each.
    pub in_flight: usize,
    /// Bytes of a payload.
    pub size: usize,
    /// How long the followers stand still.
    pub outage: Duration,
    /// How long is published before and after.
    pub beside: Duration,
}

/// What `bench outage` adds to a report.
#[derive(Clone, Debug, Default, Serialize)]
pub struct OutageFigures {
    /// Publishes that were refused, in all.
    pub refused: f64,
    /// Most within 100 ms while the followers stood still, …
    pub refused_most_during: f64,
    /// … and afterwards.
    pub refused_most_after: f64,
    /// From the end of the outage to the next acknowledgement.
    pub served_again_ms: f64,
    /// Records a second before, whole seconds only, …
    pub msgs_per_s_before: f64,
    /// … and from the second after the first acknowledgement on.
    pub msgs_per_s_after: f64,
}

/// Measures on a private cluster, and reads everything back.
///
/// # Errors
/// The cluster cannot be used at all, or does not come back.
pub async fn outage(target: Target, settings: &OutageSettings, tell: Tell<'_>) -> Result<Report, Error> {
    target.private("two data nodes are stopped")?;
    let bench = Bench::prepare(target, 1, tell).await?;
    let mut report = Report::new("outage");
    report.set("producers", settings.producers);
    report.set("in_flight", settings.in_flight);
    report.set("size", settings.size);
    report.set("outage_s", settings.outage.as_secs_f64());
    let from = ends(&bench.client, &bench.topic).await?;
    let ports = bench.cluster.as_ref().map(Cluster::ports);
    let counting =
        Counting::start(ports.iter().flat_map(|ports| (1..=NODES).map(|id| ports.node_metrics(id))).collect());
    let (flood, stood) = tokio::join!(flood(&bench, settings), stand_still(&bench, settings, &counting, tell));
    let refusals = counting.stop().await?;
    let (flood, (began, ended)) = (flood?, stood?);
    report.rates(flood.progress.ledger.acknowledged(), settings.size, flood.took, None);
    report.outage = Some(figures(&flood, began, ended, &refusals));
    tell("reading everything back");
    bench.audit(&from, flood.progress, &mut report).await?;
    Ok(report)
}

async fn flood(bench: &Bench, settings: &OutageSettings) -> Result<Closed, Error> {
    let one = Shape::one_producer(&bench.topic, bench.run, settings.size);
    let shape = Shape { producers: settings.producers, ..one };
    let (observers, in_flight) = (bench.observers.clone(), settings.in_flight);
    let time = settings.beside * 2 + settings.outage;
    apart(move || async move { closed_loop(&connect_all(&observers, shape.producers).await?, shape, in_flight, time).await }).await
}

/// Stops both followers' hosts for a while: when it began, and when it ended.
async fn stand_still(
    bench: &Bench,
    settings: &OutageSettings,
    counting: &Counting,
    tell: Tell<'_>,
) -> Result<(Instant, Instant), Error> {
    let leader = bench.view.leader(&bench.topic, 0).await?;
    let followers: Vec<u64> = (1..=NODES).filter(|id| *id != leader).collect();
    tell("the producers begin");
    let started = Instant::now();
    while !counting.acknowledged.load(Ordering::Relaxed) {
        if started.elapsed() > LIMIT {
            return Err(Error::new(format!("nothing was acknowledged within {LIMIT:?}")));
        }
        tokio::time::sleep(STEP).await;
    }
    tokio::time::sleep(settings.beside).await;
    tell("both followers stand still");
    let stood = bench.stand_still(&followers, settings.outage).await;
    tell("they go on");
    stood
}

fn figures(flood: &Closed, began: Instant, ended: Instant, refusals: &[(Instant, f64)]) -> OutageFigures {
    let most = |from: Instant, to: Option<Instant>| {
        let within = refusals.iter().filter(|(at, _)| *at >= from && to.is_none_or(|to| *at < to));
        within.map(|(_, count)| *count).fold(0.0, f64::max)
    };
    let second = |at: Instant| at.saturating_duration_since(flood.began).as_secs();
    let gap = flood.progress.timeline.longest_gap();
    let rate = |from: u64, to: u64| {
        let seconds = flood.progress.timeline.seconds().iter().filter(|second| (from..to).contains(&second.second));
        let rates: Vec<f64> = seconds.map(|second| second.acknowledged as f64).collect();
        (rates.iter().sum::<f64>() / rates.len().max(1) as f64).round()
    };
    OutageFigures {
        refused: refusals.iter().map(|(_, count)| count).sum(),
        refused_most_during: most(began, Some(ended)),
        refused_most_after: most(ended, None),
        served_again_ms: ms((flood.began + gap.to).saturating_duration_since(ended)),
        msgs_per_s_before: rate(1, second(began)),
        msgs_per_s_after: rate(gap.to.as_secs() + 1, flood.took.as_secs()),
    }
}

/// Asks every node again and again how many publishes it has refused.
struct Counting {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicBool>,
    nodes: Vec<tokio::task::JoinHandle<Vec<(Instant, f64)>>>,
}

impl Counting {
    fn start(nodes: Vec<SocketAddr>) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let count = |address: SocketAddr| {
            let (stop, acknowledged) = (stop.clone(), acknowledged.clone());
            tokio::task::spawn_blocking(move || count(address, &stop, &acknowledged))
        };
        let nodes = nodes.into_iter().map(count).collect();
        Self { stop, acknowledged, nodes }
    }

    /// When so many were refused since the look before.
    async fn stop(self) -> Result<Vec<(Instant, f64)>, Error> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for node in self.nodes {
            all.extend(node.await.map_err(|e| Error::new(format!("counting refusals broke off: {e}")))?);
        }
        Ok(all)
    }
}

/// A node that stands still does not answer, and refuses nothing meanwhile.
fn count(address: SocketAddr, stop: &AtomicBool, acknowledged: &AtomicBool) -> Vec<(Instant, f64)> {
    let (mut refused, mut before) = (Vec::new(), None);
    while !stop.load(Ordering::Relaxed) {
        let looked = Instant::now();
        if let Ok(page) = scrape(address) {
            let now = sample(&page, "quorate_publish_refused_total").unwrap_or(0.0);
            if let Some(before) = before.filter(|before| now > *before) {
                refused.push((Instant::now(), now - before));
            }
            before = Some(now);
            if sample(&page, "quorate_publish_records_total") > Some(0.0) {
                acknowledged.store(true, Ordering::Relaxed);
            }
        }
        std::thread::sleep(STEP.saturating_sub(looked.elapsed()));
    }
    refused
}
