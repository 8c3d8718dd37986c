//! `bench consume`: a consumer group's throughput beside a producer's, and end-to-end latency at a fixed rate.
//!
//! Each group has one member with its own client, in this process. It acknowledges every record.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quorate_client::{GroupConsumer, StartAt};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::harness::Harness;
use super::report::{ConsumeFigures, EndToEnd, Report};
use super::target::{ProgressFn, Target};
use crate::audit::payload::PayloadHeader;
use crate::audit::{end_offsets, Ledger, PartitionOffsets};
use crate::measure::Latency;
use crate::workload::{closed_loop, LoadSpec, LoadStats, OpenLoop};
use crate::{group, Error};

/// A member waits for the oldest ack once it has this many whose outcome it has not checked.
pub(super) const UNCHECKED_ACKS_MAX: usize = 65_536;
/// A member stops when it has received nothing for this long after the end of the load. The audit reports the rest.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for a new group to store its offsets.
const GROUP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// Parameters of the consume benchmark.
#[derive(Clone, Debug)]
pub struct ConsumeSettings {
    /// Records that the producer keeps in flight while throughput is measured.
    pub in_flight: usize,
    /// Records per second while latency is measured.
    pub rate: f64,
    /// Latency is measured once for each of these numbers of groups.
    pub groups: Vec<u32>,
    /// Payload size in bytes.
    pub size: usize,
    /// How long each measurement publishes before it starts.
    pub warm_up: Duration,
    /// How long each measurement lasts.
    pub duration: Duration,
    /// Partitions of the topic.
    pub partitions: u32,
}

/// Measures throughput and then latency. It audits the log and every group's deliveries, and deletes its groups.
///
/// # Errors
/// The cluster cannot be started, reached or read, or an ack was refused.
pub async fn consume(target: Target, settings: &ConsumeSettings, progress: ProgressFn<'_>) -> Result<Report, Error> {
    let bench = Harness::prepare(target, settings.partitions, progress).await?;
    let mut report = Report::new("consume");
    report.set("in_flight", settings.in_flight);
    report.set("rate", settings.rate);
    report.set("groups", settings.groups.clone());
    report.set("size", settings.size);
    report.set("warm_up", settings.warm_up.as_secs_f64());
    report.set("seconds", settings.duration.as_secs_f64());
    report.set("partitions", settings.partitions);
    let mut run = Run { bench: &bench, settings, progress, report, figures: ConsumeFigures::default(), groups: 0 };
    let measured = run.measure().await;
    let (admin, names) = (bench.client.admin(), (0..run.groups).map(|n| group_name(&bench, n)).collect::<Vec<_>>());
    measured.and(try_join_all(names.iter().map(|name| group::delete(&admin, name))).await)?;
    Ok(Report { consume: Some(run.figures), ..run.report })
}

struct Run<'a> {
    bench: &'a Harness,
    settings: &'a ConsumeSettings,
    progress: ProgressFn<'a>,
    report: Report,
    figures: ConsumeFigures,
    /// The number of groups that have been created.
    groups: u32,
}

impl Run<'_> {
    async fn measure(&mut self) -> Result<(), Error> {
        let (from, backlog) = self.throughput().await?;
        for (number, groups) in (1..).zip(&self.settings.groups) {
            self.latency(self.bench.run_id.wrapping_add(number), *groups).await?;
        }
        // The report keeps the latency and the timeline of the load that is audited last.
        (self.progress)("reading everything back");
        self.bench.audit(&from, backlog, &mut self.report).await
    }

    /// Returns the start of its load and the statistics, for the audit of the log.
    async fn throughput(&mut self) -> Result<(PartitionOffsets, LoadStats), Error> {
        let (bench, settings) = (self.bench, self.settings);
        let from = end_offsets(&bench.client, &bench.topic).await?;
        let (warm_up, duration) = (settings.warm_up, settings.warm_up + settings.duration);
        (self.progress)(&format!("publishing for {duration:?}"));
        let spec = LoadSpec { warm_up, ..LoadSpec::one_producer(&bench.topic, bench.run_id, settings.size) };
        let load = closed_loop(std::slice::from_ref(&bench.client), spec, settings.in_flight, duration).await?;
        self.report.set_rates(load.stats.latency.count(), settings.size, load.elapsed.saturating_sub(warm_up), None);

        let records = self.records_since(&from).await?;
        (self.progress)(&format!("consuming {records} records"));
        let (_sender, total) = watch::channel(Some(records));
        let started = Instant::now();
        let mut member = JoinSet::new();
        member.spawn(receive(self.join(StartAt::Earliest).await?, total));
        for received in self.audit_groups(member, &load.stats.ledger).await? {
            let rate = received.deliveries.len() as f64 / (received.durable_at - started).as_secs_f64();
            self.figures.consume_msgs_per_s = (rate * 10.0).round() / 10.0;
        }
        Ok((from, load.stats))
    }

    async fn latency(&mut self, run_id: u64, groups: u32) -> Result<(), Error> {
        let (bench, settings) = (self.bench, self.settings);
        let warm_up = settings.warm_up;
        let records = (settings.rate * (warm_up + settings.duration).as_secs_f64()).round().max(1.0) as u64;
        (self.progress)(&format!("publishing {records} records at {} per second; groups: {groups}", settings.rate));
        let from = end_offsets(&bench.client, &bench.topic).await?;
        let ((total_sender, total), mut members) = (watch::channel(None), JoinSet::new());
        for _ in 0..groups {
            members.spawn(receive(self.join(StartAt::Latest).await?, total.clone()));
            wait_for_offsets(bench, self.groups - 1).await?;
        }
        let spec = LoadSpec { warm_up, ..LoadSpec::one_producer(&bench.topic, run_id, settings.size) };
        let load = OpenLoop::start(&bench.client, spec, settings.rate, Some(records)).await?;
        let origin = load.tracker.started();
        let stats = load.wait().await?;
        total_sender.send_replace(Some(self.records_since(&from).await?));

        let mut latency = Latency::default();
        for delivery in self.audit_groups(members, &stats.ledger).await?.iter().flat_map(|group| &group.deliveries) {
            let Some(header) = delivery.header.filter(|_| delivery.at >= origin + warm_up) else { continue };
            latency.record(delivery.at.saturating_duration_since(origin + Duration::from_nanos(header.due_ns)));
        }
        let (latency_ms, publish_latency_ms) = (latency.summary(), stats.latency.summary());
        self.figures.end_to_end.push(EndToEnd { groups, latency_ms, publish_latency_ms });
        bench.audit(&from, stats, &mut self.report).await
    }

    /// Creates a group with one member.
    async fn join(&mut self, start: StartAt) -> Result<GroupConsumer, Error> {
        let (client, group) = (self.bench.access.connect().await?, group_name(self.bench, self.groups));
        self.groups += 1;
        Ok(client.consumer(self.bench.topic.as_str()).group(group).start_at(start).build().await?)
    }

    async fn records_since(&self, from: &PartitionOffsets) -> Result<u64, Error> {
        let to = end_offsets(&self.bench.client, &self.bench.topic).await?;
        Ok(from.iter().zip(to).map(|((_, start), (_, end))| end.get() - start.get()).sum())
    }

    /// Waits for the members of the newest groups, and compares what each received with the publisher's ledger.
    async fn audit_groups(
        &mut self,
        members: JoinSet<Result<Received, Error>>,
        ledger: &Ledger,
    ) -> Result<Vec<Received>, Error> {
        let groups = members.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        for (number, received) in (0..self.groups).rev().zip(&groups) {
            let mut ledger = ledger.clone();
            received.deliveries.iter().for_each(|d| ledger.read_decoded(d.partition, d.offset, d.header));
            let (audit, findings) = ledger.close(true);
            self.figures.delivery_audit.add(&audit);
            self.report.findings.extend(findings.iter().map(|finding| format!("delivery: {finding}")));
            self.figures.lag += self.bench.client.admin().group_lag(&group_name(self.bench, number)).await?;
        }
        Ok(groups)
    }
}

/// What one member received.
struct Received {
    deliveries: Vec<Arrival>,
    /// When all its acks were durable.
    durable_at: Instant,
}

struct Arrival {
    at: Instant,
    partition: u32,
    offset: u64,
    header: Option<PayloadHeader>,
}

/// Receives and acknowledges `total` records, and leaves the group. The total is `None` while the load runs.
async fn receive(mut consumer: GroupConsumer, total: watch::Receiver<Option<u64>>) -> Result<Received, Error> {
    let (mut deliveries, mut acks) = (Vec::new(), VecDeque::new());
    let (mut tick, mut active_at) = (tokio::time::interval(Duration::from_millis(250)), Instant::now());
    while total.borrow().is_none_or(|total| (deliveries.len() as u64) < total) {
        tokio::select! {
            biased;
            delivery = consumer.next() => {
                let delivery = delivery.ok_or_else(|| Error::new("the consumer's stream ended"))??;
                active_at = Instant::now();
                let (partition, offset) = (delivery.partition.0, delivery.offset.get());
                let header = PayloadHeader::decode(&delivery.value);
                deliveries.push(Arrival { at: active_at, partition, offset, header });
                acks.push_back(delivery.ack());
            }
            _ = tick.tick() => if total.borrow().is_some() && active_at.elapsed() > IDLE_TIMEOUT {
                break;
            },
        }
        if acks.len() > UNCHECKED_ACKS_MAX {
            acks.pop_front().expect("the queue is not empty").await?;
        }
    }
    for ack in acks {
        ack.await?;
    }
    let durable_at = Instant::now();
    consumer.close().await?;
    Ok(Received { deliveries, durable_at })
}

fn group_name(bench: &Harness, number: u32) -> String {
    format!("{}-{number}", bench.topic)
}

/// A group that starts at the end would skip the records that are published before it has stored its offsets.
async fn wait_for_offsets(bench: &Harness, number: u32) -> Result<(), Error> {
    let (group, started) = (group_name(bench, number), Instant::now());
    while started.elapsed() < GROUP_TIMEOUT {
        let partitions = bench.client.admin().describe_group(&group).await?.partitions;
        if partitions.iter().all(|partition| partition.progress.as_ref().is_ok_and(|p| p.offset.is_some())) {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    Err(Error::new(format!("group {group} has no offsets after {GROUP_TIMEOUT:?}")))
}
