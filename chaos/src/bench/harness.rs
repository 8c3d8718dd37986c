//! What all benchmarks share: a cluster, a client, a fresh topic, and the final audit.

use quorate_client::admin::TopicSpec;
use quorate_client::{Client, Reason};
use quorate_proto::control::Retention;

use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::audit::{read_back, PartitionOffsets};
use crate::cluster::{Cluster, ClusterAccess, ClusterView};
use crate::measure::ms;
use crate::measure::probe::{machine_limits, MachineLimits};
use crate::workload::LoadStats;
use crate::Error;

/// A cluster to measure, with a client and a topic for one benchmark run.
pub(super) struct Harness {
    pub(super) client: Client,
    pub(super) view: ClusterView,
    pub(super) access: ClusterAccess,
    pub(super) topic: String,
    pub(super) run_id: u64,
    machine: MachineLimits,
    /// Dropping a private cluster stops it.
    _cluster: Option<Cluster>,
}

impl Harness {
    /// Starts or connects to the cluster, probes the machine, creates a topic and waits until it is healthy.
    pub(super) async fn prepare(target: Target, partitions: u32, progress: ProgressFn<'_>) -> Result<Self, Error> {
        // A node has no capacity for the default key window of a million keys in each of hundreds of partitions.
        let keys = (partitions > 100).then(|| 100_000_000 / partitions);
        Self::prepare_with(target, partitions, Retention { keys, ..Retention::default() }, progress).await
    }

    /// As [`Self::prepare`], for a topic with this retention.
    pub(super) async fn prepare_with(
        target: Target,
        partitions: u32,
        retention: Retention,
        progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let (access, machine, cluster) = match &target {
            Target::Running(running) => (running.access(), running.machine().await?, None),
            Target::Private(launch) => {
                progress("starting a private cluster");
                let launch = launch.clone();
                let started = tokio::task::spawn_blocking(move || Cluster::start_detached(launch, "2s")).await;
                let cluster = started.map_err(|e| Error::new(format!("cannot start the cluster: {e}")))??;
                progress("measuring the machine's limits");
                (cluster.access()?, machine_limits(&cluster.files().root).await?, Some(cluster))
            }
        };
        let client = access.connect().await?;
        let run_id: u64 = rand::random();
        let topic = format!("bench-{run_id:016x}");
        // This comes first, so that the topic is deleted even if its creation is interrupted.
        if let Target::Running(running) = &target {
            running.add_topic(&topic);
        }
        create_topic(&client, &topic, partitions, retention).await?;
        let view = ClusterView::new(&client);
        for partition in 0..partitions {
            view.wait_healthy(&topic, partition).await?;
        }
        Ok(Self { client, view, access, topic, run_id, machine, _cluster: cluster })
    }

    /// Reads the topic back from `from` with a new client, and adds the audit and the load's figures to `report`.
    pub(super) async fn audit(
        &self,
        from: &PartitionOffsets,
        mut load: LoadStats,
        report: &mut Report,
    ) -> Result<(), Error> {
        let reader = self.access.connect().await?;
        let reached_end = read_back(&reader, &self.topic, from, &mut load.ledger).await?;
        self.conclude(load, reached_end, report);
        Ok(())
    }

    /// Adds the audit and the figures of a load that has been read to `report`.
    pub(super) fn conclude(&self, load: LoadStats, reached_end: bool, report: &mut Report) {
        let LoadStats { ledger, latency, timeline, failures, .. } = load;
        let (audit, findings) = ledger.close(reached_end);
        report.audit.add(&audit);
        report.findings.extend(failures.into_iter().chain(findings));
        report.set("topic", self.topic.as_str());
        report.latency_ms = latency.summary();
        report.zero_ack_seconds = timeline.zero_ack_seconds();
        report.longest_gap_ms = ms(timeline.longest_gap().length());
        report.timeline = timeline.seconds().to_vec();
        report.machine = self.machine;
    }
}

async fn create_topic(client: &Client, topic: &str, partitions: u32, retention: Retention) -> Result<(), Error> {
    match client.admin().create_topic(TopicSpec::new(topic).partitions(partitions).options(retention.into())).await {
        Err(refusal) if refusal.reason != Reason::AlreadyExists => {
            Err(Error::new(format!("cannot create topic {topic}: {refusal}")))
        }
        _ => Ok(()),
    }
}
