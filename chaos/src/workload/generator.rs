//! The load generators.
//!
//! - *Open loop*: record `i` is due at `start + i / rate`, and its latency counts from then. This avoids coordinated
//!   omission: a generator that waits for the cluster would hide its stalls.
//! - *Closed loop*: each producer keeps a fixed number of records in flight, to measure throughput.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use quorate_client::{Client, DeliveryFuture, OnGap, Producer, Receipt, Record, SendError};
use tokio::sync::mpsc;

use super::source::{routes_of, RecordSource};
use super::spec::LoadSpec;
use crate::audit::{Ledger, RecordState, UNKNOWN_OFFSET};
use crate::measure::{Gap, Latency, Pauses, Timeline};
use crate::Error;

/// How often the generator retries while the producer's buffer is full.
const RETRY_INTERVAL: Duration = Duration::from_micros(200);

/// The statistics of a load. They are updated while it runs.
#[derive(Debug)]
pub struct LoadStats {
    /// The outcome of every record.
    pub ledger: Ledger,
    /// Acknowledgement latency after the warm-up.
    pub latency: Latency,
    /// The highest such latency since this field was last reset.
    pub worst_latency: Duration,
    /// The periods after the warm-up in which records waited too long for their outcome.
    pub pauses: Pauses,
    /// Counts per second, and gaps.
    pub timeline: Timeline,
    /// The first error messages.
    pub failures: Vec<String>,
    /// Records that an open-loop load sent again.
    pub resent: u64,
    /// Those of them that were first sent after the old leader had released its lease.
    pub resent_after_release: u64,
    /// Set this to `Some` to log every acknowledgement from then on, in the order of arrival.
    pub acks: Option<Vec<Ack>>,
}

/// One acknowledgement. Times count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// The record's number in the load.
    pub index: u64,
    /// When the record was due to be sent.
    pub due: Duration,
    /// When it was acknowledged.
    pub at: Duration,
    /// Its partition.
    pub partition: u32,
    /// The Raft term in which it was committed.
    pub epoch: u64,
}

/// Shared access to the clock and the statistics of a running load.
#[derive(Clone, Debug)]
pub struct LoadTracker {
    start: Instant,
    warm_up: Duration,
    stats: Arc<Mutex<LoadStats>>,
}

impl LoadTracker {
    fn new(spec: &LoadSpec) -> Self {
        let stats = LoadStats {
            ledger: Ledger::new(spec.run_id),
            latency: Latency::default(),
            worst_latency: Duration::ZERO,
            pauses: Pauses::default(),
            timeline: Timeline::default(),
            failures: Vec::new(),
            resent: 0,
            resent_after_release: 0,
            acks: None,
        };
        Self { start: Instant::now(), warm_up: spec.warm_up, stats: Arc::new(Mutex::new(stats)) }
    }

    /// Locks the statistics.
    ///
    /// # Panics
    /// A thread panicked while it held the lock.
    pub fn stats(&self) -> MutexGuard<'_, LoadStats> {
        self.stats.lock()
    }

    /// When the load started.
    #[must_use]
    pub fn started(&self) -> Instant {
        self.start
    }

    /// Time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn sent(&self, index: u64) {
        let now = self.now();
        let mut stats = self.stats();
        stats.ledger.sent(index);
        stats.timeline.sent(now);
    }

    fn settle(&self, index: u64, due: Duration, outcome: Result<Receipt, SendError>) {
        let now = self.now();
        let mut stats = self.stats();
        let (measured, wait) = (now >= self.warm_up, Gap { from: due, to: now });
        if measured {
            stats.pauses.record(wait);
        }
        match outcome {
            Ok(receipt) => {
                // A receipt without an offset proves only the commit, so the audit accepts any offset.
                let offset = receipt.offset.map_or(UNKNOWN_OFFSET, |offset| offset.0);
                stats.ledger.settle(index, RecordState::Acknowledged { partition: receipt.partition.0, offset });
                if measured {
                    stats.latency.record(wait.length());
                    stats.worst_latency = stats.worst_latency.max(wait.length());
                }
                stats.timeline.acknowledged(now, receipt.partition.0, receipt.leader_epoch);
                if let Some(acks) = &mut stats.acks {
                    let (partition, epoch) = (receipt.partition.0, receipt.leader_epoch.get());
                    acks.push(Ack { index, due, at: now, partition, epoch });
                }
            }
            Err(error) => {
                let state = if error.is_definite() { RecordState::Refused } else { RecordState::Unresolved };
                stats.ledger.settle(index, state);
                stats.timeline.failed(now);
                if stats.failures.len() < 20 {
                    stats.failures.push(format!("record {index} at {now:.3?}: {error}"));
                }
            }
        }
    }

    /// Returns the final statistics.
    ///
    /// # Errors
    /// Another clone of the tracker still exists.
    pub fn finish(self) -> Result<LoadStats, Error> {
        let stats = Arc::try_unwrap(self.stats).map_err(|_| Error::new("the load is still running"))?;
        Ok(stats.into_inner())
    }
}

async fn producer(client: &Client, spec: &LoadSpec) -> Result<Producer, Error> {
    client
        .producer(spec.topic.as_str())
        // An abandoned record must not halt its key: the load continues through outages, and the audit checks the
        // order.
        .on_gap(OnGap::Continue)
        .build()
        .await
        .map_err(|refusal| Error::new(format!("cannot publish to {}: {refusal}", spec.topic)))
}

/// The producers of a load, distributed over the clients, each with the source of its records.
async fn producers(clients: &[Client], spec: &LoadSpec) -> Result<Vec<(RecordSource, Producer)>, Error> {
    if spec.keys == 0 {
        return Err(Error::new("a load needs at least one key"));
    }
    let mut producers = Vec::new();
    for (number, client) in (0..spec.producers).zip(clients.iter().cycle()) {
        let producer = producer(client, spec).await?;
        let routes = routes_of(client, &spec.topic);
        producers.push((RecordSource::new(spec.clone(), number, routes.as_deref()), producer));
    }
    Ok(producers)
}

/// An open-loop load in progress.
pub struct OpenLoop {
    /// Its clock and statistics.
    pub tracker: LoadTracker,
    stop: Arc<AtomicBool>,
    generator: std::thread::JoinHandle<()>,
    collector: tokio::task::JoinHandle<()>,
    done: tokio::sync::watch::Receiver<bool>,
}

impl OpenLoop {
    /// Publishes `rate` records per second, until [`Self::stop`] or until `limit` records are sent.
    ///
    /// # Errors
    /// The producer cannot be created.
    pub async fn start(client: &Client, spec: LoadSpec, rate: f64, limit: Option<u64>) -> Result<Self, Error> {
        Self::start_on(std::slice::from_ref(client), spec, rate, limit).await
    }

    /// As [`Self::start`], with the producers distributed over `clients`. They take turns, and share the rate.
    ///
    /// # Errors
    /// A producer cannot be created.
    pub async fn start_on(clients: &[Client], spec: LoadSpec, rate: f64, limit: Option<u64>) -> Result<Self, Error> {
        let mut producers = producers(clients, &spec).await?;
        if producers.is_empty() || rate <= 0.0 {
            return Err(Error::new("an open-loop load needs at least one producer and a rate above 0"));
        }
        let tracker = LoadTracker::new(&spec);
        let stop = Arc::new(AtomicBool::new(false));
        // Bounded by the producer's own limit of records in flight.
        let (in_flight_tx, in_flight_rx) = mpsc::unbounded_channel();
        let limit = limit.unwrap_or(u64::MAX);
        let pacer = Generator { tracker: tracker.clone(), stop: stop.clone(), rate, limit };
        let runtime = tokio::runtime::Handle::current();
        let generator = std::thread::Builder::new()
            .name("load".to_owned())
            .spawn(move || {
                let _runtime = runtime.enter();
                pacer.generate(&mut producers, &in_flight_tx);
                // Wait for every outcome, because dropping the producer would abandon the records in flight.
                for (_, producer) in &producers {
                    runtime.block_on(async { producer.flush(OUTCOME_TIMEOUT).await });
                    let mut shared = pacer.tracker.stats();
                    shared.resent += producer.retries();
                    shared.resent_after_release += producer.retries_after_handoff();
                }
            })
            .map_err(|e| Error::new(format!("cannot start the generator: {e}")))?;
        let (done_tx, done) = tokio::sync::watch::channel(false);
        let shared = tracker.clone();
        let collector = tokio::spawn(async move {
            collect(shared, in_flight_rx).await;
            // The receiver may have been dropped.
            let _ = done_tx.send(true);
        });
        Ok(Self { tracker, stop, generator, collector, done })
    }

    /// Waits until `limit` records are sent and have an outcome. [`Self::wait`] then returns the statistics.
    pub async fn settled(&mut self) {
        // An error means that the collector panicked, which `wait` reports.
        let _ = self.done.wait_for(|done| *done).await;
    }

    /// Stops publishing. The records in flight still get their outcomes.
    pub fn request_stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops publishing, and waits for every outcome.
    ///
    /// # Errors
    /// The generator panicked.
    pub async fn stop(self) -> Result<LoadStats, Error> {
        self.request_stop();
        self.wait().await
    }

    /// Waits until `limit` records are sent and have an outcome.
    ///
    /// # Errors
    /// The generator panicked.
    pub async fn wait(self) -> Result<LoadStats, Error> {
        let Self { tracker, generator, collector, .. } = self;
        collector.await.map_err(|e| Error::new(format!("the collector panicked: {e}")))?;
        join(generator).await?;
        tracker.finish()
    }
}

async fn join(generator: std::thread::JoinHandle<()>) -> Result<(), Error> {
    tokio::task::spawn_blocking(move || generator.join())
        .await
        .map_err(|e| Error::new(format!("the generator panicked: {e}")))?
        .map_err(|_| Error::new("the generator panicked"))
}

/// Exceeds a producer's deadline, so every record has an outcome by then.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);

struct InFlight {
    index: u64,
    due: Duration,
    pending: DeliveryFuture,
}

struct Generator {
    tracker: LoadTracker,
    stop: Arc<AtomicBool>,
    rate: f64,
    limit: u64,
}

impl Generator {
    fn due(&self, number: u64) -> Duration {
        #[allow(clippy::cast_precision_loss)]
        Duration::from_secs_f64(number as f64 / self.rate)
    }

    fn generate(&self, producers: &mut [(RecordSource, Producer)], in_flight_tx: &mpsc::UnboundedSender<InFlight>) {
        for (number, turn) in (0..self.limit).zip((0..producers.len()).cycle()) {
            // A generator that is behind never waits, so it must check for a stop request here too.
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let due = self.due(number);
            while let Some(ahead) = due.checked_sub(self.tracker.now()).filter(|ahead| !ahead.is_zero()) {
                if self.stop.load(Ordering::Relaxed) {
                    return;
                }
                std::thread::sleep(ahead.min(Duration::from_millis(5)));
            }
            let (source, producer) = &mut producers[turn];
            let (index, record) = source.next_record(due);
            self.tracker.sent(index);
            if !self.admit(index, due, record, producer, in_flight_tx) {
                return;
            }
        }
    }

    /// Sends one record, and retries while the producer is full. Its latency keeps counting. Returns false if the load
    /// was stopped.
    fn admit(
        &self,
        index: u64,
        due: Duration,
        mut record: Record,
        producer: &Producer,
        in_flight_tx: &mpsc::UnboundedSender<InFlight>,
    ) -> bool {
        loop {
            match producer.try_send(record) {
                Ok(pending) => return in_flight_tx.send(InFlight { index, due, pending }).is_ok(),
                Err(rejected) if rejected.refusal.reason == quorate_client::Reason::Busy => {
                    // The producer never accepted the record, so it counts as refused.
                    if self.stop.load(Ordering::Relaxed) {
                        self.tracker.settle(index, due, Err(SendError::refused(rejected.refusal)));
                        return false;
                    }
                    record = rejected.record;
                    std::thread::sleep(RETRY_INTERVAL);
                }
                Err(rejected) => {
                    self.tracker.settle(index, due, Err(SendError::refused(rejected.refusal)));
                    return true;
                }
            }
        }
    }
}

/// Records outcomes as they arrive, until the generator has finished and nothing is in flight.
async fn collect(tracker: LoadTracker, mut in_flight_rx: mpsc::UnboundedReceiver<InFlight>) {
    let mut waiting = FuturesUnordered::new();
    let mut open = true;
    while open || !waiting.is_empty() {
        tokio::select! {
            biased;
            Some((index, due, outcome)) = waiting.next(), if !waiting.is_empty() => tracker.settle(index, due, outcome),
            arrival = in_flight_rx.recv(), if open => match arrival {
                Some(InFlight { index, due, pending }) => waiting.push(async move { (index, due, pending.await) }),
                None => open = false,
            },
        }
    }
}

/// Each producer keeps `in_flight` records in flight for `duration`, and then waits for their outcomes. Latency counts
/// from the send. The producers are distributed over the clients.
///
/// # Errors
/// A producer cannot be created.
pub async fn closed_loop(
    clients: &[Client],
    spec: LoadSpec,
    in_flight: usize,
    duration: Duration,
) -> Result<ClosedLoopResult, Error> {
    let producers = producers(clients, &spec).await?;
    let tracker = LoadTracker::new(&spec);
    let mut tasks = Vec::new();
    for (source, producer) in producers {
        tasks.push(tokio::spawn(keep_in_flight(tracker.clone(), source, producer, in_flight, duration)));
    }
    for task in tasks {
        task.await.map_err(|e| Error::new(format!("a producer panicked: {e}")))?;
    }
    Ok(ClosedLoopResult { elapsed: tracker.now(), stats: tracker.finish()? })
}

/// A finished closed-loop run.
#[derive(Debug)]
pub struct ClosedLoopResult {
    /// The statistics.
    pub stats: LoadStats,
    /// Time from the first send to the last outcome.
    pub elapsed: Duration,
}

async fn keep_in_flight(
    tracker: LoadTracker,
    mut source: RecordSource,
    producer: Producer,
    in_flight: usize,
    duration: Duration,
) {
    let mut waiting = FuturesUnordered::new();
    loop {
        while waiting.len() < in_flight && tracker.now() < duration {
            let due = tracker.now();
            let (index, record) = source.next_record(due);
            tracker.sent(index);
            match producer.send(record).await {
                Ok(pending) => waiting.push(async move { (index, due, pending.await) }),
                Err(error) => tracker.settle(index, due, Err(error)),
            }
        }
        match waiting.next().await {
            Some((index, due, outcome)) => tracker.settle(index, due, outcome),
            None => break,
        }
    }
    producer.close(OUTCOME_TIMEOUT).await;
}
