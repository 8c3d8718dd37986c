//! Benchmarks: a load, an audit of every record, and figures beside the machine's own limits.

mod beside;
mod catch_up;
mod failover;
mod fault;
mod keys;
mod neighbours;
mod objectives;
mod outage;
mod outcome;
mod page_cache;
mod partitions;
pub mod plot;
mod publish;
mod quiet;
mod report;
mod steady;
mod stuck;
pub mod timelines;
mod write_back;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reason, Retention};
use rand::Rng;

pub use catch_up::{catch_up, CatchUpFigures, CatchUpSettings};
pub use failover::{failover, FailoverSettings};
pub use fault::{Fault, Ground};
pub use keys::{keys, KeysFigures, KeysSettings};
pub use neighbours::{neighbours, NeighboursFigures, NeighboursSettings};
pub use outage::{outage, OutageFigures, OutageSettings};
pub use outcome::{longest_answer, outcome, OutcomeFigures, Strike};
pub use partitions::{partitions, PartitionsFigures, PartitionsSettings};
pub use publish::{publish, PublishSettings};
pub use quiet::{quiet, Burden, QuietFigures, QuietSettings};
pub use report::{FailoverFigures, Report};
pub use steady::{steady, SteadySettings};
pub use stuck::{stuck, StuckFigures, StuckSettings};
pub use write_back::{write_back, WriteBackFigures, WriteBackSettings};

use crate::cluster::{connect, Cluster, Launch, View, SMALL_LOG};
use crate::layout::{Files, NODES};
use crate::load::{OpenLoop, Progress, Shape};
use crate::probe::{machine, Machine};
use crate::proc::{cpu_by_thread, cpu_of, signal_all, ProcessId, Signal};
use crate::reader::{read_back, read_between, Positions};
use crate::volume::{unavailable, Volume};
use crate::Error;

/// Which cluster to measure.
#[derive(Clone, Debug)]
pub enum Target {
    /// One that runs already, by its observers.
    Running(Vec<String>),
    /// A private one, in a temporary directory, gone afterwards.
    Private(Launch),
}

impl Target {
    /// What a private one is started from. `why` names what is done to the cluster that nobody else may use.
    fn private(&self, why: &str) -> Result<&Launch, Error> {
        match self {
            Self::Private(launch) => Ok(launch),
            Self::Running(_) => {
                let what = "that needs a private cluster; stop the running one, or name no observers";
                Err(Error::new(format!("{why}: {what}")))
            }
        }
    }
}

/// Where progress is told; nothing of it is part of the result.
pub type Tell<'a> = &'a (dyn Fn(&str) + Sync);

/// A cluster to measure, with a client and a topic of its own.
pub struct Bench {
    /// Client of the load.
    pub client: Client,
    /// Looks at the cluster.
    pub view: View,
    /// The topic, made for this benchmark.
    pub topic: String,
    /// Number of the run.
    pub run: u64,
    /// The machine's limits.
    pub machine: Machine,
    observers: Vec<String>,
    cluster: Option<Cluster>,
}

/// MiB of a log on a file system of its own: the log itself takes 64 to 96, as much waits for its removal where the disk is slow, and a
/// node wants 128 to stay free. The image is a sparse file.
const LOG_VOLUME: u64 = 1_024;

/// Records a second: more than any cluster takes, so that the producer is always full.
const AS_FAST_AS_IT_GOES: f64 = 1e6;

impl Bench {
    /// Measures the machine, connects or starts a cluster, makes a topic and waits until it is whole.
    ///
    /// # Errors
    /// Whatever fails of it.
    pub async fn prepare(target: Target, partitions: u32, tell: Tell<'_>) -> Result<Self, Error> {
        match target {
            Target::Running(observers) => Self::prepare_with(observers, None, partitions, tell).await,
            Target::Private(launch) => {
                Self::prepare_private(move || Cluster::start_with(launch, "2s"), partitions, tell).await
            }
        }
    }

    /// The same with the write-ahead log of each data node and observer on a file system of its own, which can be frozen.
    ///
    /// # Errors
    /// It is not a private cluster, this process may not mount, or whatever fails of it.
    pub async fn prepare_on_volumes(target: Target, partitions: u32, tell: Tell<'_>) -> Result<Self, Error> {
        let Target::Private(launch) = target else {
            let what = "a disk that hangs needs a private cluster, whose logs lie on file systems of their own";
            return Err(Error::new(format!("{what}: stop the running one, or name no observers")));
        };
        if launch.wal_size != SMALL_LOG {
            let what = format!("a log that can be made to hang has {LOG_VOLUME} MiB, too little for one of production");
            return Err(Error::new(format!("{what}: leave --wal-size out")));
        }
        if let Some(why) = unavailable() {
            return Err(Error::new(format!("a disk cannot be made to hang here: {why}")));
        }
        let mount = |files: &Files| {
            let nodes = (1..=NODES).map(|id| format!("node-{id}"));
            let all = nodes.chain((1..=NODES).map(|id| format!("observer-{id}")));
            all.map(|name| Volume::on_disk(&files.data(&name).join("wal"), LOG_VOLUME).map(Arc::new)).collect()
        };
        Self::prepare_private(move || Cluster::start_on(launch, "2s", mount), partitions, tell).await
    }

    /// The same with each data node on a network host of its own, which can be cut off.
    ///
    /// # Errors
    /// It is not a private cluster, this process may not make networks or is not in one of its own, or whatever fails of
    /// it.
    pub async fn prepare_on_networks(target: Target, partitions: u32, tell: Tell<'_>) -> Result<Self, Error> {
        let Target::Private(launch) = target else {
            let what = "a host that is cut off needs a private cluster, whose nodes are in networks of their own";
            return Err(Error::new(format!("{what}: stop the running one, or name no observers")));
        };
        Self::prepare_private(move || Cluster::start_on_networks(launch, "2s"), partitions, tell).await
    }

    /// The private cluster's disk, else the disk that the user works on.
    #[must_use]
    pub fn place(&self) -> &Path {
        place_of(self.cluster.as_ref())
    }

    /// The private cluster, to be given back by [`Self::put_cluster`].
    ///
    /// # Errors
    /// It is none.
    pub fn take_cluster(&mut self) -> Result<Cluster, Error> {
        self.cluster.take().ok_or_else(|| Error::new("this is no private cluster"))
    }

    /// Gives the private cluster back.
    pub fn put_cluster(&mut self, cluster: Cluster) {
        self.cluster = Some(cluster);
    }

    /// The file systems of all logs that have one of their own.
    #[must_use]
    pub fn log_volumes(&self) -> Vec<Arc<Volume>> {
        self.cluster.as_ref().map(|cluster| cluster.volumes().to_vec()).unwrap_or_default()
    }

    async fn prepare_private(
        start: impl FnOnce() -> Result<Cluster, Error> + Send + 'static,
        partitions: u32,
        tell: Tell<'_>,
    ) -> Result<Self, Error> {
        tell("starting a private cluster");
        let started = tokio::task::spawn_blocking(start).await;
        let started = started.map_err(|e| Error::new(format!("starting the cluster: {e}")))??;
        Self::prepare_with(started.observers(), Some(started), partitions, tell).await
    }

    async fn prepare_with(
        observers: Vec<String>,
        cluster: Option<Cluster>,
        partitions: u32,
        tell: Tell<'_>,
    ) -> Result<Self, Error> {
        tell("measuring the machine's limits");
        let machine = machine(place_of(cluster.as_ref())).await?;
        let client = connect(&observers).await?;
        let run: u64 = rand::rng().random();
        let topic = format!("bench-{run:016x}");
        create_topic(&client, &topic, partitions).await?;
        let view = View::new(&client);
        for partition in 0..partitions {
            view.healthy(&topic, partition).await?;
        }
        Ok(Self { client, view, topic, run, machine, observers, cluster })
    }

    /// Reads everything back through a client of its own and closes the account into `report`.
    ///
    /// # Errors
    /// The topic cannot be read.
    pub async fn audit(&self, from: &Positions, progress: Progress, report: &mut Report) -> Result<(), Error> {
        let Progress { mut ledger, latency, timeline, failures, .. } = progress;
        let reader = connect(&self.observers).await?;
        let to_end = read_back(&reader, &self.topic, from, &mut ledger).await?;
        let (audit, complaints) = ledger.close(to_end);
        report.audit = audit;
        report.set("topic", self.topic.as_str());
        report.findings.extend(failures);
        report.findings.extend(complaints);
        report.latency_ms = latency.summary();
        report.zero_ack_seconds = timeline.zero_ack_seconds();
        report.longest_gap_ms = crate::measure::ms(timeline.longest_gap().length());
        report.timeline = timeline.seconds().to_vec();
        report.machine = self.machine;
        Ok(())
    }

    /// Adds the account of one more load to a report that has its own.
    async fn audit_also(
        &self,
        topic: &str,
        from: &Positions,
        to: &Positions,
        progress: Progress,
        report: &mut Report,
    ) -> Result<(), Error> {
        let Progress { mut ledger, failures, .. } = progress;
        let whole = read_between(&connect(&self.observers).await?, topic, from, to, &mut ledger).await?;
        let (audit, complaints) = ledger.close(whole);
        report.audit.add(&audit);
        report.findings.extend(failures.into_iter().chain(complaints));
        Ok(())
    }

    /// Publishes so many bytes of payload as fast as it goes.
    async fn fill(&self, shape: Shape, bytes: u64, tell: Tell<'_>) -> Result<Progress, Error> {
        let records = bytes.div_ceil(shape.size as u64).max(1);
        let mut load = OpenLoop::start(&self.client, shape, AS_FAST_AS_IT_GOES, Some(records)).await?;
        loop {
            tell(&format!("filling: {} of {records} records", load.run.look().ledger.acknowledged()));
            if tokio::time::timeout(Duration::from_secs(10), load.settled()).await.is_ok() {
                return load.wait().await;
            }
        }
    }

    /// Stops the hosts of these data nodes for so long: when that began, and when it ended.
    async fn stand_still(&self, nodes: &[u64], time: Duration) -> Result<(Instant, Instant), Error> {
        let mut processes = Vec::new();
        for id in nodes {
            processes.extend([self.view.supervisor(*id).await?, self.view.pid("server", *id).await?]);
        }
        let began = Instant::now();
        let stopped = signal_all(&processes, Signal::STOP);
        if stopped.is_ok() {
            tokio::time::sleep(time).await;
        }
        let ended = Instant::now();
        // The nodes first: their supervisors would take stopped ones for alive all the same.
        processes.reverse();
        signal_all(&processes, Signal::CONT)?;
        stopped.map(|()| (began, ended))
    }

    /// Most memory that a data node ever had, 10⁶ bytes.
    async fn node_memory(&self) -> Result<f64, Error> {
        let most = |pid: ProcessId| -> Option<f64> {
            let text = std::fs::read_to_string(format!("/proc/{}/status", pid.0)).ok()?;
            let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
            line.trim().trim_end_matches(" kB").parse::<f64>().ok().map(|kib| (kib * 1.024 / 100.0).round() / 10.0)
        };
        let nodes = self.view.processes().await?;
        Ok(nodes.into_iter().filter(|(role, _)| *role == "server").filter_map(|(_, pid)| most(pid)).fold(0.0, f64::max))
    }

    /// Starts to count what all processes spend.
    ///
    /// # Errors
    /// The observers do not answer.
    pub async fn meter(&self) -> Result<Meter, Error> {
        let mut pids = vec![("client", ProcessId::own())];
        for (role, pid) in self.view.processes().await? {
            pids.push((role, pid));
        }
        let before = Spent::now(&pids);
        Ok(Meter { pids, before })
    }
}

fn place_of(cluster: Option<&Cluster>) -> &Path {
    cluster.map_or_else(|| Path::new("."), |cluster| cluster.files().root.as_path())
}

/// The keys that each of so many partitions remembers; `None`: the usual million, which a node does not promise to a thousand.
fn keys_of_each(partitions: u32) -> Option<u32> {
    (partitions > 100).then(|| 100_000_000 / partitions)
}

async fn create_topic(client: &Client, topic: &str, partitions: u32) -> Result<(), Error> {
    let kept = Retention { keys: keys_of_each(partitions), ..Retention::default() };
    match client.admin().create_topic_keeping(topic, partitions, kept).await {
        Ok(_) => Ok(()),
        Err(refusal) if refusal.reason == Reason::AlreadyExists => Ok(()),
        Err(refusal) => Err(Error::new(format!("cannot create topic {topic}: {refusal}"))),
    }
}

/// CPU time and bytes written of the cluster's processes and this one, from one moment to another.
#[derive(Debug)]
pub struct Meter {
    pids: Vec<(&'static str, ProcessId)>,
    before: Spent,
}

/// What processes have used up.
#[derive(Clone, Debug, Default)]
pub struct Spent {
    /// CPU time of all.
    pub cpu: Duration,
    /// Bytes that they caused to be written to storage.
    pub written: u64,
    /// CPU time by `role/thread name`, equal names together.
    pub threads: BTreeMap<String, Duration>,
}

impl Spent {
    fn now(pids: &[(&'static str, ProcessId)]) -> Self {
        let mut spent = Self::default();
        for (role, pid) in pids {
            spent.cpu += cpu_of(&[*pid]);
            spent.written += written_by(*pid);
            for (thread, cpu) in cpu_by_thread(*pid) {
                *spent.threads.entry(format!("{role}/{thread}")).or_default() += cpu;
            }
        }
        spent
    }
}

impl Meter {
    /// What was spent since the start.
    #[must_use]
    pub fn read(&self) -> Spent {
        let mut spent = Spent::now(&self.pids);
        spent.cpu = spent.cpu.saturating_sub(self.before.cpu);
        spent.written = spent.written.saturating_sub(self.before.written);
        for (thread, cpu) in &mut spent.threads {
            let before = self.before.threads.get(thread).copied().unwrap_or_default();
            *cpu = cpu.saturating_sub(before);
        }
        spent
    }
}

/// Bytes that a process caused to be written to storage.
fn written_by(pid: ProcessId) -> u64 {
    let read = || -> Option<u64> {
        let text = std::fs::read_to_string(format!("/proc/{}/io", pid.0)).ok()?;
        text.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.trim().parse().ok()
    };
    read().unwrap_or_default()
}
