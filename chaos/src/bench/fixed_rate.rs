//! An open-loop load with a warm-up, which `steady`, `ladder`, `large` and `soak` share.

use std::future::Future;
use std::time::Duration;

use futures::future::try_join_all;

use super::harness::Harness;
use super::report::Report;
use crate::cluster::LocalProcess;
use crate::measure::usage::UsageMeter;
use crate::workload::{LoadSpec, LoadStats, LoadTracker, OpenLoop};
use crate::Error;

/// A rate is sustained if the last record has its outcome within this share of the duration after it was due.
const LATENESS_SHARE: f64 = 0.05;
/// The allowance of a short run, so that ordinary latency does not count as overload.
const LATENESS_MIN: Duration = Duration::from_millis(250);

/// Parameters of a load at a fixed rate.
#[derive(Clone, Debug)]
pub struct FixedRate {
    /// Records per second, over all producers.
    pub rate: f64,
    /// Number of producers. Each has its own client, and so its own connections.
    pub producers: u32,
    /// Payload size in bytes.
    pub size: usize,
    /// How long to publish before the measurement starts.
    pub warm_up: Duration,
    /// How long to measure.
    pub duration: Duration,
    /// Partitions of the topic.
    pub partitions: u32,
    /// Give each record an idempotency key.
    pub idempotency_keys: bool,
}

impl FixedRate {
    /// The number of records, including those of the warm-up.
    pub(super) fn records(&self) -> u64 {
        (self.rate * (self.warm_up + self.duration).as_secs_f64()).round().max(1.0) as u64
    }

    /// The longest time that the measurement takes if the cluster sustains the rate.
    fn longest_sustained(&self) -> Duration {
        self.duration + self.duration.mul_f64(LATENESS_SHARE).max(LATENESS_MIN)
    }

    /// Completes when a load that starts now can no longer count as sustained.
    pub(super) fn overdue(&self) -> impl Future<Output = ()> {
        tokio::time::sleep(self.warm_up + self.longest_sustained())
    }

    /// A report that lists these parameters.
    pub(super) fn report(&self, benchmark: &'static str) -> Report {
        let mut report = Report::new(benchmark);
        report.set("rate", self.rate);
        report.set("producers", self.producers);
        report.set("size", self.size);
        report.set("warm_up", self.warm_up.as_secs_f64());
        report.set("seconds", self.duration.as_secs_f64());
        report.set("partitions", self.partitions);
        report.set("idempotency_keys", self.idempotency_keys);
        report
    }
}

/// A load in progress.
pub(super) struct FixedRateRun<'a> {
    settings: &'a FixedRate,
    load: OpenLoop,
    processes: Vec<LocalProcess>,
}

impl<'a> FixedRateRun<'a> {
    /// `run_id` must differ from that of earlier loads on the topic.
    pub(super) async fn start(bench: &Harness, settings: &'a FixedRate, run_id: u64) -> Result<Self, Error> {
        let mut clients = try_join_all((1..settings.producers).map(|_| bench.access.connect())).await?;
        clients.push(bench.client.clone());
        let spec = LoadSpec {
            producers: settings.producers,
            idempotency_keys: settings.idempotency_keys,
            warm_up: settings.warm_up,
            ..LoadSpec::one_producer(&bench.topic, run_id, settings.size)
        };
        let processes = bench.view.processes().await?;
        let load = OpenLoop::start_on(&clients, spec, settings.rate, Some(settings.records())).await?;
        Ok(Self { settings, load, processes })
    }

    pub(super) fn tracker(&self) -> LoadTracker {
        self.load.tracker.clone()
    }

    /// Publishes until all records are sent or `stop` completes, and waits for their outcomes. Adds the throughput,
    /// the cost per record, and whether the rate was sustained to `report`.
    pub(super) async fn measure(&mut self, stop: impl Future<Output = ()>, report: &mut Report) {
        let (settings, tracker) = (self.settings, self.tracker());
        let mut meter = None;
        let complete = async {
            tokio::time::sleep_until((tracker.started() + settings.warm_up).into()).await;
            meter = Some(UsageMeter::start(self.processes.clone()));
            self.load.settled().await;
        };
        tokio::select! {
            () = complete => {}
            () = stop => {}
        }
        self.load.request_stop();
        self.load.settled().await;
        let elapsed = tracker.now().saturating_sub(settings.warm_up);
        let usage = meter.map(|meter| meter.read());
        let stats = tracker.stats();
        report.set_rates(stats.latency.count(), settings.size, elapsed, usage.as_ref());
        let all_acknowledged = stats.ledger.acknowledged() == settings.records();
        report.sustained = Some(all_acknowledged && elapsed <= settings.longest_sustained());
    }

    /// Returns the statistics. Every clone of the tracker must have been dropped.
    pub(super) async fn finish(self) -> Result<LoadStats, Error> {
        self.load.stop().await
    }
}
