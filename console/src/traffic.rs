//! Samples the cluster's throughput and acknowledgement latency from the data nodes' metrics.
//!
//! The console has no credentials of its own. It samples with those of the user who last opened the overview, and stops
//! while no page is open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Channel, Client};
use quorate_proto::v1::replica_client::ReplicaClient;
use quorate_proto::v1::MetricsRequest;

use crate::auth::Session;
use crate::Console;

/// How much history is kept. Sampling continues for as long after the last view.
pub const WINDOW: Duration = Duration::from_secs(300);
/// The shortest pause between two samples.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause grows with the number of partitions, because a node renders all its metrics for each sample.
const INTERVAL_PER_PARTITION: Duration = Duration::from_millis(10);
/// The longest pause between two samples.
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// A node that does not answer in this time is left out of the sample.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of a node's answer.
const SCRAPE_BYTES_MAX: usize = 32 << 20;

const RECORDS: &str = "quorate_publish_records_total";
const BYTES: &str = "quorate_publish_bytes_total";
const LATENCY: &str = "quorate_publish_latency_seconds_bucket";
/// Every node with metrics has this series, so an empty answer means that its metrics are off.
const ALWAYS_PRESENT: &str = "quorate_connections";

/// The traffic of the whole cluster since the previous sample.
#[derive(Clone, Copy)]
pub struct Sample {
    pub at: Instant,
    pub records_per_second: f64,
    pub bytes_per_second: f64,
    /// The median and the 99th percentile, in seconds. `None` if nothing was acknowledged.
    pub latency: Option<(f64, f64)>,
}

#[derive(Default)]
pub struct Traffic(Mutex<State>);

#[derive(Default)]
struct State {
    samples: VecDeque<Sample>,
    /// The last viewer, and the time of that view. It is set exactly while the sampler runs.
    viewer: Option<(Weak<Session>, Instant)>,
}

impl Traffic {
    /// Returns the samples, oldest first, and keeps the sampler running. The caller must have checked that the user may
    /// describe the cluster.
    pub fn view(console: &Arc<Console>, session: &Arc<Session>) -> Vec<Sample> {
        let mut state = console.traffic.0.lock();
        if state.viewer.replace((Arc::downgrade(session), Instant::now())).is_none() {
            tokio::spawn(run_sampler(Arc::clone(console)));
        }
        state.samples.iter().filter(|sample| sample.at.elapsed() < WINDOW).copied().collect()
    }

    /// The session to sample with. `None` tells the sampler to stop.
    fn viewer(&self) -> Option<Arc<Session>> {
        let mut state = self.0.lock();
        state.viewer.take_if(|(session, at)| at.elapsed() > WINDOW || session.strong_count() == 0);
        state.viewer.as_ref().and_then(|(session, _)| session.upgrade())
    }

    fn push(&self, sample: Sample) {
        let mut state = self.0.lock();
        state.samples.retain(|old| old.at.elapsed() < WINDOW);
        state.samples.push_back(sample);
    }
}

async fn run_sampler(console: Arc<Console>) {
    let (mut channels, mut previous) = (BTreeMap::new(), BTreeMap::new());
    let mut channel_owner = Weak::new();
    while let Some(session) = console.traffic.viewer() {
        let routes = session.client.routes();
        if channel_owner.strong_count() == 0 || channels.is_empty() {
            channels.clear();
            channel_owner = Arc::downgrade(&session);
        }
        let addresses = routes.nodes.values().map(|node| node.address.clone());
        let scrapes = addresses.map(|address| scrape(&session.client, channels.remove(&address), address));
        let answers = join_all(scrapes.collect::<Vec<_>>()).await;
        let mut current = BTreeMap::new();
        for (address, channel, counters) in answers.into_iter().flatten() {
            channels.insert(address.clone(), channel);
            current.insert(address, counters);
        }
        if let Some(sample) = difference(&previous, &current) {
            console.traffic.push(sample);
        }
        previous = current;
        drop(session);
        let partitions: usize = routes.topics.values().map(|topic| topic.partitions.len()).sum();
        let pause = INTERVAL_PER_PARTITION * u32::try_from(partitions).unwrap_or(u32::MAX);
        tokio::time::sleep(pause.clamp(INTERVAL, INTERVAL_MAX)).await;
    }
}

/// Reads one node's counters. The channel is returned for reuse only if it worked.
async fn scrape(client: &Client, channel: Option<Channel>, address: String) -> Option<(String, Channel, Counters)> {
    let channel = channel.or_else(|| client.security().channel(&address).ok())?;
    let request = MetricsRequest { prefixes: [RECORDS, BYTES, LATENCY, ALWAYS_PRESENT].map(str::to_owned).into() };
    let mut replica = ReplicaClient::new(channel.clone()).max_decoding_message_size(SCRAPE_BYTES_MAX);
    let text = tokio::time::timeout(SCRAPE_TIMEOUT, replica.metrics(request)).await.ok()?.ok()?.into_inner().text;
    (!text.is_empty()).then(|| (address, channel, Counters::parse(&text)))
}

/// One node's counters, summed over its partitions.
struct Counters {
    at: Instant,
    records: f64,
    bytes: f64,
    /// Cumulative counts, by the bucket's upper bound in microseconds.
    buckets: BTreeMap<u64, f64>,
}

impl Counters {
    fn parse(text: &str) -> Self {
        let mut counters = Self { at: Instant::now(), records: 0.0, bytes: 0.0, buckets: BTreeMap::new() };
        for (series, value) in text.lines().filter_map(|line| line.rsplit_once(' ')) {
            let value: f64 = value.parse().unwrap_or_default();
            if series.starts_with(RECORDS) {
                counters.records += value;
            } else if series.starts_with(BYTES) {
                counters.bytes += value;
            } else if let Some((_, bound)) = series.rsplit_once("le=\"").filter(|_| series.starts_with(LATENCY)) {
                // `+Inf` becomes `u64::MAX`.
                let seconds = bound.trim_end_matches(['"', '}']).parse().unwrap_or(f64::INFINITY);
                *counters.buckets.entry((seconds * 1e6).round() as u64).or_default() += value;
            }
        }
        counters
    }
}

/// The traffic between two readings. A node whose counters fell has restarted or lost a partition, and is left out.
fn difference(previous: &BTreeMap<String, Counters>, current: &BTreeMap<String, Counters>) -> Option<Sample> {
    let pairs = current.iter().filter_map(|(address, new)| Some((previous.get(address)?, new)));
    let mut pairs = pairs.filter(|(old, new)| new.records >= old.records && new.bytes >= old.bytes).peekable();
    pairs.peek()?;
    let (mut records_per_second, mut bytes_per_second, mut buckets) = (0.0, 0.0, BTreeMap::<u64, f64>::new());
    for (old, new) in pairs {
        let seconds = new.at.duration_since(old.at).as_secs_f64();
        records_per_second += (new.records - old.records) / seconds;
        bytes_per_second += (new.bytes - old.bytes) / seconds;
        for (bound, count) in &new.buckets {
            *buckets.entry(*bound).or_default() += (count - old.buckets.get(bound).unwrap_or(&0.0)).max(0.0);
        }
    }
    let latency = quantile(&buckets, 0.5).zip(quantile(&buckets, 0.99));
    Some(Sample { at: Instant::now(), records_per_second, bytes_per_second, latency })
}

/// Interpolates within a bucket, as Prometheus does. Returns seconds.
fn quantile(buckets: &BTreeMap<u64, f64>, share: f64) -> Option<f64> {
    let rank = share * buckets.values().last().filter(|total| **total > 0.0)?;
    let (mut lower, mut below) = (0.0, 0.0);
    for (&bound, &count) in buckets.range(..u64::MAX) {
        let upper = bound as f64 / 1e6;
        if count >= rank {
            return Some(lower + (upper - lower) * (rank - below) / (count - below));
        }
        (lower, below) = (upper, count);
    }
    Some(lower)
}
