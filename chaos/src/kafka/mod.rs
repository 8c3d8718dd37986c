//! An audited load of a real Kafka client: `kcat`, which is built on librdkafka.
//!
//! - `kcat`: starts the tool with the cluster's addresses and credentials.
//! - `producer`: an idempotent producer for one partition.
//! - `consumer`: the member of a consumer group.
//! - `audit`: compares the delivery reports with the log, and with what the group received.

mod audit;
mod consumer;
mod kcat;
mod producer;

use std::time::{Duration, Instant};

use quorate_client::admin::ResetTarget;
use quorate_client::{Client, StartAt};

pub use audit::KafkaAudit;
use consumer::Consumer;
pub use kcat::unavailable;
use kcat::Kcat;
use producer::{Producer, Workload};

use crate::audit::{end_offsets, read_back, Ledger, PartitionOffsets};
use crate::cluster::ClusterAccess;
use crate::Error;

/// The name is fixed, so that a load deletes the group of an earlier one that was killed.
pub const GROUP: &str = "chaos-kafka";

/// Longest wait for the group to commit the end of the topic.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// Kafka producers and a Kafka consumer on one topic, which other loads may share. Dropping it kills them.
pub struct KafkaLoad {
    client: Client,
    topic: String,
    run: u64,
    from: PartitionOffsets,
    producers: Vec<Producer>,
    consumer: Consumer,
    /// Owns the configuration file of the processes.
    _kcat: Kcat,
}

/// The result of a [`KafkaLoad`].
#[derive(Debug)]
pub struct KafkaOutcome {
    /// The counts.
    pub audit: KafkaAudit,
    /// Longest time between two delivery reports of one partition.
    pub gap: Option<Duration>,
    /// The first records that failed the audit, and the first errors of the clients.
    pub findings: Vec<String>,
}

impl KafkaLoad {
    /// Creates [`GROUP`] at the end of the topic, and starts to produce `rate` records per second over all partitions.
    ///
    /// The processes are killed when the calling thread exits.
    ///
    /// # Errors
    /// The cluster has no Kafka listener, the credentials do not suit `kcat`, or the group cannot be created.
    pub async fn start(client: &Client, access: &ClusterAccess, topic: &str, rate: u32) -> Result<Self, Error> {
        let kcat = Kcat::configure(access).await?;
        Self::delete_group(client).await?;
        // With stored offsets the consumer needs no `auto.offset.reset`, which could hide a lost commit.
        let (admin, latest) = (client.admin(), ResetTarget::new(StartAt::Latest));
        let preview = admin.plan_group_reset(GROUP, topic, &latest).await?;
        admin.reset_group(GROUP, topic, &latest, &preview.plan.unwrap_or_default()).await?;
        let (from, run) = (end_offsets(client, topic).await?, rand::random());
        let kafka_topic = topic.strip_prefix("default/").unwrap_or(topic);
        let consumer = Consumer::start(&kcat, kafka_topic, GROUP)?;
        let partitions = u32::try_from(from.len()).expect("partition numbers have 32 bits");
        let start = |partition| Producer::start(&kcat, kafka_topic, Workload { run, partition, partitions, rate });
        let producers = (0..partitions).map(start).collect::<Result<_, _>>()?;
        Ok(Self { client: client.clone(), topic: topic.to_owned(), run, from, producers, consumer, _kcat: kcat })
    }

    /// Returns the node ID of the group's coordinator, if the clients work and the group has committed `offsets`.
    ///
    /// # Errors
    /// What is still missing.
    pub async fn check_progress(&self, offsets: &PartitionOffsets) -> Result<u64, Error> {
        self.producers.iter().try_for_each(Producer::check_started)?;
        let status = self.client.admin().describe_group(GROUP).await?;
        let mut committed = Vec::new();
        for partition in status.partitions {
            committed.push((partition.partition, partition.progress?.offset));
        }
        let reached = |(partition, goal): &(_, _)| committed.iter().any(|(p, at)| p == partition && *at >= Some(*goal));
        match status.description.kafka_coordinator {
            Some(coordinator) if offsets.iter().all(reached) => Ok(coordinator.get()),
            _ => Err(Error::new(format!("group {GROUP} does not commit{}", self.consumer.last_error()))),
        }
    }

    /// Ends the clients and audits their records. If `complete`, it first lets the clients finish their work.
    /// Otherwise it only checks the log.
    pub async fn finish(self, complete: bool) -> KafkaOutcome {
        let Self { client, topic, run, from, mut producers, consumer, _kcat } = self;
        let (mut ledger, mut findings, mut gap) = (Ledger::new(run), Vec::new(), None);
        producers.iter_mut().for_each(Producer::stop_sending);
        for producer in producers {
            gap = gap.max(producer.finish(complete, &mut ledger, &mut findings).await);
        }
        let (started, mut lag) = (Instant::now(), None);
        while complete && lag != Some(0) && started.elapsed() < DRAIN_TIMEOUT {
            tokio::time::sleep(POLL).await;
            lag = client.admin().group_lag(GROUP).await.ok();
        }
        let deliveries = consumer.finish().await;
        let mut log = ledger.clone();
        let read = read_back(&client, &topic, &from, &mut log).await;
        let reached_end = read.inspect_err(|error| findings.push(format!("read-back: {error}"))).unwrap_or(false);
        let (log, log_findings) = log.close(reached_end);
        let (group, redelivered, group_findings) = audit::audit_deliveries(ledger, &deliveries, complete);
        findings.extend(log_findings);
        findings.extend(group_findings.into_iter().map(|finding| format!("group {GROUP}: {finding}")));
        KafkaOutcome { audit: KafkaAudit { log, group, redelivered, lag }, gap, findings }
    }

    /// Deletes [`GROUP`] if it exists.
    ///
    /// # Errors
    /// The observers do not answer, or the group still has members.
    pub async fn delete_group(client: &Client) -> Result<(), Error> {
        crate::group::delete(&client.admin(), GROUP).await
    }
}
