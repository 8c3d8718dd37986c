//! [`Consumer`] and its builder: decodes prefetched batches into a stream of records.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use quorate_proto::access::Right;
use quorate_proto::ids::{Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::fetcher::{Chunk, Fetcher, LogEnds, START_OFFSET_TIMEOUT};
use super::outage::{Outage, Outages};
use crate::core::consumer_record::{ChunkCursor, ConsumerRecord};
use crate::core::start_at::StartAt;
use crate::net::context::ClientContext;

use crate::net::leader_client::LeaderClient;
use crate::net::security::needing;

/// Lower bound for the `max_bytes` of a fetch.
pub(crate) const FETCH_BYTES_MIN: u32 = 1 << 20;
/// Upper bound for the `max_bytes` of a fetch.
const FETCH_BYTES_MAX: u32 = 4 << 20;

/// Configures a [`Consumer`]. Created by [`crate::Client::consumer`].
#[derive(Clone, Debug)]
pub struct ConsumerBuilder {
    pub(crate) context: Arc<ClientContext>,
    pub(crate) topic: String,
    pub(crate) start: Option<StartAt>,
    pub(crate) starts: BTreeMap<PartitionNo, StartAt>,
    pub(crate) ends: BTreeMap<PartitionNo, Offset>,
    pub(crate) partitions: Option<BTreeSet<PartitionNo>>,
    prefetch_bytes: u32,
}

impl ConsumerBuilder {
    pub(crate) fn new(context: Arc<ClientContext>, topic: String) -> Self {
        Self {
            context,
            topic,
            start: None,
            starts: BTreeMap::new(),
            ends: BTreeMap::new(),
            partitions: None,
            prefetch_bytes: 4 << 20,
        }
    }

    /// Sets the start position in all partitions. Default [`StartAt::Earliest`].
    #[must_use]
    pub fn start_at(mut self, start: StartAt) -> Self {
        self.start = Some(start);
        self
    }

    /// Overrides the start position for one partition.
    #[must_use]
    pub fn start_partition_at(mut self, partition: PartitionNo, start: StartAt) -> Self {
        self.starts.insert(partition, start);
        self
    }

    /// Ends one partition before this offset, for example its [`crate::PartitionOffsets::readable_end`]. Do not wait for
    /// the record at `end - 1` instead, because offsets may have gaps.
    #[must_use]
    pub fn end_partition_at(mut self, partition: PartitionNo, end: Offset) -> Self {
        self.ends.insert(partition, end);
        self
    }

    /// Reads only these partitions, like Kafka's `assign`. Default: all partitions.
    #[must_use]
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = PartitionNo>) -> Self {
        self.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Sets how many bytes to prefetch per partition. Default 4 MiB; values below 1 MiB count as 1 MiB.
    #[must_use]
    pub fn prefetch_bytes(mut self, bytes: u32) -> Self {
        self.prefetch_bytes = bytes;
        self
    }

    /// Waits for the topic's routes (at most 5 s), looks up the start offsets (at most 15 s) and starts fetching.
    ///
    /// Cancellation: safe; nothing is left behind.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `FORBIDDEN`, `INVALID_ARGUMENT`, or a leader's refusal of the offset lookup.
    pub async fn build(self) -> Result<Consumer, Refusal> {
        let topic = self.context.topic(&self.topic).await.map_err(|refusal| needing(Right::Consume, refusal))?;
        let partitions = self.partitions.unwrap_or_else(|| topic.partitions.keys().copied().collect());
        if let Some(unknown) = self.starts.keys().chain(self.ends.keys()).find(|no| !topic.partitions.contains_key(no))
        {
            let what = format!("a start or an end is set for {unknown}, which does not exist");
            return Err(Refusal::new(Reason::InvalidArgument, what, &*topic.name, "use one of the topic's partitions"));
        }
        let mut starts = Vec::new();
        // Nodes limit reads per connection, so each consumer gets its own connections.
        let channels = self.context.channels.separate();
        for partition in partitions {
            let mut leader = LeaderClient::new(Arc::clone(&self.context), &topic, partition)?.with_channels(&channels);
            let start = self.starts.get(&partition).copied().or(self.start).unwrap_or(StartAt::Earliest);
            starts.push(async move {
                leader.list_offset(start, START_OFFSET_TIMEOUT).await.map(|offset| (leader, offset, start))
            });
        }
        let starts = futures::future::try_join_all(starts).await?;
        // Fetch one half of the prefetch buffer while the application reads the other.
        let bytes = (self.prefetch_bytes / 2).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
        let ahead = (self.prefetch_bytes / bytes).max(1) as usize;
        let (chunks, fetched) = mpsc::channel(ahead * starts.len().max(1));
        let mut tasks = BTreeMap::new();
        let mut log_ends = BTreeMap::new();
        let start_offsets: BTreeMap<_, _> =
            starts.iter().map(|(leader, offset, _)| (leader.partition, *offset)).collect();
        let outages = Outages::default();
        for (leader, offset, start) in starts {
            let partition = leader.partition;
            let ends = Arc::new(LogEnds::at(offset));
            log_ends.insert(partition, Arc::clone(&ends));
            let fetcher = Fetcher::new(leader, offset, bytes, ends, start == StartAt::Earliest, outages.clone());
            let end = self.ends.get(&partition).copied().unwrap_or(Offset(u64::MAX));
            tasks.insert(partition, tokio::spawn(fetcher.run(end, chunks.clone())).abort_handle());
        }
        let positions = start_offsets.clone();
        Ok(Consumer {
            fetched,
            current: None,
            ended: BTreeSet::new(),
            log_ends,
            start_offsets,
            positions,
            outages,
            tasks,
        })
    }
}

/// A [`Stream`] of the committed records of a topic. It delivers each record once, in offset order per partition, and
/// follows leader changes. It does not join a consumer group or commit offsets. Offsets increase, but may have gaps.
///
/// An error, such as `OFFSET_OUT_OF_RANGE`, ends its partition while the others continue. The stream ends when every
/// partition has ended.
#[derive(Debug)]
pub struct Consumer {
    fetched: mpsc::Receiver<Chunk>,
    current: Option<ChunkCursor>,
    /// Partitions that failed to decode or that the application stopped.
    ended: BTreeSet<PartitionNo>,
    log_ends: BTreeMap<PartitionNo, Arc<LogEnds>>,
    start_offsets: BTreeMap<PartitionNo, Offset>,
    /// The positions before `current`.
    positions: BTreeMap<PartitionNo, Offset>,
    outages: Outages,
    tasks: BTreeMap<PartitionNo, AbortHandle>,
}

impl Consumer {
    /// Waits for the next record. Returns `None` when every partition has reached its end or has failed.
    ///
    /// Cancellation: safe, no record is lost.
    pub async fn next(&mut self) -> Option<Result<ConsumerRecord, Refusal>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the offset from which the partition continues. It also moves when [`Self::next`] crosses a gap without
    /// returning a record.
    #[must_use]
    pub fn position(&self, partition: PartitionNo) -> Option<Offset> {
        let current = self.current.as_ref().filter(|cursor| cursor.partition == partition);
        current.map(|cursor| cursor.unread().start).or_else(|| self.positions.get(&partition).copied())
    }

    /// Returns the offset up to which the partition can be read, as of the latest fetch. A consumer whose
    /// [`Self::position`] has reached it has caught up.
    #[must_use]
    pub fn readable_end(&self, partition: PartitionNo) -> Option<Offset> {
        self.log_ends.get(&partition).map(|ends| ends.readable_end())
    }

    /// Returns the end of the partition's committed log, as of the latest fetch.
    #[must_use]
    pub fn high_watermark(&self, partition: PartitionNo) -> Option<Offset> {
        self.log_ends.get(&partition).map(|ends| ends.high_watermark())
    }

    /// Returns the start offset of each partition that this consumer reads.
    #[must_use]
    pub fn start_offsets(&self) -> &BTreeMap<PartitionNo, Offset> {
        &self.start_offsets
    }

    /// The partitions that cannot be read at the moment. [`Self::next`] does not report these: it waits while they are
    /// retried, so an outage looks like an idle topic there.
    #[must_use]
    pub fn outages(&self) -> Vec<Outage> {
        let mut outages = self.outages.list();
        outages.retain(|outage| !self.ended.contains(&outage.partition));
        outages
    }

    /// Stops reading a partition and discards what was prefetched from it.
    pub fn stop(&mut self, partition: PartitionNo) {
        self.ended.insert(partition);
        self.tasks.remove(&partition).inspect(AbortHandle::abort);
        self.drop_chunk_of(partition);
    }

    fn drop_chunk_of(&mut self, partition: PartitionNo) {
        if let Some(cursor) = self.current.take_if(|cursor| cursor.partition == partition) {
            self.positions.insert(partition, cursor.unread().start);
        }
    }

    /// Returns the next record of the current chunk.
    fn next_of_current(&mut self) -> Option<Result<ConsumerRecord, Refusal>> {
        let cursor = self.current.as_mut()?;
        let partition = cursor.partition;
        let next = cursor.next();
        match &next {
            None => self.drop_chunk_of(partition),
            Some(Err(_)) => self.stop(partition),
            Some(Ok(_)) => {}
        }
        next
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumerRecord, Refusal>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(read) = self.next_of_current() {
                return Poll::Ready(Some(read));
            }
            match self.fetched.poll_recv(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Ready(Some(chunk)) if self.ended.contains(&chunk.partition) => {}
                Poll::Ready(Some(Chunk { content: Ok(cursor), .. })) => self.current = Some(cursor),
                Poll::Ready(Some(Chunk { content: Err(refusal), .. })) => return Poll::Ready(Some(Err(refusal))),
            }
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.tasks.values().for_each(AbortHandle::abort);
    }
}
