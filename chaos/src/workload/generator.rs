//! Load generators. *Open loop*: record i is due at `start + i / rate` and its latency counts from that instant,
//! so a stall of the cluster cannot hide behind a generator that waits for it. *Closed loop*: so many records
//! in flight per producer, for throughput.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Client, OnGap, Pending, Producer, Receipt, Record, SendError};
use tokio::sync::mpsc;

use super::shape::Shape;
use super::source::{routes_of, Source};
use crate::audit::{Fate, Ledger, ANYWHERE};
use crate::measure::{Latency, Timeline};
use crate::Error;

/// The generator looks at the clock at least this often.
const RESOLUTION: Duration = Duration::from_micros(200);

/// What is known about a run, kept up to date while it goes on.
#[derive(Debug)]
pub struct Progress {
    /// Every record's fate.
    pub ledger: Ledger,
    /// Acknowledgement latency.
    pub latency: Latency,
    /// Per second, and the longest pause.
    pub timeline: Timeline,
    /// Texts of the first failures.
    pub failures: Vec<String>,
    /// Records that an open-loop load sent again.
    pub resent: u64,
    /// Of them, those that had met a leader that had released before they were sent.
    pub resent_late: u64,
    /// Set this to `Some` to log every acknowledgement from then on, in the order of arrival.
    pub acks: Option<Vec<Ack>>,
}

/// One acknowledgement. Times count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// When the record was due to be sent.
    pub due: Duration,
    /// When it was acknowledged.
    pub at: Duration,
    /// Its partition.
    pub partition: u32,
    /// The Raft term in which it was committed.
    pub epoch: u64,
}

/// A run's shared record.
#[derive(Clone, Debug)]
pub struct Run {
    start: Instant,
    progress: Arc<Mutex<Progress>>,
}

impl Run {
    fn new(run: u64) -> Self {
        let progress = Progress {
            ledger: Ledger::new(run),
            latency: Latency::default(),
            timeline: Timeline::default(),
            failures: Vec::new(),
            resent: 0,
            resent_late: 0,
            acks: None,
        };
        Self { start: Instant::now(), progress: Arc::new(Mutex::new(progress)) }
    }

    /// Looks at, or changes, what is known.
    ///
    /// # Panics
    /// If a holder panicked: then the account is not to be trusted.
    pub fn look(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder of the account panics")
    }

    /// Time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn sent(&self, index: u64) {
        let now = self.now();
        let mut progress = self.look();
        progress.ledger.sent(index);
        progress.timeline.sent(now);
    }

    fn settle(&self, index: u64, due: Duration, outcome: Result<Receipt, SendError>) {
        let now = self.now();
        let mut progress = self.look();
        match outcome {
            Ok(receipt) => {
                // A receipt without offset proves the commit, not the place: any place read back is right.
                let offset = receipt.offset.map_or(ANYWHERE, |offset| offset.0);
                progress.ledger.settle(index, Fate::Acknowledged { partition: receipt.partition.0, offset });
                progress.latency.record(now.saturating_sub(due));
                progress.timeline.acknowledged(now, receipt.partition.0, receipt.epoch);
                if let Some(acks) = &mut progress.acks {
                    acks.push(Ack { due, at: now, partition: receipt.partition.0, epoch: receipt.epoch.get() });
                }
            }
            Err(error) => {
                let fate = if error.decisive() { Fate::Refused } else { Fate::Unresolved };
                progress.ledger.settle(index, fate);
                progress.timeline.failed(now);
                if progress.failures.len() < 20 {
                    progress.failures.push(format!("record {index} at {now:.3?}: {error}"));
                }
            }
        }
    }

    /// The account, once every task of the run is done.
    ///
    /// # Errors
    /// A task still holds it.
    pub fn finish(self) -> Result<Progress, Error> {
        let progress = Arc::try_unwrap(self.progress).map_err(|_| Error::new("the load is still running"))?;
        progress.into_inner().map_err(|_| Error::new("the load's account was broken off"))
    }
}

async fn producer(client: &Client, shape: &Shape) -> Result<Producer, Error> {
    client
        .producer(shape.topic.as_str())
        // A given-up record must not stop its key: the run goes on through outages, and order is judged by the reader.
        .on_gap(OnGap::Continue)
        .build()
        .await
        .map_err(|refusal| Error::new(format!("cannot publish to {}: {refusal}", shape.topic)))
}

/// An open-loop load in progress.
pub struct OpenLoop {
    /// Its account.
    pub run: Run,
    stop: Arc<AtomicBool>,
    generator: std::thread::JoinHandle<()>,
    collector: tokio::task::JoinHandle<()>,
    done: tokio::sync::watch::Receiver<bool>,
}

impl OpenLoop {
    /// Starts publishing `rate` records a second from one producer, until [`Self::stop`] or `limit` records.
    ///
    /// # Errors
    /// The topic cannot be published to.
    pub async fn start(client: &Client, shape: Shape, rate: f64, limit: Option<u64>) -> Result<Self, Error> {
        if shape.producers != 1 || rate <= 0.0 || shape.keys == 0 {
            return Err(Error::new("an open-loop load has one producer, keys and a rate above 0"));
        }
        let producer = producer(client, &shape).await?;
        let (run, topic) = (Run::new(shape.run), shape.topic.clone());
        let stop = Arc::new(AtomicBool::new(false));
        // Bounded by the producer's own limit of records in flight.
        let (pendings, arrivals) = mpsc::unbounded_channel();
        let limit = limit.unwrap_or(u64::MAX);
        let pace = Pace { run: run.clone(), stop: stop.clone(), rate, limit };
        let source = Source::new(shape, 0, routes_of(client, &topic).as_deref());
        let runtime = tokio::runtime::Handle::current();
        let generator = std::thread::Builder::new()
            .name("load".to_owned())
            .spawn(move || {
                let _inside = runtime.enter();
                pace.generate(source, &producer, &pendings);
                // Not before every outcome is known: closing would give the rest up.
                runtime.block_on(async { producer.flush(OUTCOME_LIMIT).await });
                let mut account = pace.run.look();
                (account.resent, account.resent_late) = (producer.resent(), producer.resent_late());
            })
            .map_err(|e| Error::new(format!("cannot start the generator: {e}")))?;
        let (announce, done) = tokio::sync::watch::channel(false);
        let account = run.clone();
        let collector = tokio::spawn(async move {
            collect(account, arrivals).await;
            // Nobody may be listening.
            let _ = announce.send(true);
        });
        Ok(Self { run, stop, generator, collector, done })
    }

    /// Waits until the limit is published and every outcome is known; then [`Self::wait`] gives the account.
    pub async fn settled(&mut self) {
        // An error means that the collector is gone: `wait` tells why.
        let _ = self.done.wait_for(|done| *done).await;
    }

    /// Ends publishing and waits for every outcome.
    ///
    /// # Errors
    /// The generator broke off.
    pub async fn stop(self) -> Result<Progress, Error> {
        self.stop.store(true, Ordering::Relaxed);
        self.wait().await
    }

    /// Waits until the limit is published and every outcome is known.
    ///
    /// # Errors
    /// The generator broke off.
    pub async fn wait(self) -> Result<Progress, Error> {
        let Self { run, generator, collector, .. } = self;
        collector.await.map_err(|e| Error::new(format!("the collector broke off: {e}")))?;
        join(generator).await?;
        run.finish()
    }
}

async fn join(generator: std::thread::JoinHandle<()>) -> Result<(), Error> {
    tokio::task::spawn_blocking(move || generator.join())
        .await
        .map_err(|e| Error::new(format!("the generator broke off: {e}")))?
        .map_err(|_| Error::new("the generator broke off"))
}

/// Longer than a producer's deadline: every record has its outcome by then.
const OUTCOME_LIMIT: Duration = Duration::from_secs(60);

struct InFlight {
    index: u64,
    due: Duration,
    pending: Pending,
}

struct Pace {
    run: Run,
    stop: Arc<AtomicBool>,
    rate: f64,
    limit: u64,
}

impl Pace {
    fn due(&self, number: u64) -> Duration {
        #[allow(clippy::cast_precision_loss)]
        Duration::from_secs_f64(number as f64 / self.rate)
    }

    fn generate(&self, mut source: Source, producer: &Producer, pendings: &mpsc::UnboundedSender<InFlight>) {
        for number in 0..self.limit {
            // A generator that is behind never waits, so it must look for a stop request here too.
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let due = self.due(number);
            while let Some(ahead) = due.checked_sub(self.run.now()).filter(|ahead| !ahead.is_zero()) {
                if self.stop.load(Ordering::Relaxed) {
                    return;
                }
                std::thread::sleep(ahead.min(Duration::from_millis(5)));
            }
            let (index, record) = source.make(due);
            self.run.sent(index);
            if !self.admit(index, due, record, producer, pendings) {
                return;
            }
        }
    }

    /// Hands one record over, waiting for room; its latency goes on counting. False when told to stop.
    fn admit(
        &self,
        index: u64,
        due: Duration,
        mut record: Record,
        producer: &Producer,
        pendings: &mpsc::UnboundedSender<InFlight>,
    ) -> bool {
        loop {
            match producer.try_send(record) {
                Ok(pending) => return pendings.send(InFlight { index, due, pending }).is_ok(),
                Err(rejected) if rejected.refusal.reason == quorate_client::Reason::Busy => {
                    // Only a full producer makes a record wait; told to stop meanwhile, it was never admitted.
                    if self.stop.load(Ordering::Relaxed) {
                        self.run.settle(index, due, Err(SendError::refused(rejected.refusal)));
                        return false;
                    }
                    record = rejected.record;
                    std::thread::sleep(RESOLUTION);
                }
                Err(rejected) => {
                    self.run.settle(index, due, Err(SendError::refused(rejected.refusal)));
                    return true;
                }
            }
        }
    }
}

/// Notes outcomes as they come, until the generator is done and nothing is in flight.
async fn collect(run: Run, mut arrivals: mpsc::UnboundedReceiver<InFlight>) {
    let mut waiting = FuturesUnordered::new();
    let mut open = true;
    while open || !waiting.is_empty() {
        tokio::select! {
            biased;
            Some((index, due, outcome)) = waiting.next(), if !waiting.is_empty() => run.settle(index, due, outcome),
            arrival = arrivals.recv(), if open => match arrival {
                Some(InFlight { index, due, pending }) => waiting.push(async move { (index, due, pending.await) }),
                None => open = false,
            },
        }
    }
}

/// Closed loop: each producer keeps `in_flight` records in flight for `time`, then all outcomes are awaited.
/// Latency counts from the hand-over. The producers are spread over the clients, each of which has connections of its own.
///
/// # Errors
/// The topic cannot be published to.
pub async fn closed_loop(clients: &[Client], shape: Shape, in_flight: usize, time: Duration) -> Result<Closed, Error> {
    let mut producers = Vec::new();
    for client in clients.iter().cycle().take(shape.producers as usize) {
        producers.push(producer(client, &shape).await?);
    }
    let routes = clients.first().and_then(|client| routes_of(client, &shape.topic));
    let (run, topic) = (Run::new(shape.run), routes);
    let mut tasks = Vec::new();
    for (number, producer) in (0..).zip(producers) {
        let source = Source::new(shape.clone(), number, topic.as_deref());
        tasks.push(tokio::spawn(keep_in_flight(run.clone(), source, producer, in_flight, time)));
    }
    for task in tasks {
        task.await.map_err(|e| Error::new(format!("a producer broke off: {e}")))?;
    }
    Ok(Closed { took: run.now(), progress: run.finish()? })
}

/// A finished closed-loop run.
#[derive(Debug)]
pub struct Closed {
    /// Its account.
    pub progress: Progress,
    /// Time from the first send to the last outcome.
    pub took: Duration,
}

async fn keep_in_flight(run: Run, mut source: Source, producer: Producer, in_flight: usize, time: Duration) {
    let mut waiting = FuturesUnordered::new();
    loop {
        while waiting.len() < in_flight && run.now() < time {
            let due = run.now();
            let (index, record) = source.make(due);
            run.sent(index);
            match producer.send(record).await {
                Ok(pending) => waiting.push(async move { (index, due, pending.await) }),
                Err(error) => run.settle(index, due, Err(error)),
            }
        }
        match waiting.next().await {
            Some((index, due, outcome)) => run.settle(index, due, outcome),
            None => break,
        }
    }
    producer.close(OUTCOME_LIMIT).await;
}
