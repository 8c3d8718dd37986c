//! A consumer group in this process that audits a load while it runs, and acknowledges every record.
//!
//! Each delivery goes straight into the load's ledger, which then forgets the record. So the audit needs neither the
//! log, which retention may have deleted, nor memory in proportion to the length of the run.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use parking_lot::Mutex;
use quorate_client::admin::GroupStatus;
use quorate_client::{GroupConsumer, StartAt};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::consume::{IDLE_TIMEOUT, UNCHECKED_ACKS_MAX};
use super::figures::GroupFigures;
use super::harness::Harness;
use super::report::Report;
use crate::audit::end_offsets;
use crate::audit::payload::PayloadHeader;
use crate::measure::{Gap, Latency, Pauses};
use crate::workload::LoadTracker;
use crate::Error;

/// Longest wait until the partitions are evenly assigned.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// The running members of one group.
pub(super) struct LiveGroup {
    members: JoinSet<Result<(), Error>>,
    deliveries: Arc<Mutex<Deliveries>>,
    /// Becomes true when the members must leave, or when one has failed.
    stop: watch::Sender<bool>,
}

#[derive(Default)]
struct Deliveries {
    count: u64,
    latency: Latency,
    pauses: Pauses,
}

impl LiveGroup {
    /// Creates the members, each with its own client, and waits until no partition is about to move.
    pub(super) async fn join(bench: &Harness, members: u32, partitions: u32) -> Result<Vec<GroupConsumer>, Error> {
        let join = async |_| {
            let consumer = bench.access.connect().await?.consumer(bench.topic.as_str()).group(bench.topic.as_str());
            Ok::<_, Error>(consumer.start_at(StartAt::Earliest).build().await?)
        };
        let consumers = try_join_all((0..members).map(join)).await?;
        let started = Instant::now();
        while !is_stable(&bench.client.admin().describe_group(&bench.topic).await?, members, partitions) {
            if started.elapsed() > ASSIGNMENT_TIMEOUT {
                return Err(Error::new(format!("group {} is not stable after {ASSIGNMENT_TIMEOUT:?}", bench.topic)));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(consumers)
    }

    /// Starts to consume. Deliveries during the load's `warm_up` are audited, but not measured.
    pub(super) fn start(consumers: Vec<GroupConsumer>, load: &LoadTracker, warm_up: Duration) -> Self {
        let mut group = Self { members: JoinSet::new(), deliveries: Arc::default(), stop: watch::Sender::new(false) };
        for consumer in consumers {
            let member =
                Member { load: load.clone(), warm_up, deliveries: group.deliveries.clone(), stop: group.stop.clone() };
            group.members.spawn(async move {
                let result = member.run(consumer).await;
                member.stop.send_replace(true);
                result
            });
        }
        group
    }

    /// Records delivered so far.
    pub(super) fn delivered(&self) -> u64 {
        self.deliveries.lock().count
    }

    /// The periods in which deliveries were late.
    pub(super) fn pauses(&self) -> Vec<Gap> {
        self.deliveries.lock().pauses.all().to_vec()
    }

    /// Completes if a member fails.
    pub(super) async fn failed(&self) {
        stopped(&self.stop).await;
    }

    /// Waits for the rest of the topic after the load has ended. Returns whether the group reached its end.
    async fn drain(&self, bench: &Harness) -> Result<bool, Error> {
        let total: u64 = end_offsets(&bench.client, &bench.topic).await?.iter().map(|(_, end)| end.get()).sum();
        let (mut delivered, mut active_at) = (self.delivered(), Instant::now());
        while delivered < total && active_at.elapsed() < IDLE_TIMEOUT && !*self.stop.borrow() {
            tokio::time::sleep(POLL).await;
            if self.delivered() > delivered {
                (delivered, active_at) = (self.delivered(), Instant::now());
            }
        }
        Ok(delivered >= total)
    }

    /// Consumes the rest, leaves the group, and adds its figures to `report`. Returns whether the group reached the end
    /// of the topic. Errors become findings, so that a long run keeps its report; its audit or lag is then not clean.
    pub(super) async fn finish(mut self, bench: &Harness, report: &mut Report) -> bool {
        let drained = self.drain(bench).await;
        self.stop.send_replace(true);
        let mut errors = std::mem::take(&mut self.members).join_all().await;
        let lag = bench.client.admin().group_lag(&bench.topic).await;
        let end_to_end_ms = self.deliveries.lock().latency.summary();
        report.group = Some(GroupFigures { end_to_end_ms, lag: lag.as_ref().ok().copied() });
        let reached_end = matches!(drained, Ok(true));
        errors.extend([drained.map(drop), lag.map(drop).map_err(Error::from)]);
        report.findings.extend(errors.into_iter().filter_map(Result::err).map(|error| format!("consumer: {error}")));
        reached_end
    }
}

/// Whether all members have joined, own their share of the partitions, and have stored their first offsets.
fn is_stable(group: &GroupStatus, members: u32, partitions: u32) -> bool {
    let joined = &group.description.members;
    let share = (partitions / members) as usize;
    joined.len() == members as usize
        && joined.iter().all(|member| member.revoking.is_empty() && member.partitions.len() >= share)
        && joined.iter().map(|member| member.partitions.len()).sum::<usize>() == partitions as usize
        && group.partitions.iter().all(|partition| partition.progress.as_ref().is_ok_and(|p| p.offset.is_some()))
}

struct Member {
    load: LoadTracker,
    warm_up: Duration,
    deliveries: Arc<Mutex<Deliveries>>,
    stop: watch::Sender<bool>,
}

impl Member {
    async fn run(&self, mut consumer: GroupConsumer) -> Result<(), Error> {
        let (mut acks, mut stopped) = (VecDeque::new(), pin!(stopped(&self.stop)));
        loop {
            let delivery = tokio::select! {
                biased;
                delivery = consumer.next() => delivery.ok_or_else(|| Error::new("the stream ended"))??,
                () = &mut stopped => break,
            };
            self.audit(delivery.partition.0, delivery.offset.get(), &delivery.value);
            acks.push_back(delivery.ack());
            if acks.len() > UNCHECKED_ACKS_MAX {
                acks.pop_front().expect("the queue is not empty").await?;
            }
        }
        for ack in acks {
            ack.await?;
        }
        Ok(consumer.close().await?)
    }

    fn audit(&self, partition: u32, offset: u64, value: &[u8]) {
        let (now, header) = (self.load.now(), PayloadHeader::decode(value));
        {
            let ledger = &mut self.load.stats().ledger;
            ledger.read_decoded(partition, offset, header);
            ledger.forget_confirmed();
        }
        let mut deliveries = self.deliveries.lock();
        deliveries.count += 1;
        if let Some(due) = header.map(|header| Duration::from_nanos(header.due_ns)).filter(|_| now >= self.warm_up) {
            deliveries.latency.record(now.saturating_sub(due));
            deliveries.pauses.record(Gap { from: due, to: now });
        }
    }
}

async fn stopped(stop: &watch::Sender<bool>) {
    // The wait cannot fail, because `stop` is a sender.
    let _ = stop.subscribe().wait_for(|stop| *stop).await;
}
