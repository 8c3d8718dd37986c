//! What all benchmarks share: a cluster, a client, a fresh topic, and the final audit.

use std::path::Path;

use quorate_client::{Client, Reason, Retention};

use super::report::Report;
use crate::audit::{read_back, PartitionOffsets};
use crate::cluster::{Cluster, ClusterAccess, ClusterView, LaunchOptions};
use crate::measure::ms;
use crate::measure::probe::{machine_limits, MachineLimits};
use crate::measure::usage::UsageMeter;
use crate::workload::LoadStats;
use crate::Error;

/// The cluster to measure.
#[derive(Clone, Debug)]
pub enum Target {
    /// A running cluster.
    Running(Box<ClusterAccess>),
    /// A private cluster in a temporary directory, which is deleted afterwards.
    Private(LaunchOptions),
}

/// Receives progress messages. They are not part of the result.
pub type ProgressFn<'a> = &'a (dyn Fn(&str) + Sync);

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
        let (access, cluster) = match target {
            Target::Running(access) => (*access, None),
            Target::Private(launch) => {
                progress("starting a private cluster");
                let started = tokio::task::spawn_blocking(move || Cluster::start_with(launch, "2s")).await;
                let cluster = started.map_err(|e| Error::new(format!("cannot start the cluster: {e}")))??;
                (cluster.access()?, Some(cluster))
            }
        };
        progress("measuring the machine's limits");
        let machine = machine_limits(cluster.as_ref().map_or(Path::new("."), |cluster| &cluster.files().root)).await?;
        let client = access.connect().await?;
        let run_id: u64 = rand::random();
        let topic = format!("bench-{run_id:016x}");
        create_topic(&client, &topic, partitions).await?;
        let view = ClusterView::new(&client);
        for partition in 0..partitions {
            view.wait_healthy(&topic, partition).await?;
        }
        Ok(Self { client, view, access, topic, run_id, machine, _cluster: cluster })
    }

    /// Starts to measure the resource usage of this process and of the cluster's processes on this host.
    pub(super) async fn meter(&self) -> Result<UsageMeter, Error> {
        Ok(UsageMeter::start(self.view.processes().await?))
    }

    /// Reads the topic back from `from` with a new client, and adds the audit and the load's figures to `report`.
    pub(super) async fn audit(
        &self,
        from: &PartitionOffsets,
        load: LoadStats,
        report: &mut Report,
    ) -> Result<(), Error> {
        let LoadStats { mut ledger, latency, timeline, failures, .. } = load;
        let reader = self.access.connect().await?;
        let reached_end = read_back(&reader, &self.topic, from, &mut ledger).await?;
        let (audit, findings) = ledger.close(reached_end);
        report.audit.add(&audit);
        report.findings.extend(failures.into_iter().chain(findings));
        report.set("topic", self.topic.as_str());
        report.latency_ms = latency.summary();
        report.zero_ack_seconds = timeline.zero_ack_seconds();
        report.longest_gap_ms = ms(timeline.longest_gap().length());
        report.timeline = timeline.seconds().to_vec();
        report.machine = self.machine;
        Ok(())
    }
}

async fn create_topic(client: &Client, topic: &str, partitions: u32) -> Result<(), Error> {
    // A node has no capacity for the default key window of a million keys in each of hundreds of partitions.
    let keys = (partitions > 100).then(|| 100_000_000 / partitions);
    match client
        .admin()
        .create_topic_with_retention(topic, partitions, Retention { keys, ..Retention::default() })
        .await
    {
        Err(refusal) if refusal.reason != Reason::AlreadyExists => {
            Err(Error::new(format!("cannot create topic {topic}: {refusal}")))
        }
        _ => Ok(()),
    }
}
