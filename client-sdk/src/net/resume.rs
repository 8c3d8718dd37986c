//! Named producers: taken over when they are built, and how far their older selves got.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use quorate_proto::hash::named_producer;
use quorate_proto::ids::{PartitionNo, ProducerEpoch, Sequence};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{self, publish_request::Payload, publish_response};
use tokio::time::Instant;
use tonic::{Response, Status};

use super::inner::Inner;
use super::leader::{LeaderPath, Unanswered};
use super::{status, ConsumedRecord, ConsumerBuilder, StartAt};
use crate::core::progress::{Progress, POSITION};
use crate::core::receipt::Receipt;
use crate::core::record::{read_position, Record};
use crate::core::routes::TopicRoutes;
use crate::core::takeover::{Answer, Identity, Question, TakeOver, Taken};

/// Every partition of a topic, taken over.
#[derive(Debug)]
pub(crate) struct Former {
    topic: Arc<TopicRoutes>,
    taken: BTreeMap<PartitionNo, Taken>,
    limit: Duration,
}

/// Takes a named producer over in every partition, the lowest one first: it numbers the runs.
///
/// Cancellation: safe; the older self may be fenced by then.
pub(crate) async fn take_over(
    inner: &Arc<Inner>,
    topic: &Arc<TopicRoutes>,
    name: &str,
    limit: Duration,
) -> Result<(Identity, Former), Refusal> {
    let until = Instant::now() + limit;
    let mut partitions = topic.partitions.keys().copied();
    let lowest = partitions.next().unwrap_or_default();
    let begun = TakeOver::begin(named_producer(topic.id, name));
    let first = take(inner, topic, lowest, begun, until).await?;
    let others = partitions.map(|no| take(inner, topic, no, TakeOver::go_on(first.1.producer), until));
    let taken = try_join_all(others).await?.into_iter().chain([first]).collect();
    Ok((first.1.identity(), Former { topic: Arc::clone(topic), taken, limit }))
}

async fn take(
    inner: &Arc<Inner>,
    topic: &Arc<TopicRoutes>,
    partition: PartitionNo,
    mut one: TakeOver,
    until: Instant,
) -> Result<(PartitionNo, Taken), Refusal> {
    let mut path = LeaderPath::new(Arc::clone(inner), topic, partition)?;
    loop {
        let answer = ask(&mut path, &inner.client_id, one.question(), until).await.map_err(Unanswered::refusal)?;
        if let Some(taken) = one.answered(&answer)? {
            return Ok((partition, taken));
        }
    }
}

/// Asks the leader of a partition, whoever that is by then.
pub(super) async fn ask(
    path: &mut LeaderPath,
    me: &str,
    question: Question,
    until: Instant,
) -> Result<Answer, Unanswered> {
    let left = until.saturating_duration_since(Instant::now());
    let cluster_id = path.cluster_id();
    match question {
        Question::Known(producer) => {
            let producer_id = Bytes::copy_from_slice(&producer.to_bytes());
            let request = v1::DescribeProducerRequest { partition: None, producer_id, cluster_id };
            let known = path.ask(left, |mut log, partition| {
                let request = v1::DescribeProducerRequest { partition: Some(partition), ..request.clone() };
                async move { log.describe_producer(request).await }
            });
            known.await.map(Answer::Known)
        }
        Question::Fence(batch) => {
            let request = v1::PublishRequest {
                payload: Some(Payload::Batch(batch)),
                deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1),
                cluster_id,
                client_id: me.to_owned(),
                ..v1::PublishRequest::default()
            };
            let fenced = path.ask(left, |mut log, partition| {
                let request = v1::PublishRequest { partition: Some(partition), ..request.clone() };
                async move { fenced(log.publish_once(request).await) }
            });
            fenced.await
        }
    }
}

/// That somebody else was faster is an answer, not a fault of the way to the leader.
fn fenced(answer: Result<Response<v1::PublishResponse>, Status>) -> Result<Response<Answer>, Status> {
    match answer {
        Ok(response) => match response.into_inner().result {
            Some(publish_response::Result::Receipt(receipt)) => Ok(Response::new(Answer::Fenced(receipt))),
            _ => Err(Status::unavailable("an answer without receipt")),
        },
        Err(status) if status::refusal(&status, "").reason == Reason::ProducerFenced => {
            Ok(Response::new(Answer::TakenOver))
        }
        Err(status) => Err(status),
    }
}

/// The newest record that older runs of a named producer have in a partition.
#[derive(Clone, Debug)]
pub struct LastCommitted {
    /// Where and when it was committed (`durable_on` is not kept).
    pub receipt: Receipt,
    /// Epoch of the producer that published it …
    pub producer_epoch: ProducerEpoch,
    /// … and its sequence there.
    pub sequence: Sequence,
    /// The record itself; `None`: retention has deleted it.
    pub record: Option<ConsumedRecord>,
}

/// What the older runs of a named producer have in the log. Final: they are fenced.
#[derive(Clone, Debug)]
pub struct Resumed {
    last: BTreeMap<PartitionNo, LastCommitted>,
    progress: Progress,
    remembers_since: LogTime,
}

impl Resumed {
    /// True if an older run settled this record: it is in the log, or was refused for good. All others are to be sent now, in
    /// their order: none of them is in the log.
    ///
    /// The records must come from the same source as then, with the same positions ([`Record::position`]) and record keys.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`: it cannot be told, or the source is another one.
    pub fn has(&self, record: &Record) -> Result<bool, Refusal> {
        self.progress.has(record)
    }

    /// Nobody published under this name before. Partitions forget producers that rest for a week; once one has forgotten any, and
    /// knows nothing of this one, [`Self::has`] refuses to guess until it is told.
    #[must_use]
    pub fn first_run(mut self) -> Self {
        self.progress.nothing_forgotten();
        self
    }

    /// The highest position in the log; `None`: no older run published anything.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.progress.position()
    }

    /// The newest record of a partition.
    #[must_use]
    pub fn last(&self, partition: PartitionNo) -> Option<&LastCommitted> {
        self.last.get(&partition)
    }

    /// Runs that published later than this, by the log's clock, are all remembered; zero: all that ever were. A producer is
    /// forgotten after a week without a record, or after ten minutes where 100 000 others publish to one partition.
    #[must_use]
    pub fn remembers_since(&self) -> LogTime {
        self.remembers_since
    }
}

impl Former {
    /// Reads the last records back.
    pub(crate) async fn resume(&self, inner: &Arc<Inner>) -> Result<Resumed, Refusal> {
        let last = self.taken.iter().filter_map(|(no, taken)| Some((*no, taken.last?)));
        let last = last.map(|(no, last)| async move {
            let read = self.read(inner, no, last);
            let late =
                |_| Refusal::new(Reason::Deadline, "a record was not read in time", self.subject(no), "try again");
            Ok::<_, Refusal>((no, tokio::time::timeout(self.limit, read).await.map_err(late)??))
        });
        let last: BTreeMap<PartitionNo, LastCommitted> = try_join_all(last).await?.into_iter().collect();
        let mut progress = Progress::new(Arc::clone(&self.topic));
        for (no, LastCommitted { receipt, record, .. }) in &last {
            let content = record.as_ref().and_then(|record| {
                let (_, position) = record.headers.iter().find(|(name, _)| name == POSITION)?;
                Some((read_position(position)?, record.key.as_ref(), &record.value))
            });
            progress.reach(*no, (receipt.offset.unwrap_or_default(), receipt.log_time), content);
        }
        for (no, taken) in &self.taken {
            if taken.remembers_since > LogTime::ZERO {
                progress.forgets(*no, taken.remembers_since);
            }
        }
        let remembers_since = self.taken.values().map(|taken| taken.remembers_since).max().unwrap_or_default();
        Ok(Resumed { last, progress, remembers_since })
    }

    async fn read(&self, inner: &Arc<Inner>, no: PartitionNo, last: ProducedRecord) -> Result<LastCommitted, Refusal> {
        let builder = ConsumerBuilder::new(Arc::clone(inner), self.topic.name.to_string());
        let mut consumer =
            builder.partitions([no]).from(StartAt::Offset(last.offset)).prefetch_bytes(1).build().await?;
        let record = match consumer.next().await.transpose() {
            Ok(record) => record,
            Err(refusal) if refusal.reason == Reason::OffsetOutOfRange => None,
            Err(refusal) => return Err(refusal),
        };
        let receipt = Receipt {
            partition: no,
            offset: Some(last.offset),
            epoch: last.epoch,
            log_time: last.log_time,
            durable_on: Arc::new([]),
            duplicate: None,
        };
        Ok(LastCommitted { receipt, producer_epoch: last.producer_epoch, sequence: last.sequence, record })
    }

    fn subject(&self, no: PartitionNo) -> String {
        format!("{}/{}", self.topic.name, no.get())
    }
}
