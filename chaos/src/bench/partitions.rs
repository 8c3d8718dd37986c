//! `bench partitions`: what many partitions cost while nobody uses them, and what happens when the node that leads them dies.
//!
//! ```text
//!   so many are made ─► at rest ─► one is busy, in turn among them and in a cluster of its own ─► node dies ─► everything starts again
//! ```

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::page_cache::forget;
use super::{create_topic, keys_of_each, Bench, Report, Target, Tell};
use crate::cluster::{connect, Cluster};
use crate::load::{closed_loop, OpenLoop, Progress, Shape, KEYS};
use crate::measure::{ms, Repeats};
use crate::proc::{signal_all, ProcessId, Signal};
use crate::reader::{ends, read_back};
use crate::Error;

/// Longest wait for a state that the cluster reaches by itself.
const LIMIT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);
/// What new partitions, or new processes, still have to do is no rest.
const SETTLE: Duration = Duration::from_secs(5);
/// Records in flight of the busy partition's producer.
const IN_FLIGHT: usize = 256;
/// Bytes of a payload.
const SIZE: usize = 1_024;
/// The same of what is there at the start.
const STORED_SIZE: usize = 32 << 10;

/// What to measure.
#[derive(Clone, Debug)]
pub struct PartitionsSettings {
    /// Partitions that are made beside the busy one.
    pub partitions: u32,
    /// How often the busy one is measured, among them and alone.
    pub rounds: u32,
    /// How long each round lasts.
    pub round: Duration,
    /// How long the partitions at rest are watched.
    pub rest: Duration,
    /// How often the node that leads all of them is killed.
    pub kills: u32,
    /// Records a second over all partitions meanwhile.
    pub rate: f64,
    /// Payload bytes that they hold, and so each node, when everything is started again.
    pub stored: u64,
}

/// What `bench partitions` adds to a report.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PartitionsFigures {
    /// From the order to create them until each of them is served.
    pub created_s: f64,
    /// Processors that all nodes, supervisors and observers together keep busy while nobody uses the partitions.
    pub rest_processors: f64,
    /// The same by `role/thread`, those with 0.1 % and more.
    pub rest_by_thread: BTreeMap<String, f64>,
    /// Records a second through one partition while there is no other, each round, …
    pub alone_msgs_per_s: Vec<f64>,
    /// … and while the others are at rest.
    pub among_msgs_per_s: Vec<f64>,
    /// The second median by the first.
    pub among_to_alone: f64,
    /// The node that led all of them was killed: longest time that a record waited for its acknowledgement, each kill.
    pub dead_node_wait_ms: Repeats,
    /// From the kill until the observers called every partition served, each kill.
    pub dead_node_served_ms: Repeats,
    /// From the start of all processes, with their files on the disk alone, until every partition was served.
    pub restarted_s: f64,
}

/// Measures on a private cluster.
///
/// # Errors
/// The cluster cannot be used at all, or does not come back.
pub async fn partitions(target: Target, settings: &PartitionsSettings, tell: Tell<'_>) -> Result<Report, Error> {
    target.private("nodes are killed and everything is started again")?;
    let mut many = Many {
        bench: Bench::prepare(target.clone(), 1, tell).await?,
        settings,
        tell,
        report: Report::new("partitions"),
    };
    let mut figures = PartitionsFigures::default();
    for (name, value) in [("partitions", settings.partitions), ("rounds", settings.rounds), ("kills", settings.kills)] {
        many.report.set(name, value);
    }
    many.report.set("rate", settings.rate);
    many.report.set("stored", settings.stored);
    many.report.set("keys_of_each", keys_of_each(settings.partitions));

    tell(&format!("creating {} partitions", settings.partitions));
    let started = Instant::now();
    create_topic(&many.bench.client, &many.topic(), settings.partitions).await?;
    many.served().await?;
    figures.created_s = seconds(started.elapsed());
    (figures.rest_processors, figures.rest_by_thread) = many.rest().await?;
    (figures.among_msgs_per_s, figures.alone_msgs_per_s) = many.busy_in_turn(target).await?;
    figures.among_to_alone = ratio(&figures.among_msgs_per_s, &figures.alone_msgs_per_s);

    let (mut waits, mut served) = (Vec::new(), Vec::new());
    for number in 1..=settings.kills {
        let (wait, after) = many.kill(number).await?;
        waits.push(wait);
        served.push(after);
    }
    (figures.dead_node_wait_ms, figures.dead_node_served_ms) = (Repeats::new(waits), Repeats::new(served));
    figures.restarted_s = many.restart().await?;
    many.report.machine = many.bench.machine;
    many.report.partitions = Some(figures);
    Ok(many.report)
}

fn seconds(span: Duration) -> f64 {
    ms(span).round() / 1_000.0
}

fn ratio(rates: &[f64], to: &[f64]) -> f64 {
    let median = |all: &[f64]| Repeats::new(all.to_vec()).p50;
    (median(rates) / median(to).max(1.0) * 100.0).round() / 100.0
}

struct Many<'a> {
    bench: Bench,
    settings: &'a PartitionsSettings,
    tell: Tell<'a>,
    report: Report,
}

impl Many<'_> {
    fn topic(&self) -> String {
        format!("{}-many", self.bench.topic)
    }

    /// Throughput of one partition among the others, and alone in a second cluster, round by round in turn: the machine changes by the
    /// minute, and so does a partition whose key window fills.
    async fn busy_in_turn(&mut self, target: Target) -> Result<(Vec<f64>, Vec<f64>), Error> {
        let bench = Bench::prepare(target, 1, self.tell).await?;
        let mut twin = Many { bench, settings: self.settings, tell: self.tell, report: Report::new("partitions") };
        let (mut among, mut alone) = (Vec::new(), Vec::new());
        for round in 1..=self.settings.rounds {
            (self.tell)(&format!(
                "one busy partition among the others, and alone, {round} of {}",
                self.settings.rounds
            ));
            among.push(self.busy_without(&twin).await?);
            alone.push(twin.busy_without(self).await?);
        }
        self.account(&twin.report);
        self.woken().await?;
        Ok((among, alone))
    }

    /// One round, while the other cluster stands still: what it takes at rest is not to slow this one.
    async fn busy_without(&mut self, other: &Self) -> Result<f64, Error> {
        let processes = other.bench.cluster.as_ref().map(Cluster::pids).unwrap_or_default();
        let rate = match signal_all(&processes, Signal::STOP) {
            Ok(()) => self.busy().await,
            Err(error) => Err(error),
        };
        signal_all(&processes, Signal::CONT)?;
        rate
    }

    /// A cluster that stood still elects all its leaders anew.
    async fn woken(&self) -> Result<(), Error> {
        tokio::time::sleep(SETTLE).await;
        self.served().await
    }

    /// Records a second through the one partition, audited.
    async fn busy(&mut self) -> Result<f64, Error> {
        self.woken().await?;
        let from = ends(&self.bench.client, &self.bench.topic).await?;
        let shape = Shape::one_producer(&self.bench.topic, rand::random(), SIZE);
        let closed =
            closed_loop(std::slice::from_ref(&self.bench.client), shape, IN_FLIGHT, self.settings.round).await?;
        let mut one = Report::new("publish");
        one.rates(closed.progress.ledger.acknowledged(), SIZE, closed.took, None);
        self.bench.audit(&from, closed.progress, &mut one).await?;
        self.account(&one);
        Ok(one.msgs_per_s)
    }

    fn account(&mut self, one: &Report) {
        self.report.audit.add(&one.audit);
        self.report.findings.extend_from_slice(&one.findings);
    }

    /// Waits until the observer leader calls every partition served.
    async fn served(&self) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            let seen = self.bench.client.admin().explain(None, None).await;
            match seen {
                Ok(seen) if seen.authoritative && seen.serving == seen.partitions => return Ok(()),
                _ if started.elapsed() < LIMIT => tokio::time::sleep(POLL).await,
                Ok(seen) => {
                    let (serving, all) = (seen.serving, seen.partitions);
                    return Err(Error::new(format!("{serving} of {all} partitions are served after {LIMIT:?}")));
                }
                Err(refusal) => return Err(Error::new(format!("which partitions are served? {refusal}"))),
            }
        }
    }

    /// Processors that the cluster keeps busy with nothing to do.
    async fn rest(&self) -> Result<(f64, BTreeMap<String, f64>), Error> {
        tokio::time::sleep(SETTLE).await;
        (self.tell)("nobody uses them");
        let meter = self.bench.meter().await?;
        tokio::time::sleep(self.settings.rest).await;
        let time = self.settings.rest.as_secs_f64();
        let share = |cpu: Duration| (cpu.as_secs_f64() / time * 1_000.0).round() / 1_000.0;
        let threads = meter.read().threads.into_iter().filter(|(name, _)| !name.starts_with("client/"));
        let (mut all, mut shares) = (Duration::ZERO, BTreeMap::new());
        for (name, cpu) in threads {
            all += cpu;
            shares.insert(name, share(cpu));
        }
        shares.retain(|_, share| *share >= 0.001);
        Ok((share(all), shares))
    }

    /// Kills the node that leads everything, under a load that reaches every partition.
    async fn kill(&mut self, number: u32) -> Result<(f64, f64), Error> {
        let victim = self.gather().await?;
        (self.tell)(&format!("{number} of {}: killing node-{}, which leads all", self.settings.kills, victim.id));
        let topic = self.topic();
        let from = ends(&self.bench.client, &topic).await?;
        let shape = Shape { keys: self.keys(), ..Shape::one_producer(&topic, rand::random(), 200) };
        let load = OpenLoop::start(&self.bench.client, shape, self.settings.rate, None).await?;
        // Every partition has had a record: connections are open.
        tokio::time::sleep(Duration::from_secs_f64(f64::from(self.settings.partitions) / self.settings.rate) + SETTLE)
            .await;
        load.run.look().latency = crate::measure::Latency::default();
        let killed = Instant::now();
        let done = match victim.pid.kill() {
            Ok(()) => self.taken_over(victim.id).await,
            Err(error) => Err(Error::new(format!("cannot kill node-{}: {error}", victim.id))),
        };
        let after = killed.elapsed();
        if done.is_ok() {
            tokio::time::sleep(SETTLE).await;
        }
        let progress = load.stop().await?;
        done?;
        let longest = progress.latency.summary().max;
        (self.tell)(&format!("a record waited for {longest} ms at most; all served after {} ms", ms(after)));
        let Progress { mut ledger, failures, .. } = progress;
        let reader = connect(&self.bench.observers).await?;
        let to_end = read_back(&reader, &topic, &from, &mut ledger).await?;
        let (audit, complaints) = ledger.close(to_end);
        self.report.audit.add(&audit);
        self.report.findings.extend(failures);
        self.report.findings.extend(complaints);
        Ok((longest, ms(after)))
    }

    /// Waits until the node leads nothing any more, as the observers see it, and everything is served.
    async fn taken_over(&self, node: u64) -> Result<(), Error> {
        let started = Instant::now();
        while self.bench.view.nodes().await?.iter().any(|n| n.role == "server" && n.id == node && n.leaders > 0) {
            if started.elapsed() > LIMIT {
                return Err(Error::new(format!("node-{node} still leads after {LIMIT:?}")));
            }
            tokio::time::sleep(POLL).await;
        }
        self.served().await
    }

    /// Makes one node lead every partition: the others are drained meanwhile.
    async fn gather(&self) -> Result<Victim, Error> {
        let servers = || async {
            let nodes = self.bench.view.nodes().await?;
            Ok::<_, Error>(nodes.into_iter().filter(|node| node.role == "server").collect::<Vec<_>>())
        };
        let nodes = servers().await?;
        let victim = nodes.iter().max_by_key(|node| node.leaders).ok_or_else(|| Error::new("no data node"))?;
        let (id, all) = (victim.id, nodes.iter().map(|node| node.leaders).sum::<u32>());
        (self.tell)(&format!("{all} leaders go to node-{id}"));
        self.drain_others(&nodes, id, true).await?;
        let started = Instant::now();
        let found = loop {
            let nodes = servers().await?;
            let victim = nodes.iter().find(|node| node.id == id && node.leaders >= all);
            if let Some(victim) = victim {
                break Ok(Victim { id, pid: ProcessId(victim.pid) });
            }
            if started.elapsed() > LIMIT {
                break Err(Error::new(format!(
                    "node-{id} does not lead all {all} partitions after {LIMIT:?}: {nodes:?}"
                )));
            }
            tokio::time::sleep(POLL).await;
        };
        self.drain_others(&nodes, id, false).await?;
        found
    }

    async fn drain_others(
        &self,
        nodes: &[quorate_proto::v1::NodeDescription],
        but: u64,
        drain: bool,
    ) -> Result<(), Error> {
        for node in nodes.iter().filter(|node| node.id != but) {
            let done = self.bench.client.admin().drain_node(&node.name, drain).await;
            done.map_err(|refusal| Error::new(format!("draining {}: {refusal}", node.name)))?;
        }
        Ok(())
    }

    /// Fills the partitions, kills every process, starts all again with nothing in memory, and reads everything back.
    async fn restart(&mut self) -> Result<f64, Error> {
        let topic = self.topic();
        let from = ends(&self.bench.client, &topic).await?;
        let shape = Shape { keys: self.keys(), ..Shape::one_producer(&topic, rand::random(), STORED_SIZE) };
        let stored = self.bench.fill(shape, self.settings.stored, self.tell).await?;
        (self.tell)("killing every process and starting all again");
        let mut cluster = self.bench.take_cluster()?;
        let restarted = tokio::task::spawn_blocking(move || {
            cluster.kill_all();
            rustix::fs::sync();
            forget(&cluster.files().root, true)?;
            let started = Instant::now();
            cluster.start_again().map(|()| (cluster, started))
        });
        let restarted = restarted.await.map_err(|e| Error::new(format!("starting again: {e}")))?;
        let (cluster, started) = restarted?;
        self.bench.put_cluster(cluster);
        self.served().await?;
        let took = seconds(started.elapsed());
        (self.tell)(&format!("all are served after {took} s; reading everything back"));
        let to = ends(&self.bench.client, &topic).await?;
        self.bench.audit_also(&topic, &from, &to, stored, &mut self.report).await?;
        Ok(took)
    }

    /// Record keys of a load that reaches every partition.
    fn keys(&self) -> u32 {
        KEYS.max(self.settings.partitions)
    }
}

struct Victim {
    id: u64,
    pid: ProcessId,
}
