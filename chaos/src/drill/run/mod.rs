//! Runs one drill and returns its report.
//!
//! ```text
//!   undo leftovers ─► guards ─► cluster lock ─► canary load ─► scenario ─► read back ─► check partitions ─► verdict
//! ```

mod canary;
mod checks;
mod cluster_lock;
mod consumers;
mod diagnostics;
mod evidence;
mod guards;
mod injector;
mod journal;
mod measurements;
mod monitor;
mod scenario;
mod tiering;
mod topology;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_client::Client;

use cluster_lock::{Attempt, ClusterLock};
use consumers::Consumers;
use guards::check_machine;
pub use guards::reserved_time;
use quorate_ops::dev_layout::{FileLayout, NODES};

use super::config::Config;
use super::plan::{ClusterKind, Plan, Requirement, WEEKLY};
use super::report::{Check, Report, Skip, SkipCause};
use crate::audit::end_offsets;
use crate::cluster::store::{PrivateStore, StoreLocation};
use crate::cluster::volume::Volume;
use crate::cluster::{network, Cluster, ClusterAccess, LaunchOptions};
use crate::kafka::{self, KafkaLoad};
use crate::measure::ms;
use crate::workload::{LoadSpec, OpenLoop, DEFAULT_KEYS};
use crate::Error;
use injector::Injector;
use journal::Journal;
use measurements::AckLog;
use monitor::Monitor;
use scenario::{Outcome, Scenario};
use topology::Topology;

/// Size of each file system of a private cluster with disk faults, in MiB. The images are sparse files.
const VOLUME_MIB: u64 = 1_024;
/// Time for a private cluster to become fully healthy after its start.
const PRIVATE_START_TIMEOUT: Duration = Duration::from_secs(60);

/// What all drills of one invocation share.
pub struct Runner<'a> {
    /// `chaos.toml`.
    pub config: &'a Config,
    /// The installed cluster.
    pub installed: &'a ClusterAccess,
    /// The library directory, which holds the undo journal. It must exist, except for a dry run.
    pub library: &'a Path,
    /// The `quorate` binary, for private clusters and for consumers.
    pub binary: &'a Path,
    /// Whether a private cluster uses TLS and ACLs.
    pub secure: bool,
    /// Where a plan with a tiered canary topic creates its object store.
    pub object_store: &'a StoreLocation,
    /// Set from outside to end the drill early. The drill undoes its fault first.
    pub interrupt: &'a AtomicBool,
    /// Receives a line for each step.
    pub progress: &'a (dyn Fn(&str) + Sync),
}

/// The cluster and the canary topic, prepared for one drill.
struct Stage<'a> {
    client: &'a Client,
    access: &'a ClusterAccess,
    topic: &'a str,
    partitions: u32,
    consumers: Option<&'a Consumers>,
    kafka: Option<KafkaLoad>,
    lock: Option<&'a ClusterLock>,
}

/// Why a drill injected no fault.
#[derive(Debug)]
pub enum NotStarted {
    /// The plan or the configuration does not fit the cluster. The error names the key.
    Invalid(Error),
    /// A guard stopped the drill.
    Skipped(Skip),
}

impl From<Skip> for NotStarted {
    fn from(skip: Skip) -> Self {
        Self::Skipped(skip)
    }
}

fn unhealthy(error: Error) -> NotStarted {
    SkipCause::Unhealthy.because(error).into()
}

fn unsupported(error: Error) -> NotStarted {
    SkipCause::Unsupported.because(error).into()
}

fn busy(holder: &str) -> NotStarted {
    SkipCause::Busy.because(format!("another drill is running ({holder})")).into()
}

impl Runner<'_> {
    /// Runs a drill. Blocks until it has ended and its faults are undone.
    ///
    /// A drill that a guard refuses has a report too, with the verdict `skipped`.
    ///
    /// # Errors
    /// The plan or the configuration is invalid for this cluster. Nothing was touched.
    pub fn run(&self, plan: &Plan, seed: u64) -> Result<Report, Error> {
        let (started, mut report) = (Instant::now(), Report::begin(plan, seed, &self.config.schedule.zone()));
        let isolated = plan.requires(Requirement::Networks) && check_machine(plan).is_ok();
        let result = block_on(isolated, || self.guard_and_run(&mut report)).unwrap_or_else(|e| Err(unsupported(e)));
        match result {
            Err(NotStarted::Invalid(error)) => return Err(error),
            Err(NotStarted::Skipped(skip)) => report.skipped = Some(skip),
            Ok(()) => {}
        }
        report.duration_ms = ms(started.elapsed());
        report.judgement = report.judge();
        Ok(report)
    }

    /// Checks a plan for a private cluster without starting one. Plans for an installed cluster are checked by `run`.
    ///
    /// # Errors
    /// A target selects no node, or a majority without `allow_majority`. The message names the key.
    pub fn validate(&self, plan: &Plan, seed: u64) -> Result<(), Error> {
        if plan.cluster == ClusterKind::Private {
            guards::preview(plan, seed, &Topology::of_private_cluster(), self.config)?;
        }
        Ok(())
    }

    /// Returns the steps that [`Self::run`] would take with this seed. Changes nothing.
    ///
    /// # Errors
    /// The drill would not start now. Blackouts count only if `starts_now`.
    pub fn dry_run(&self, plan: &Plan, seed: u64, starts_now: bool) -> Result<Vec<String>, NotStarted> {
        let mut plan = plan.clone();
        if starts_now {
            guards::check_blackout(&self.config.schedule, &plan)?;
        }
        let mut steps = match plan.cluster {
            ClusterKind::Private => self.check_private(&plan, seed)?,
            ClusterKind::Installed => {
                block_on(false, || self.check_installed(&mut plan, seed)).map_err(unsupported)??
            }
        };
        if Journal::is_pending(self.library) {
            steps.insert(0, "undo the fault of an earlier drill".to_owned());
        }
        Ok(steps)
    }

    /// Undoes the fault of a drill that was killed, if there was one.
    ///
    /// # Errors
    /// An undo step failed. It stays in the journal.
    pub fn undo_leftovers(&self) -> Result<(), Error> {
        block_on(false, || self.open_journal())?.map(drop)
    }

    /// Locks the journal and runs what it holds. `None` if another drill has locked it.
    async fn open_journal(&self) -> Result<Option<Journal>, Error> {
        let Some(mut journal) = Journal::open(self.library)? else { return Ok(None) };
        let undone = journal.undo(self.config).await;
        let undone =
            undone.map_err(|error| Error::new(format!("an earlier drill's fault is still active: {error}")))?;
        if !undone.is_empty() {
            (self.progress)(&format!("undid the fault of an earlier drill: {}", undone.join(", ")));
            // Give the victim time to rejoin, so that the health guard does not refuse this run.
            if let Ok(client) = self.installed.connect().await {
                let _ = self.wait_for_health(&client).await;
            }
        }
        Ok(Some(journal))
    }

    fn check_interrupt(&self) -> Result<(), Error> {
        if self.interrupt.load(Ordering::Relaxed) {
            return Err(Error::new("interrupted by a signal"));
        }
        Ok(())
    }

    async fn wait_for_health(&self, client: &Client) -> Result<Topology, Error> {
        let started = Instant::now();
        loop {
            match guards::wait_until_healthy(client).await {
                Err(_) if started.elapsed() < PRIVATE_START_TIMEOUT => self.check_interrupt()?,
                result => return result,
            }
        }
    }

    fn check_private(&self, plan: &Plan, seed: u64) -> Result<Vec<String>, NotStarted> {
        let preview = guards::preview(plan, seed, &Topology::of_private_cluster(), self.config);
        let steps = preview.map_err(NotStarted::Invalid)?.steps;
        check_machine(plan)?;
        Ok(steps)
    }

    async fn check_installed(&self, plan: &mut Plan, seed: u64) -> Result<Vec<String>, NotStarted> {
        check_machine(plan)?;
        let client = self.installed.connect().await.map_err(unhealthy)?;
        let mut topology = guards::wait_until_healthy(&client).await.map_err(unhealthy)?;
        if plan.name == WEEKLY {
            guards::spare_unrestartable_observers(plan, &topology, self.config);
        }
        // The canary topic may not exist yet. On three data nodes it is certain where its replicas will be.
        if topology.data_nodes().count() as u64 == NODES {
            topology.add_partition_on_every_node();
        }
        let preview = guards::preview(plan, seed, &topology, self.config).map_err(NotStarted::Invalid)?;
        match preview.unreachable {
            Some(error) => Err(unsupported(Error::new(format!("{error}; set [commands] in chaos.toml")))),
            None => Ok(preview.steps),
        }
    }

    async fn guard_and_run(&self, report: &mut Report) -> Result<(), NotStarted> {
        let journal = self.open_journal().await.map_err(unhealthy)?;
        let mut journal = journal.ok_or_else(|| busy("it uses the same library"))?;
        guards::check_blackout(&self.config.schedule, &report.plan)?;
        if report.plan.cluster == ClusterKind::Private {
            self.check_private(&report.plan, report.seed)?;
            let store = match report.plan.load.tiered {
                true => Some(PrivateStore::create(self.object_store).await.map_err(unsupported)?),
                false => None,
            };
            let mut cluster = self.start_private(&report.plan, store.as_ref()).map_err(unsupported)?;
            let access = cluster.access().map_err(unhealthy)?;
            let client = access.connect().await.map_err(unhealthy)?;
            self.wait_for_health(&client).await.map_err(unhealthy)?;
            let injector = Injector::new(self.config, &mut journal, Some(&mut cluster), store.as_ref());
            return self.drill(&client, &access, injector, None, report).await.map_err(unhealthy);
        }
        self.check_installed(&mut report.plan, report.seed).await?;
        let client = self.installed.connect().await.map_err(unhealthy)?;
        let lock = match ClusterLock::acquire(&client).await.map_err(unhealthy)? {
            Attempt::Acquired(lock) => lock,
            Attempt::HeldBy(holder) => return Err(busy(&holder)),
        };
        let injector = Injector::new(self.config, &mut journal, None, None);
        let result = self.drill(&client, self.installed, injector, Some(&lock), report).await;
        lock.release().await;
        result.map_err(unhealthy)
    }

    fn start_private(&self, plan: &Plan, store: Option<&PrivateStore>) -> Result<Cluster, Error> {
        const RESTART_OBSERVERS: &str = "1s";
        (self.progress)("starting a private cluster");
        let environment = store.map(tiering::environment).unwrap_or_default();
        let launch = LaunchOptions { secure: self.secure, shards: None, environment, ..self.binary.into() };
        let mut cluster = if plan.requires(Requirement::Networks) {
            Cluster::start_on_networks(launch, RESTART_OBSERVERS)?
        } else {
            Cluster::start_with(launch, RESTART_OBSERVERS)?
        };
        if plan.requires(Requirement::Volumes) {
            cluster.move_to_volumes(|files: &FileLayout| {
                let names = (1..=NODES).flat_map(|id| [format!("node-{id}"), format!("observer-{id}")]);
                names.map(|name| Volume::on_disk(&files.data(&name), VOLUME_MIB).map(Arc::new)).collect()
            })?;
        }
        Ok(cluster)
    }

    /// Prepares the canary topic and its consumers, and runs the drill. Fails only before the first fault.
    async fn drill(
        &self,
        client: &Client,
        access: &ClusterAccess,
        injector: Injector<'_>,
        lock: Option<&ClusterLock>,
        report: &mut Report,
    ) -> Result<(), Error> {
        report.cluster_id = client.cluster_id().to_string();
        report.secure = access.security.is_tls();
        let data_nodes = Topology::fetch(client).await?.data_nodes().count();
        let partitions = report.plan.load.partitions.unwrap_or(u32::try_from(data_nodes).unwrap_or(u32::MAX));
        let topic = canary::prepare(self, client, partitions).await?;
        if report.plan.load.tiered {
            tiering::enable(client, &topic).await?;
        }
        let consumers = match report.plan.load.consumers {
            0 => None,
            count => Some(Consumers::start(self, client, access, &topic, count).await?),
        };
        let mut kafka = None;
        if report.plan.load.kafka {
            (self.progress)(&format!("starting Kafka producers, and a consumer in group {}", kafka::GROUP));
            kafka = Some(KafkaLoad::start(client, access, &topic, report.plan.load.rate).await?);
        }
        let stage = Stage { client, access, topic: &topic, partitions, consumers: consumers.as_ref(), kafka, lock };
        let result = self.load_and_check(stage, injector, report).await;
        if let Some(consumers) = consumers {
            report.checks.push(consumers.delete().await);
        }
        if report.plan.load.kafka {
            report.checks.push(checks::group_deleted(kafka::GROUP, KafkaLoad::delete_group(client).await));
        }
        result
    }

    /// Runs the load and the scenario, and checks the result. Fails only before the first fault.
    async fn load_and_check(
        &self,
        stage: Stage<'_>,
        mut injector: Injector<'_>,
        report: &mut Report,
    ) -> Result<(), Error> {
        let Stage { client, access, topic, partitions, consumers, kafka, lock } = stage;
        let (plan, seed) = (report.plan.clone(), report.seed);
        let baseline = guards::wait_until_healthy(client).await?;
        let (from, known_failover) = (end_offsets(client, topic).await?, checks::newest_failover(client).await?);
        // The run ID is not derived from the seed: a repeated seed must not repeat idempotency keys.
        let spec = LoadSpec::one_producer(topic, rand::random(), plan.load.size);
        let spec = LoadSpec { keys: DEFAULT_KEYS.next_multiple_of(partitions), ..spec };
        let load = OpenLoop::start(client, spec, plan.load.rate.into(), None).await?;
        load.tracker.stats().acks = Some(Vec::new());
        (self.progress)(&format!("canary load: {} records/s to {topic}", plan.load.rate));

        let (monitor, mut outcome) =
            (Monitor::start(client, topic, &baseline, load.tracker.clone()), Outcome::default());
        let run = load.tracker.clone();
        let scenario = Scenario {
            runner: self,
            plan: &plan,
            seed,
            client,
            topic,
            partitions,
            load: run,
            consumers,
            kafka: kafka.as_ref(),
            monitor,
            lock,
        };
        report.aborted = scenario.run(&mut injector, &mut outcome).await.err().map(|error| error.to_string());
        let why_samples = scenario.monitor.why_samples();
        drop(scenario);
        report.faults = outcome.episodes.iter().map(|episode| episode.record.clone()).collect();
        let undone =
            |error: Error| Check { name: "Faults undone".to_owned(), passed: false, detail: error.to_string() };
        report.checks.extend(outcome.undo_error.map(undone));

        let stopped = load.tracker.now();
        let origin = crate::group::now() - stopped;
        let stats = match load.stop().await {
            Ok(stats) => stats,
            Err(error) => {
                report.aborted.get_or_insert(error.to_string());
                return Ok(());
            }
        };
        let log = AckLog { acks: stats.acks.as_deref().unwrap_or_default(), partitions, stopped };
        report.timeline = log.timeline(stats.timeline.seconds());
        report.measured = log.measure(&outcome.episodes, &report.timeline);
        report.findings.clone_from(&stats.failures);
        if let Some(consumers) = consumers {
            (self.progress)("auditing the consumer group");
            consumers.audit(&stats, origin, &outcome.episodes, report).await;
        }
        if let Some(kafka) = kafka {
            (self.progress)("auditing the Kafka clients");
            let outcome = kafka.finish(report.aborted.is_none()).await;
            (report.kafka_audit, report.measured.kafka_gap_ms) = (Some(outcome.audit), outcome.gap.map(ms));
            report.findings.extend(outcome.findings.iter().map(|finding| format!("Kafka: {finding}")));
        }

        let tiered = match injector.store() {
            Ok(store) if report.aborted.is_none() => Some((store, tiering::wait_for_uploads(client, topic).await)),
            _ => None,
        };
        (self.progress)("reading the canary back and comparing replicas");
        let mut ledger = stats.ledger;
        let read = async {
            self.check_interrupt()?;
            checks::read_canary(&access.connect().await?, topic, &from, &mut ledger).await
        };
        let read = read.await.inspect_err(|error| report.findings.push(format!("read-back: {error}")));
        let (audit, findings) = ledger.close(read.unwrap_or(false));
        report.audit = audit;
        report.findings.extend(findings);
        if let Some((store, uploaded)) = tiered.filter(|_| self.check_interrupt().is_ok()) {
            (self.progress)("verifying the object store");
            report.checks.extend(tiering::check(client, topic, store, uploaded, &outcome.interrupted_uploads).await);
        }
        if report.aborted.is_none() {
            report.checks.push(diagnostics::compare_why(&log, &why_samples, plan.allow_majority));
            report.checks.push(diagnostics::compare_slo(client, topic, known_failover, &log).await);
        }
        match checks::failovers(client, &baseline, topic, known_failover).await {
            Ok(failovers) => report.failovers = failovers,
            Err(error) => report.findings.push(format!("failovers: {error}")),
        }
        if report.aborted.is_none() {
            match checks::check_partitions(self, client).await {
                Ok(checks) => report.checks.extend(checks),
                Err(error) => report.aborted = Some(error.to_string()),
            }
        }
        Ok(())
    }
}

/// Runs a future to completion on a new thread with its own runtime. If `isolated`, that thread, and so every thread
/// and process that it starts, is in a new network namespace; the caller keeps its network.
///
/// The future itself may block briefly: the load and the monitor run on the runtime's worker threads.
fn block_on<F, T>(isolated: bool, future: impl FnOnce() -> F + Send) -> Result<T, Error>
where
    F: std::future::Future<Output = T>,
    T: Send,
{
    let run = || {
        if isolated {
            network::enter()?;
        }
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        Ok(runtime.map_err(|error| Error::new(format!("cannot start a runtime: {error}")))?.block_on(future()))
    };
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
