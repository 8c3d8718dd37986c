//! Named producers: the takeover when one is built, and reading what its earlier sessions committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_proto::hash::named_producer;
use quorate_proto::ids::{PartitionNo, ProducerEpoch, Sequence};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use tokio::time::Instant;

use crate::core::consumer_record::ConsumerRecord;
use crate::core::progress::{SourceProgress, POSITION_HEADER};
use crate::core::receipt::Receipt;
use crate::core::record::{parse_position, Record};
use crate::core::routes::TopicRoutes;
use crate::core::start_at::StartAt;
use crate::core::takeover::{ProducerIdentity, Takeover, TakeoverResult};
use crate::net::consumer::stream::ConsumerBuilder;
use crate::net::context::ClientContext;
use crate::net::leader_client::{deadline_after, CallError, LeaderClient};
use crate::net::takeover::send_takeover_request;

/// The takeover results for every partition of a topic.
#[derive(Debug)]
pub(crate) struct TopicTakeover {
    topic: Arc<TopicRoutes>,
    results: BTreeMap<PartitionNo, TakeoverResult>,
    timeout: Duration,
}

/// Takes over a named producer in every partition. The lowest partition goes first and allocates the session number.
///
/// Cancellation: safe, but earlier sessions may already be fenced.
pub(crate) async fn take_over(
    context: &Arc<ClientContext>,
    topic: &Arc<TopicRoutes>,
    name: &str,
    timeout: Duration,
) -> Result<(ProducerIdentity, TopicTakeover), Refusal> {
    let deadline = deadline_after(timeout);
    let mut partitions = topic.partitions.keys().copied();
    let lowest = partitions.next().unwrap_or_default();
    let begun = Takeover::begin(named_producer(topic.origin_id, name));
    let first = take_over_partition(context, topic, lowest, begun, deadline).await?;
    let others = partitions
        .map(|no| take_over_partition(context, topic, no, Takeover::with_session(first.1.producer), deadline));
    let taken = try_join_all(others).await?.into_iter().chain([first]).collect();
    Ok((first.1.identity(), TopicTakeover { topic: Arc::clone(topic), results: taken, timeout }))
}

async fn take_over_partition(
    context: &Arc<ClientContext>,
    topic: &Arc<TopicRoutes>,
    partition: PartitionNo,
    mut takeover: Takeover,
    deadline: Instant,
) -> Result<(PartitionNo, TakeoverResult), Refusal> {
    let mut leader = LeaderClient::new(Arc::clone(context), topic, partition)?;
    loop {
        let answer = send_takeover_request(&mut leader, &context.client_id, takeover.request(), deadline)
            .await
            .map_err(CallError::refusal)?;
        if let Some(taken) = takeover.on_response(&answer)? {
            return Ok((partition, taken));
        }
    }
}

/// The last record that earlier sessions of a named producer committed to a partition.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LastCommitted {
    /// The record's receipt. `durable_on` is empty.
    pub receipt: Receipt,
    /// The producer epoch of the record.
    pub producer_epoch: ProducerEpoch,
    /// The sequence number of the record.
    pub sequence: Sequence,
    /// The record; `None` if it is no longer in the log.
    pub record: Option<ConsumerRecord>,
}

/// What earlier sessions of a named producer committed. Final, because they are fenced. Returned by
/// [`crate::Producer::resume`].
#[derive(Clone, Debug)]
pub struct ResumePoint {
    last: BTreeMap<PartitionNo, LastCommitted>,
    progress: SourceProgress,
    tracked_since: LogTime,
}

impl ResumePoint {
    /// Returns true if an earlier session settled this record: it is in the log or was permanently refused. No other
    /// record is in the log; send those now, in order.
    ///
    /// The records must come from the same source as before, with the same positions ([`Record::position`]) and record
    /// keys.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if this cannot be determined, or if the source has changed.
    pub fn contains(&self, record: &Record) -> Result<bool, Refusal> {
        self.progress.contains(record)
    }

    /// Declares that this producer name has never published before.
    ///
    /// Partitions evict producers that are idle for a week. If a partition has evicted any producer and has no state
    /// for this one, [`Self::contains`] fails unless this method was called.
    #[must_use]
    pub fn assume_first_run(mut self) -> Self {
        self.progress.clear_evictions();
        self
    }

    /// Returns the highest committed source position; `None` if no earlier session published a record with one.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.progress.position()
    }

    /// Returns the last record that earlier sessions committed to a partition.
    #[must_use]
    pub fn last(&self, partition: PartitionNo) -> Option<&LastCommitted> {
        self.last.get(&partition)
    }

    /// Returns the log time after which all sessions are still tracked; zero if no producer was ever evicted. A
    /// producer is evicted after a week without a record, or after ten minutes if the partition has 100 000 other
    /// producers.
    #[must_use]
    pub fn tracked_since(&self) -> LogTime {
        self.tracked_since
    }
}

impl TopicTakeover {
    /// Reads each partition's last record back from the log.
    pub(crate) async fn resume(&self, context: &Arc<ClientContext>) -> Result<ResumePoint, Refusal> {
        let last = self.results.iter().filter_map(|(no, taken)| Some((*no, taken.last_record?)));
        let last = last.map(|(no, last)| async move {
            let read = self.read(context, no, last);
            let late =
                |_| Refusal::new(Reason::Deadline, "timed out reading the last record", self.subject(no), "try again");
            Ok::<_, Refusal>((no, tokio::time::timeout(self.timeout, read).await.map_err(late)??))
        });
        let last: BTreeMap<PartitionNo, LastCommitted> = try_join_all(last).await?.into_iter().collect();
        let mut progress = SourceProgress::new(Arc::clone(&self.topic));
        for (no, LastCommitted { receipt, record, .. }) in &last {
            let content = record.as_ref().and_then(|record| {
                let (_, position) = record.headers.iter().find(|(name, _)| name == POSITION_HEADER)?;
                Some((parse_position(position.as_ref()?)?, record.key.as_ref(), &record.value))
            });
            progress.set_last_record(*no, (receipt.offset.unwrap_or_default(), receipt.log_time), content);
        }
        for (no, taken) in &self.results {
            if taken.tracked_since > LogTime::ZERO {
                progress.note_eviction(*no, taken.tracked_since);
            }
        }
        let remembers_since = self.results.values().map(|taken| taken.tracked_since).max().unwrap_or_default();
        Ok(ResumePoint { last, progress, tracked_since: remembers_since })
    }

    async fn read(
        &self,
        context: &Arc<ClientContext>,
        no: PartitionNo,
        last: ProducedRecord,
    ) -> Result<LastCommitted, Refusal> {
        let builder = ConsumerBuilder::new(Arc::clone(context), self.topic.name.to_string());
        let builder = builder.partitions([no]).start_at(StartAt::Offset(last.offset));
        let mut consumer = builder.end_partition_at(no, last.offset.next()).prefetch_bytes(1).build().await?;
        let record = match consumer.next().await.transpose() {
            Ok(record) => record,
            Err(refusal) if refusal.reason == Reason::OffsetOutOfRange => None,
            Err(refusal) => return Err(refusal),
        };
        let receipt = Receipt {
            partition: no,
            offset: Some(last.offset),
            leader_epoch: last.epoch,
            log_time: last.log_time,
            durable_on: Arc::new([]),
            duplicate_of: None,
        };
        Ok(LastCommitted { receipt, producer_epoch: last.producer_epoch, sequence: last.sequence, record })
    }

    fn subject(&self, no: PartitionNo) -> String {
        format!("{}/{}", self.topic.name, no.get())
    }
}
