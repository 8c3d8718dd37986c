//! The part of a drill that runs under load: warm up, then inject, hold, undo and recover for each fault.
//!
//! Nothing here is cancelled from outside. Every wait polls the abort conditions, so an abort never interrupts a
//! command halfway and always passes through the undo step.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use jiff::Timestamp;
use quorate_client::admin::NodeDescription;
use quorate_client::{Client, Offset};
use quorate_ops::verify::{verify, ScanProgress};
use rand::rngs::StdRng;
use rand::SeedableRng;

use super::cluster_lock::ClusterLock;
use super::consumers::Consumers;
use super::evidence::Evidence;
use super::injector::Injector;
use super::measurements::{Episode, Victim};
use super::monitor::Monitor;
use super::topology::{summarise, Topology};
use super::{guards, tiering, Runner};
use crate::audit::end_offsets;
use crate::drill::plan::{Fault, FaultKind, Plan};
use crate::drill::report::{format_ms, FaultRecord};
use crate::kafka::KafkaLoad;
use crate::measure::ms;
use crate::measure::tiering::StoreTraffic;
use crate::workload::LoadTracker;
use crate::Error;

/// Interval at which the abort conditions are checked.
const POLL: Duration = Duration::from_millis(50);
/// Interval at which the cluster is asked whether it has recovered.
const RECOVERY_POLL: Duration = Duration::from_millis(200);
/// A cluster that stays healthy for this long after a fault, without any evidence of it, was not affected.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for the Kafka clients to make progress on a healthy cluster.
const KAFKA_TIMEOUT: Duration = Duration::from_secs(60);
/// A leader's uploads are watched this often and this long each time. Abort conditions are checked in between.
const UPLOAD_ATTEMPTS: u32 = 30;
const UPLOAD_ATTEMPT: Duration = Duration::from_secs(1);

/// The context in which a scenario runs.
pub(super) struct Scenario<'a> {
    pub(super) runner: &'a Runner<'a>,
    pub(super) plan: &'a Plan,
    pub(super) seed: u64,
    pub(super) client: &'a Client,
    pub(super) topic: &'a str,
    pub(super) partitions: u32,
    pub(super) load: LoadTracker,
    pub(super) consumers: Option<&'a Consumers>,
    pub(super) kafka: Option<&'a KafkaLoad>,
    pub(super) monitor: Monitor,
    pub(super) lock: Option<&'a ClusterLock>,
}

/// What a scenario did, even if it ended early.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) episodes: Vec<Episode>,
    /// The partition and the file name of each upload that a kill has interrupted.
    pub(super) interrupted_uploads: Vec<(u32, String)>,
    /// Set if a fault may still be active.
    pub(super) undo_error: Option<Error>,
}

impl Scenario<'_> {
    /// Runs every fault of the plan. An error is the reason for aborting.
    pub(super) async fn run(&self, injector: &mut Injector<'_>, outcome: &mut Outcome) -> Result<(), Error> {
        let mut random = StdRng::seed_from_u64(self.seed);
        self.wait(self.plan.load.warmup, &[]).await?;
        for (number, fault) in self.plan.faults.iter().enumerate() {
            let kafka_coordinator = self.wait_for_kafka().await?;
            let topology = Topology { kafka_coordinator, ..guards::wait_until_healthy(self.client).await? };
            let victims = topology.select(number, fault, Some(self.topic), &mut random)?;
            for group in guards::simultaneous(fault, &victims) {
                // Check again immediately before each fault, and take process IDs from that same snapshot.
                let topology = guards::wait_until_healthy(self.client).await?;
                let is_victim = |node: &&NodeDescription| group.iter().any(|victim| victim.name == node.name);
                let group: Vec<NodeDescription> = topology.nodes.iter().filter(is_victim).cloned().collect();
                guards::check_minority(self.plan, number, &topology, &group)?;
                self.check_abort(&[])?;
                self.episode(fault, &group, &topology, injector, outcome).await?;
            }
        }
        self.wait(self.plan.load.cooldown, &[]).await
    }

    /// Waits until the Kafka group has committed the current end of the topic, so that a fault meets working clients.
    /// Returns the group's coordinator, or `None` if the drill has no Kafka clients.
    async fn wait_for_kafka(&self) -> Result<Option<u64>, Error> {
        let Some(kafka) = self.kafka else { return Ok(None) };
        let (started, ends) = (Instant::now(), end_offsets(self.client, self.topic).await?);
        loop {
            match kafka.check_progress(&ends).await {
                Err(_) if started.elapsed() < KAFKA_TIMEOUT => self.wait(RECOVERY_POLL, &[]).await?,
                result => return result.map(Some),
            }
        }
    }

    /// One fault, from full redundancy to full redundancy.
    async fn episode(
        &self,
        fault: &Fault,
        victims: &[NodeDescription],
        before: &Topology,
        injector: &mut Injector<'_>,
        outcome: &mut Outcome,
    ) -> Result<(), Error> {
        let mut names: Vec<String> = victims.iter().map(|node| node.name.clone()).collect();
        let led = before
            .partitions_of(self.topic)
            .filter(|partition| partition.leader.as_ref().is_some_and(|name| names.contains(name)));
        let victim_terms: BTreeMap<u32, u64> =
            led.map(|partition| (partition.partition.get(), partition.term)).collect();
        // A separate random stream, so that the nodes of later faults are those of the dry run.
        let mut random = StdRng::seed_from_u64(self.seed.wrapping_add(1 + outcome.episodes.len() as u64));
        let mut consumer = match self.consumers.filter(|_| fault.kills_consumer()) {
            Some(consumers) => Some(consumers.select(&victim_terms, &mut random).await?),
            None => None,
        };
        names.extend(consumer.iter().map(|victim| victim.member.to_string()));
        (self.runner.progress)(&guards::describe(fault, &names));
        let upload = match victim_terms.keys().next().filter(|_| fault.kind == FaultKind::KillDuringUpload) {
            Some(partition) => self.stall_upload(*partition, &victims[0], injector, outcome),
            None => Ok(None),
        };
        let (since, injected) = (Instant::now(), self.load.now());
        let held = match upload {
            Ok(upload) => self.hold(fault, victims, consumer.as_mut(), injector).await.map(|direct| direct.or(upload)),
            Err(error) => Err(error),
        };
        let ended = self.load.now();
        outcome.undo_error = injector.undo().await.err();
        let (direct, mut result) = match held {
            Ok(direct) => (direct, Ok(())),
            Err(error) => (None, Err(error)),
        };
        let evidence =
            || Evidence::collect(fault.kind, victims, consumer.as_ref(), direct.as_deref(), &self.monitor, since);
        if outcome.undo_error.is_some() {
            result = result.and(Err(Error::new("the fault could not be undone")));
        }
        if let Some(consumers) = self.consumers.filter(|_| consumer.is_some()) {
            result = result.and_then(|()| consumers.replace());
        }
        let mut recovered = None;
        if result.is_ok() {
            result = self.recover(victims, &evidence).await.map(|at| recovered = at);
        }
        if let Some(at) = recovered {
            (self.runner.progress)(&format!("full redundancy after {}", format_ms(ms(at - ended))));
        }
        let Evidence { mut lines, complete } = evidence();
        if self.plan.load.tiered && recovered.is_some() {
            lines.push("uploads resumed and caught up".to_owned());
        }
        let record = FaultRecord {
            what: fault.to_string(),
            victims: names,
            injected_at_ms: ms(injected),
            ended_at_ms: ms(ended),
            recovered_at_ms: recovered.map(ms),
            took_effect: complete,
            evidence: lines,
        };
        outcome.episodes.push(Episode { record, active: injected..ended, recovered, victim_terms, consumer });
        result
    }

    /// Injects the fault and keeps it for its duration. Returns direct evidence of its effect, if there is any.
    async fn hold(
        &self,
        fault: &Fault,
        victims: &[NodeDescription],
        mut consumer: Option<&mut Victim>,
        injector: &mut Injector<'_>,
    ) -> Result<Option<String>, Error> {
        if fault.kind == FaultKind::Handoff {
            return self.hand_off_repeatedly(fault).await;
        }
        if fault.kind == FaultKind::ObjectStoreDown {
            let before = StoreTraffic::fetch(self.client).await?;
            injector.inject(fault, victims, self.seed).await?;
            self.wait(fault.duration, victims).await?;
            return tiering::outage_evidence(self.client, self.topic, before).await;
        }
        let (mut direct, mut packets) = (None, 0);
        for round in 0..fault.repeat.unwrap_or(1) {
            if round > 0 {
                injector.undo().await?;
                self.wait(fault.interval.unwrap_or_default(), victims).await?;
            }
            direct = injector.inject(fault, victims, self.seed).await?;
            if let Some((consumers, victim)) = self.consumers.zip(consumer.take()) {
                consumers.kill(victim);
            }
            self.wait(fault.duration, victims).await?;
            packets += injector.affected_packets()?;
        }
        if fault.kind == FaultKind::FlipBit {
            return self.find_damage(victims).await;
        }
        let verb = if matches!(fault.kind, FaultKind::Cut | FaultKind::Loss) { "dropped" } else { "delayed" };
        Ok(direct.or((packets > 0).then(|| format!("{packets} packets were {verb}"))))
    }

    /// Waits for an upload by `leader`, and stalls it until the fault is undone. Returns the evidence.
    fn stall_upload(
        &self,
        partition: u32,
        leader: &NodeDescription,
        injector: &mut Injector<'_>,
        outcome: &mut Outcome,
    ) -> Result<Option<String>, Error> {
        for _ in 0..UPLOAD_ATTEMPTS {
            if let Some(file) = injector.stall_upload(partition, leader, UPLOAD_ATTEMPT)? {
                let evidence = format!("{} was writing segment {file} of partition {partition}", leader.name);
                outcome.interrupted_uploads.push((partition, file));
                return Ok(Some(evidence));
            }
            self.check_abort(&[])?;
        }
        Ok(None)
    }

    async fn hand_off_repeatedly(&self, fault: &Fault) -> Result<Option<String>, Error> {
        let started = Instant::now();
        let admin = self.client.admin();
        let epochs = || async {
            let partitions = admin.describe_topic(self.topic).await?.partitions;
            Ok::<u64, Error>(partitions.iter().map(|partition| partition.leader_epoch.get()).sum())
        };
        let epochs_before = epochs().await?;
        let mut completed = 0;
        let mut attempted = 0;
        while started.elapsed() < fault.duration {
            let partitions = admin.describe_topic(self.topic).await?.partitions;
            let handoffs = partitions.iter().filter_map(|partition| {
                let leader =
                    partition.replicas.iter().position(|replica| Some(replica.node) == partition.leader_node)?;
                let next = &partition.replicas[(leader + 1) % partition.replicas.len()];
                Some(admin.handoff(self.topic, partition.partition, &next.node_name))
            });
            let results = join_all(handoffs).await;
            attempted += results.len();
            completed += results.iter().filter(|result| result.is_ok()).count();
            self.wait(fault.interval.unwrap_or_default(), &[]).await?;
        }
        // An answer alone proves nothing, so a handoff counts only as far as the leaders' epochs have risen.
        let completed = completed.min(epochs().await?.saturating_sub(epochs_before) as usize);
        Ok((completed * 2 > attempted).then(|| format!("{completed} of {attempted} handoffs completed")))
    }

    /// Reads the canary replicas back from their disks. The periodic scrub would find the damage too, but much later.
    async fn find_damage(&self, victims: &[NodeDescription]) -> Result<Option<String>, Error> {
        let mut found = Vec::new();
        for partition in self.client.admin().describe_topic(self.topic).await?.partitions {
            let comparison = verify(self.client, &partition, 0, &ScanProgress::default()).await?;
            for difference in
                comparison.differences.iter().filter(|d| victims.iter().any(|v| d.nodes.contains(&v.name)))
            {
                let (nodes, number) = (difference.nodes.join(", "), partition.partition.get());
                found.push(format!(
                    "verify found damage on {nodes} in partition {number} at offset {}",
                    difference.from
                ));
            }
        }
        Ok(found.into_iter().next())
    }

    /// Waits for evidence of the fault and then for full redundancy: the cluster is healthy, the drill's group is
    /// stable, and every replica holds what its leader held at that moment. So does the store of a tiered canary.
    /// Returns the time in the run, or `None` if no evidence appeared.
    async fn recover(
        &self,
        victims: &[NodeDescription],
        evidence: &dyn Fn() -> Evidence,
    ) -> Result<Option<Duration>, Error> {
        let (started, mut unhealthy_at) = (Instant::now(), Instant::now());
        let mut goals: BTreeMap<u64, (u64, Offset)> = BTreeMap::new();
        loop {
            // Evidence first: a snapshot taken before the observers noticed the fault would look healthy.
            let affected = evidence().complete;
            let topology = Topology::fetch(self.client).await;
            let mut problems = topology.as_ref().map_or_else(|error| vec![error.to_string()], Topology::problems);
            if let Some(consumers) = self.consumers {
                problems.extend(consumers.problem().await);
            }
            match topology {
                Ok(topology) if problems.is_empty() && affected => {
                    for partition in &topology.partitions {
                        let indexes = || partition.replicas.iter().map(|replica| replica.last_index);
                        let current = (indexes().max().unwrap_or(0), partition.high_watermark);
                        let (goal, end) = *goals.entry(partition.raft_group_id).or_insert(current);
                        let is_tiered = self.plan.load.tiered && partition.topic == self.topic;
                        if is_tiered && partition.tiering.as_ref().is_none_or(|status| status.remote_end < end) {
                            problems.push(format!(
                                "{}/{}: uploads are behind",
                                partition.topic,
                                partition.partition.get()
                            ));
                        }
                        if indexes().any(|index| index < goal) {
                            problems.push(format!(
                                "{}/{}: a replica is behind",
                                partition.topic,
                                partition.partition.get()
                            ));
                        }
                    }
                    if problems.is_empty() {
                        return Ok(Some(self.load.now()));
                    }
                }
                _ if !problems.is_empty() => (unhealthy_at, goals) = (Instant::now(), BTreeMap::new()),
                _ if unhealthy_at.elapsed() > EVIDENCE_TIMEOUT.min(self.plan.abort.recovery) => return Ok(None),
                _ => {}
            }
            if started.elapsed() > self.plan.abort.recovery && !problems.is_empty() {
                let limit = format_ms(ms(self.plan.abort.recovery));
                return Err(Error::new(format!(
                    "abort.recovery: not redundant after {limit}: {}",
                    summarise(&problems)
                )));
            }
            self.wait(RECOVERY_POLL, victims).await?;
        }
    }

    async fn wait(&self, duration: Duration, victims: &[NodeDescription]) -> Result<(), Error> {
        let until = Instant::now() + duration;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            self.check_abort(victims)?;
            tokio::time::sleep(left.min(POLL)).await;
        }
        Ok(())
    }

    fn check_abort(&self, victims: &[NodeDescription]) -> Result<(), Error> {
        self.runner.check_interrupt()?;
        let abort = &self.plan.abort;
        if self.runner.config.schedule.blackout(Timestamp::now(), Duration::ZERO).is_some() {
            return Err(Error::new("a blackout began"));
        }
        if self.lock.is_some_and(ClusterLock::is_lost) {
            return Err(Error::new("another drill took over the cluster's lock"));
        }
        let last_ack = |partition| self.load.stats().timeline.partition(partition).last_ack().unwrap_or_default();
        let stalled = |partition: &u32| self.load.now().saturating_sub(last_ack(*partition)) > abort.gap;
        if let Some(partition) = (0..self.partitions).find(stalled) {
            let limit = format_ms(ms(abort.gap));
            return Err(Error::new(format!(
                "abort.gap: canary partition {partition} acknowledged nothing for {limit}"
            )));
        }
        let mut down = self.monitor.down_for(abort.other_node_down).into_iter();
        match down.find(|name| !self.plan.allow_majority && victims.iter().all(|victim| victim.name != *name)) {
            Some(name) => Err(Error::new(format!("abort.other_node_down: {name} is down and is not a victim"))),
            None => Ok(()),
        }
    }
}
