//! Brings the cluster into the same state before each fault: healthy, all leaders on one node, steady acknowledgements.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use quorate_client::admin::{NodeDescription, NodeRole, NodeStatus, PartitionDescription};

use super::settings::{FailoverSettings, Fault};
use crate::bench::harness::Harness;
use crate::bench::target::ProgressFn;
use crate::cluster::process::ProcessId;
use crate::workload::LoadTracker;
use crate::Error;

/// Acknowledgements are steady if no partition pauses for `MAX_PAUSE` within this time.
const STEADY_WINDOW: Duration = Duration::from_millis(300);
const MAX_PAUSE: Duration = Duration::from_millis(60);
/// Longest wait for each condition.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
/// A node may be the target of a handoff 30 s after the observers last saw it at fault (protocol H1).
const HANDOFF_COOLDOWN: Duration = Duration::from_secs(31);
/// A supervisor restarts a node without backoff only if the node ran for 10 s.
const RESTART_COOLDOWN: Duration = Duration::from_secs(11);

/// The cluster immediately before a fault.
pub(super) struct Baseline {
    pub(super) partitions: Vec<PartitionDescription>,
    pub(super) nodes: Vec<NodeDescription>,
    /// Set for [`Fault::Handoff`].
    pub(super) handoff_target: Option<u64>,
}

impl Baseline {
    /// The node that leads partition 0. It leads all the others too if the fault moves leaders.
    pub(super) fn leader(&self) -> u64 {
        self.partitions.first().map_or(0, PartitionDescription::leader_id)
    }
}

/// Prepares each fault, and remembers which nodes still have a cooldown from an earlier one.
pub(super) struct Readiness<'a> {
    bench: &'a Harness,
    settings: &'a FailoverSettings,
    load: &'a LoadTracker,
    progress: ProgressFn<'a>,
    /// When each data node recovered from its last fault.
    recovered_at: BTreeMap<u64, Instant>,
    /// The victim of the last fault, until it has recovered.
    recovering: Option<u64>,
}

impl<'a> Readiness<'a> {
    pub(super) fn new(
        bench: &'a Harness,
        settings: &'a FailoverSettings,
        load: &'a LoadTracker,
        progress: ProgressFn<'a>,
    ) -> Self {
        Self { bench, settings, load, progress, recovered_at: BTreeMap::new(), recovering: None }
    }

    /// Starts the cooldowns of `node` as soon as it is healthy again.
    pub(super) fn note_fault(&mut self, node: Option<u64>) {
        self.recovering = node;
    }

    /// Waits until the next fault can be injected.
    pub(super) async fn prepare(&mut self) -> Result<Baseline, Error> {
        let fault = self.settings.fault;
        self.wait_until_healthy().await?;
        if let Some(node) = self.recovering.take() {
            self.recovered_at.insert(node, Instant::now());
        }
        if fault.moves_leader() {
            self.gather_leaders().await?;
        }
        while fault.restarts_leader()
            && !self.cooled_down(self.bench.view.leader(&self.bench.topic, 0).await?, RESTART_COOLDOWN)
        {
            tokio::time::sleep(POLL).await;
        }
        let handoff_target = if fault == Fault::Handoff { Some(self.handoff_target().await?) } else { None };
        let started = Instant::now();
        loop {
            let partitions = self.wait_until_healthy().await?;
            let nodes = self.bench.view.nodes().await?;
            let observer_leaders =
                nodes.iter().filter(|node| node.role == NodeRole::Observer && node.state == NodeStatus::Leader).count();
            // The observers may still list a process that was just killed.
            let stale = fault.kills() && nodes.iter().any(|node| node.pid != 0 && !ProcessId(node.pid).is_alive());
            if observer_leaders == 1 && !stale && self.acks_are_steady().await {
                return Ok(Baseline { partitions, nodes, handoff_target });
            }
            if started.elapsed() > TIMEOUT {
                let failures = self.load.stats().failures.join("\n");
                return Err(Error::new(format!("the cluster is not stable after {TIMEOUT:?}: {nodes:?}\n{failures}")));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn wait_until_healthy(&self) -> Result<Vec<PartitionDescription>, Error> {
        let mut partitions = Vec::new();
        for number in 0..self.settings.partitions {
            partitions.push(self.bench.view.wait_healthy(&self.bench.topic, number).await?);
        }
        Ok(partitions)
    }

    async fn acks_are_steady(&self) -> bool {
        self.load.stats().timeline.reset_gaps();
        tokio::time::sleep(STEADY_WINDOW).await;
        let now = self.load.now();
        let stats = self.load.stats();
        (0..self.settings.partitions).map(|number| stats.timeline.partition(number)).all(|gaps| {
            gaps.longest().length() < MAX_PAUSE
                && gaps.last_ack().is_some_and(|last| now.saturating_sub(last) < MAX_PAUSE)
        })
    }

    /// Moves the leaders of all measured partitions to one node, by planned handoffs.
    async fn gather_leaders(&self) -> Result<(), Error> {
        let (started, admin, topic) = (Instant::now(), self.bench.client.admin(), &self.bench.topic);
        loop {
            let numbers = 0..self.settings.partitions;
            let partitions = try_join_all(numbers.map(|number| self.bench.view.partition(topic, number))).await?;
            let mut leaders: BTreeMap<u64, usize> = BTreeMap::new();
            for partition in &partitions {
                *leaders.entry(partition.leader_id()).or_default() += 1;
            }
            if leaders.len() == 1 && !leaders.contains_key(&0) {
                return Ok(());
            }
            if started.elapsed() > TIMEOUT {
                return Err(Error::new(format!("cannot move all leaders to one node: {leaders:?}")));
            }
            let eligible = leaders.iter().filter(|(node, _)| **node != 0 && self.cooled_down(**node, HANDOFF_COOLDOWN));
            if let Some((node, _)) = eligible.max_by_key(|(_, count)| **count) {
                let to = node.to_string();
                let elsewhere = partitions.iter().filter(|partition| partition.leader_id() != *node);
                // The next iteration retries a handoff that is refused.
                join_all(elsewhere.map(|partition| admin.handoff(topic, partition.partition, &to))).await;
            }
            tokio::time::sleep(POLL * 4).await;
        }
    }

    /// Waits until a follower of partition 0 may be the target of a handoff. Prefers the replica after the leader.
    async fn handoff_target(&self) -> Result<u64, Error> {
        let mut announced = false;
        loop {
            let partition = self.bench.view.wait_healthy(&self.bench.topic, 0).await?;
            let mut nodes: Vec<u64> = partition.replicas.iter().map(|replica| replica.node.get()).collect();
            if nodes.len() < 2 {
                return Err(Error::new("the partition has no follower to hand off to"));
            }
            let leader = nodes.iter().position(|node| *node == partition.leader_id()).unwrap_or_default();
            nodes.rotate_left(leader);
            if let Some(node) = nodes[1..].iter().find(|node| self.cooled_down(**node, HANDOFF_COOLDOWN)) {
                return Ok(*node);
            }
            if !std::mem::replace(&mut announced, true) {
                (self.progress)("waiting for a handoff target: a node is eligible 30 s after its last fault");
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn cooled_down(&self, node: u64, cooldown: Duration) -> bool {
        self.recovered_at.get(&node).is_none_or(|at| at.elapsed() > cooldown)
    }
}
