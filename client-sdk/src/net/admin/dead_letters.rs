//! [`DeadLetterQueue`]: reads, retries and discards a group's dead letters (protocol G4).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::groups::{GroupName, OffsetSet, ACKED_RANGES_MAX};
use quorate_proto::ids::{Offset, PartitionNo, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use super::groups::{describe_offsets, read_progress};
use super::handle::Admin;
use crate::core::consumer_record::ConsumerRecord;
use crate::core::group::dead_letter::DeadLetter;
use crate::core::routes::TopicRoutes;
use crate::core::start_at::StartAt;
use crate::net::consumer::stream::{Consumer, ConsumerBuilder};
use crate::net::leader_client::{CallError, LeaderClient};
use crate::net::transport::channels::offsets;

/// The only partition of a dead-letter topic.
const PARTITION: PartitionNo = PartitionNo(0);
/// To reach a dead letter, read past at most this many others. Beyond that, fetch from its offset.
const SKIP_MAX: u64 = 1_000;
/// A report has the causes of at most this many failures.
const CAUSES_MAX: usize = 20;
/// A discard waits this long for the partitions of the originals, which is enough for a failover.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// A record of a dead-letter topic.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct StoredDeadLetter {
    /// Its offset in the dead-letter topic.
    pub id: Offset,
    /// The log time at which it was stored.
    pub stored_at: LogTime,
    /// It has been retried or discarded.
    pub is_settled: bool,
    /// Its content, or why the record is not a dead letter of this group. Such a record can only be discarded.
    pub letter: Result<DeadLetter, Refusal>,
}

/// The result of retrying or discarding dead letters, by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettleReport {
    /// Retried or discarded by this call.
    pub settled: OffsetSet,
    /// Left alone, because they had been retried or discarded before.
    pub already_settled: OffsetSet,
    /// Still unsettled, unless the cause says that the outcome is unknown.
    pub failed: OffsetSet,
    /// Why they failed; at most 20 causes. A cause that also applies to later dead letters is listed once.
    pub causes: Vec<(Offset, Refusal)>,
}

impl SettleReport {
    fn fail(&mut self, id: Offset, cause: Refusal) {
        self.failed.insert(id);
        if self.causes.len() < CAUSES_MAX {
            self.causes.push((id, cause));
        }
    }
}

/// The dead letters that a group had when [`Admin::dead_letters`] was called. A dead letter's ID is its offset in the
/// topic `dlq/<group>`. It is *settled* once it has been retried or discarded, and stays in the topic.
#[derive(Debug)]
pub struct DeadLetterQueue {
    admin: Admin,
    group: GroupName,
    /// `None` if the group has no dead-letter topic.
    routes: Option<Arc<TopicRoutes>>,
    ids: OffsetSet,
    unsettled: OffsetSet,
    /// An open consumer of the topic, and the offset that it returns next.
    reader: Option<(Consumer, Offset)>,
}

impl Admin {
    /// Opens a group's dead letters. They outlive the group. A group without a dead-letter topic has none.
    ///
    /// # Errors
    /// As [`Self::describe_group`]; the failure of the dead-letter topic's partition.
    pub async fn dead_letters(&self, group: &str) -> Result<DeadLetterQueue, Refusal> {
        let queue = DeadLetterQueue {
            admin: self.clone(),
            group: group.parse()?,
            routes: None,
            ids: OffsetSet::default(),
            unsettled: OffsetSet::default(),
            reader: None,
        };
        let topic = match self.describe_topic(&queue.group.dead_letter_topic()).await {
            Err(refusal) if refusal.reason == Reason::UnknownTopic => {
                return self.group_description(&queue.group).await.map(|_| queue);
            }
            result => result?,
        };
        let routes = self.topic_routes(&topic.name, topic.id).await?;
        let mut leader = self.leader_client(&routes, PARTITION)?;
        let cursor = read_progress(&mut leader, GroupName::DEAD_LETTER_CURSOR, 0, self.call_timeout()).await?;
        let mut ids = OffsetSet::default();
        ids.insert_range(cursor.low_watermark..cursor.high_watermark);
        cursor.gaps.ranges().for_each(|gap| ids.remove_range(gap));
        Ok(DeadLetterQueue { routes: Some(routes), ids, unsettled: cursor.unacked(), ..queue })
    }

    /// Rebuilds a requeued record of the leader's partition from its dead letter. `None` if it has none.
    pub(crate) async fn requeued_copy(
        &self,
        leader: &mut LeaderClient,
        group: &GroupName,
        offset: Offset,
    ) -> Result<Option<ConsumerRecord>, Refusal> {
        let progress = describe_offsets(leader, group.as_str(), 0, self.call_timeout()).await?.progress;
        let copies = progress.unwrap_or_default().copies;
        let Some(copy) = copies.iter().find(|copy| copy.offset == offset.get()) else { return Ok(None) };
        let stored = self.dead_letters(group.as_str()).await?.get(Offset(copy.dead_letter)).await?;
        let is_copy = |letter: &DeadLetter| (letter.partition, letter.offset) == (leader.partition, offset);
        Ok(stored.letter.ok().filter(is_copy).and_then(|letter| letter.into_original(stored.stored_at)))
    }
}

impl DeadLetterQueue {
    /// The IDs of all retained dead letters.
    #[must_use]
    pub fn ids(&self) -> &OffsetSet {
        &self.ids
    }

    /// The IDs of the dead letters that have been neither retried nor discarded.
    #[must_use]
    pub fn unsettled(&self) -> &OffsetSet {
        &self.unsettled
    }

    /// Reads one dead letter. Reads in ascending order share their fetches.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if there is no such ID; the failure of the dead-letter topic's partition.
    pub async fn get(&mut self, id: Offset) -> Result<StoredDeadLetter, Refusal> {
        self.check(id)?;
        let record = self.read(id).await?;
        let letter = DeadLetter::parse(&record).and_then(|letter| {
            let (what, action) = (format!("the dead letter belongs to group {}", letter.group), "discard it");
            let is_own = letter.group == self.group;
            is_own
                .then_some(letter)
                .ok_or_else(|| Refusal::new(Reason::InvalidArgument, what, self.subject(id), action))
        });
        Ok(StoredDeadLetter { id, stored_at: record.log_time, is_settled: !self.unsettled.contains(id), letter })
    }

    /// Has the original records of these dead letters delivered again, to this group only and with a new attempt count,
    /// and settles the dead letters. A record that fails again gets a new dead letter. If retention has deleted an
    /// original, the member delivers the dead letter's copy.
    ///
    /// Each record is requeued before its dead letter is settled. An interrupted call therefore loses nothing, but
    /// repeating it may deliver one record twice.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if an ID does not exist; nothing is retried then. Other failures are in the report, such
    /// as `OFFSET_OUT_OF_RANGE` if only a truncated copy is left, `UNKNOWN_TOPIC` or `STALE_INCARNATION` if its
    /// topic is gone, and `LIMIT_EXCEEDED` if 1 000 records of its partition are requeued already.
    pub async fn retry(&mut self, ids: &[Offset]) -> Result<SettleReport, Refusal> {
        let (selected, already_settled) = self.select(ids)?;
        Ok(SettleReport { already_settled, ..self.retry_set(selected).await })
    }

    /// Like [`Self::retry`], for all unsettled dead letters.
    pub async fn retry_all(&mut self) -> SettleReport {
        self.retry_set(self.unsettled.clone()).await
    }

    /// Settles these dead letters without delivering their records, atomically. Then tells the records' partitions. A
    /// recovery from the bucket delivers a record again if its partition could not be told.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if an ID does not exist; the failure of the dead-letter topic's partition.
    pub async fn discard(&mut self, ids: &[Offset]) -> Result<SettleReport, Refusal> {
        let (settled, already_settled) = self.select(ids)?;
        self.settle(&settled, Settlement::Discarded).await?;
        self.report_discarded(&settled).await;
        Ok(SettleReport { settled, already_settled, ..SettleReport::default() })
    }

    /// Like [`Self::discard`], for all unsettled dead letters.
    ///
    /// # Errors
    /// The failure of the dead-letter topic's partition.
    pub async fn discard_all(&mut self) -> Result<SettleReport, Refusal> {
        let settled = self.unsettled.clone();
        self.settle(&settled, Settlement::Discarded).await?;
        self.report_discarded(&settled).await;
        Ok(SettleReport { settled, ..SettleReport::default() })
    }

    /// Like [`Self::retry`], but also for dead letters that have been retried or discarded before.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if an ID does not exist. Nothing is retried then.
    pub async fn retry_again(&mut self, ids: &[Offset]) -> Result<SettleReport, Refusal> {
        let (mut selected, settled) = self.select(ids)?;
        settled.ranges().for_each(|range| selected.insert_range(range));
        Ok(self.retry_set(selected).await)
    }

    fn subject(&self, id: Offset) -> String {
        format!("group {}, dead letter {}", self.group, id.get())
    }

    fn check(&self, id: Offset) -> Result<(), Refusal> {
        if self.ids.contains(id) {
            return Ok(());
        }
        let describe = |ids: Range<Offset>| format!("{} to {}", ids.start.get(), ids.end.get() - 1);
        let what = match self.ids.ranges().map(describe).collect::<Vec<_>>().join(" and ") {
            ids if ids.is_empty() => "the group has no dead letters".to_owned(),
            ids => format!("there is no such dead letter; the IDs are {ids}"),
        };
        Err(Refusal::new(Reason::OffsetOutOfRange, what, self.subject(id), "see `quorate dlq list`"))
    }

    /// Splits IDs into the unsettled and the settled ones.
    fn select(&self, ids: &[Offset]) -> Result<(OffsetSet, OffsetSet), Refusal> {
        let (mut unsettled, mut settled) = (OffsetSet::default(), OffsetSet::default());
        for id in ids {
            self.check(*id)?;
            if self.unsettled.contains(*id) { &mut unsettled } else { &mut settled }.insert(*id);
        }
        Ok((unsettled, settled))
    }

    async fn read(&mut self, id: Offset) -> Result<ConsumerRecord, Refusal> {
        let near = self.reader.take().filter(|(_, next)| *next <= id && id.get() - next.get() <= SKIP_MAX);
        let mut consumer = match near {
            Some((consumer, _)) => consumer,
            None => {
                let end = self.ids.ranges().last().map_or(id, |ids| ids.end);
                self.consumer(self.group.dead_letter_topic(), PARTITION, id..end).await?
            }
        };
        let record = self.read_to(&mut consumer, id, self.subject(id)).await?.ok_or_else(|| {
            let what = "the dead letter is no longer in the log";
            Refusal::new(Reason::OffsetOutOfRange, what, self.subject(id), "discard it")
        })?;
        self.reader = Some((consumer, id.next()));
        Ok(record)
    }

    async fn consumer(
        &self,
        topic: String,
        partition: PartitionNo,
        offsets: Range<Offset>,
    ) -> Result<Consumer, Refusal> {
        let builder = ConsumerBuilder::new(Arc::clone(&self.admin.context), topic);
        let builder = builder.partitions([partition]).start_at(StartAt::Offset(offsets.start));
        builder.end_partition_at(partition, offsets.end).build().await
    }

    /// Skips to the record at `offset`, and returns it. `None` if the offset is in a gap.
    async fn read_to(
        &self,
        consumer: &mut Consumer,
        offset: Offset,
        subject: String,
    ) -> Result<Option<ConsumerRecord>, Refusal> {
        let timeout = self.admin.call_timeout();
        while let Ok(next) = tokio::time::timeout(timeout, consumer.next()).await {
            match next.transpose()? {
                Some(record) if record.offset < offset => {}
                record => return Ok(record.filter(|record| record.offset == offset).map(|record| record.detached())),
            }
        }
        Err(consumer.outages().pop().map(|outage| outage.cause).unwrap_or_else(|| {
            Refusal::new(
                Reason::Deadline,
                format!("the record could not be read within {timeout:?}"),
                subject,
                "try again",
            )
        }))
    }

    async fn retry_set(&mut self, ids: OffsetSet) -> SettleReport {
        let mut report = SettleReport::default();
        // After a failure that would repeat, a partition's later records are not tried. That also keeps their order.
        let mut blocked = BTreeSet::new();
        let ranges: Vec<Range<Offset>> = ids.ranges().collect();
        for id in ranges.into_iter().flat_map(|range| range.start.get()..range.end.get()).map(Offset) {
            match self.retry_one(id, &mut blocked).await {
                Ok(Retried::Yes) => report.settled.insert(id),
                Ok(Retried::Blocked) => report.failed.insert(id),
                Ok(Retried::No(cause)) => report.fail(id, cause),
                Err(cause) => {
                    report.causes.truncate(CAUSES_MAX - 1);
                    report.fail(id, cause);
                    ids.ranges().for_each(|range| report.failed.insert_range(range.start.max(id)..range.end));
                    break;
                }
            }
        }
        report
    }

    /// Fails if the dead-letter topic itself does, so that no later dead letter can be retried either.
    async fn retry_one(
        &mut self,
        id: Offset,
        blocked: &mut BTreeSet<(TopicId, PartitionNo)>,
    ) -> Result<Retried, Refusal> {
        let letter = match self.get(id).await?.letter {
            Ok(letter) if blocked.contains(&(letter.topic_id, letter.partition)) => return Ok(Retried::Blocked),
            Ok(letter) => letter,
            Err(cause) => return Ok(Retried::No(cause)),
        };
        if let Err(cause) = self.requeue(id, &letter).await {
            if !matches!(cause.reason, Reason::OffsetOutOfRange | Reason::StaleIncarnation) {
                blocked.insert((letter.topic_id, letter.partition));
            }
            return Ok(Retried::No(cause));
        }
        let mut one = OffsetSet::default();
        one.insert(id);
        self.settle(&one, Settlement::Retried).await.map(|()| Retried::Yes).map_err(|cause| {
            let message = format!("the record was requeued, but its dead letter may be unsettled: {}", cause.message);
            let action = "discard this dead letter, and retry the others".to_owned();
            let mut refusal = cause;
            refusal.message = message;
            refusal.action = action;
            refusal.with_unknown_outcome()
        })
    }

    async fn requeue(&self, id: Offset, letter: &DeadLetter) -> Result<(), Refusal> {
        let routes = match self.admin.topic_routes(&letter.topic, letter.topic_id).await {
            Err(stale) if stale.reason == Reason::StaleIncarnation => {
                self.recovered_topic(letter).await?.ok_or(stale)?
            }
            routes => routes?,
        };
        let mut leader = self.admin.leader_client(&routes, letter.partition)?;
        let (group, cluster_id) = (self.group.to_string(), leader.cluster_id());
        let dead_letter = (!letter.truncated).then_some(id.get());
        let request =
            v1::RequeueRequest { partition: None, group, offset: letter.offset.get(), cluster_id, dead_letter };
        let call = leader.call_on(self.admin.call_timeout(), |channel, partition| {
            let request = v1::RequeueRequest { partition: Some(partition), ..request.clone() };
            async move { offsets(channel).requeue(request).await }
        });
        call.await.map(drop).map_err(write_refusal)
    }

    /// The topic that now has the original's name, if it holds the original record.
    async fn recovered_topic(&self, letter: &DeadLetter) -> Result<Option<Arc<TopicRoutes>>, Refusal> {
        let topic = self.admin.describe_topic(&letter.topic).await?;
        let partition = topic.partitions.iter().find(|partition| partition.partition == letter.partition);
        let uploaded = partition.and_then(|partition| Some(partition.tiering.as_ref()?.remote_end));
        if uploaded <= Some(letter.offset) {
            return Ok(None);
        }
        let routes = self.admin.topic_routes(&topic.name, topic.id).await?;
        let mut consumer = self.consumer(topic.name, letter.partition, letter.offset..letter.offset.next()).await?;
        let record = self.read_to(&mut consumer, letter.offset, letter.topic.clone()).await?;
        Ok(record.is_some_and(|record| letter.is_copy_of(&record)).then_some(routes))
    }

    /// Tells the partitions of the originals that these dead letters are discarded (protocol T6). A failure is ignored,
    /// because the dead letters are settled already, and their topics may be gone.
    async fn report_discarded(&mut self, ids: &OffsetSet) {
        let mut originals = BTreeMap::<_, OffsetSet>::new();
        let ranges: Vec<Range<Offset>> = ids.ranges().collect();
        for id in ranges.into_iter().flat_map(|range| range.start.get()..range.end.get()).map(Offset) {
            let Ok(stored) = self.get(id).await else { break };
            if let Ok(letter) = stored.letter {
                originals.entry((letter.topic, letter.topic_id, letter.partition)).or_default().insert(letter.offset);
            }
        }
        let reports = originals.into_iter().map(|((topic, topic_id, partition), discarded)| {
            tokio::time::timeout(REPORT_TIMEOUT, self.report_to(topic, topic_id, partition, discarded))
        });
        futures::future::join_all(reports).await;
    }

    async fn report_to(
        &self,
        topic: String,
        topic_id: TopicId,
        partition: PartitionNo,
        discarded: OffsetSet,
    ) -> Result<(), Refusal> {
        let routes = self.admin.topic_routes(&topic, topic_id).await?;
        let mut leader = self.admin.leader_client(&routes, partition)?;
        let group = self.group.to_string();
        let request = v1::DiscardRequest { group, cluster_id: leader.cluster_id(), ..v1::DiscardRequest::default() };
        for ranges in discarded.to_wire().chunks(ACKED_RANGES_MAX) {
            let call = leader.call_on(REPORT_TIMEOUT, |channel, partition| {
                let request =
                    v1::DiscardRequest { partition: Some(partition), offsets: ranges.to_vec(), ..request.clone() };
                async move { offsets(channel).discard(request).await }
            });
            call.await.map_err(write_refusal)?;
        }
        Ok(())
    }

    /// Acknowledges these dead letters in the progress of the dead-letter cursor.
    async fn settle(&mut self, ids: &OffsetSet, settlement: Settlement) -> Result<(), Refusal> {
        let Some(routes) = self.routes.as_ref().filter(|_| !ids.is_empty()) else { return Ok(()) };
        let mut leader = self.admin.leader_client(routes, PARTITION)?;
        let request = v1::CommitRequest {
            group: GroupName::DEAD_LETTER_CURSOR.to_owned(),
            acks: ids.to_wire(),
            retried: settlement == Settlement::Retried,
            cluster_id: leader.cluster_id(),
            ..v1::CommitRequest::default()
        };
        let call = leader.call_on(self.admin.call_timeout(), |channel, partition| {
            let request = v1::CommitRequest { partition: Some(partition), ..request.clone() };
            async move { offsets(channel).commit(request).await }
        });
        call.await.map_err(write_refusal)?;
        ids.ranges().for_each(|range| self.unsettled.remove_range(range));
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Settlement {
    Retried,
    Discarded,
}

/// What became of one dead letter.
enum Retried {
    Yes,
    No(Refusal),
    /// It was not tried, because an earlier record of its partition failed.
    Blocked,
}

/// A write that timed out may have been applied.
fn write_refusal(error: CallError) -> Refusal {
    match error {
        CallError::Refused(refusal) => refusal,
        CallError::TimedOut(refusal) => refusal.with_unknown_outcome(),
    }
}
