//! The task that prefetches one partition and follows its leader.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_proto::access::Right;
use quorate_proto::batch::StoredBatchView;
use quorate_proto::ids::{NodeId, Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use tokio::sync::mpsc;

use super::fetch_call::{fetch, Fetched};
use super::outage::Outages;
use crate::core::consumer_record::{corrupt, ChunkCursor};
use crate::core::start_at::StartAt;
use crate::net::leader_client::{Leader, LeaderClient};
use crate::net::security::needing;

/// Timeout for looking up start offsets.
pub(crate) const START_OFFSET_TIMEOUT: Duration = Duration::from_secs(15);
/// Long-poll timeout. The server responds as soon as a record is available.
const MAX_WAIT_MS: u32 = 10_000;
/// During an outage the server must answer at once, so that an idle partition is seen to recover.
const PROBE_WAIT_MS: u32 = 1;
/// After this many consecutive corrupt responses, assume that the stored data is corrupt and stop retrying.
const MAX_CORRUPT_RESPONSES: u32 = 3;

/// A fetch result, or the partition's final error.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) partition: PartitionNo,
    pub(crate) content: Result<ChunkCursor, Refusal>,
}

/// Where a partition ends, according to the responses so far.
#[derive(Debug)]
pub(crate) struct LogEnds {
    high_watermark: AtomicU64,
    readable_end: AtomicU64,
}

impl LogEnds {
    pub(crate) fn at(offset: Offset) -> Self {
        Self { high_watermark: AtomicU64::new(offset.get()), readable_end: AtomicU64::new(offset.get()) }
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Relaxed))
    }

    pub(crate) fn readable_end(&self) -> Offset {
        Offset(self.readable_end.load(Ordering::Relaxed))
    }
}

pub(crate) struct Fetcher {
    client: LeaderClient,
    offset: Offset,
    /// Maximum size of one response.
    max_bytes: u32,
    ends: Arc<LogEnds>,
    corrupt_responses: u32,
    /// The consumer starts at the earliest record, and no fetch has succeeded yet.
    starts_at_earliest: bool,
    outages: Outages,
    last_node: Option<NodeId>,
}

impl Fetcher {
    pub(crate) fn new(
        client: LeaderClient,
        offset: Offset,
        max_bytes: u32,
        ends: Arc<LogEnds>,
        earliest: bool,
        outages: Outages,
    ) -> Self {
        Self {
            client,
            offset,
            max_bytes,
            ends,
            corrupt_responses: 0,
            starts_at_earliest: earliest,
            outages,
            last_node: None,
        }
    }

    /// Runs until `end` is reached, the consumer is gone, or the partition ends with an error.
    pub(crate) async fn run(mut self, end: Offset, chunks: mpsc::Sender<Chunk>) {
        let partition = self.client.partition;
        while self.offset < end {
            // Reserve queue space first, so that a response is not held here long after the leader's lease check.
            let Ok(permit) = chunks.reserve().await else { return };
            match self.fetch().await {
                Ok(Some((offsets, batches))) => {
                    let records = ChunkCursor::new(partition, offsets.start..offsets.end.min(end), batches);
                    permit.send(Chunk { partition, content: Ok(records) });
                }
                Ok(None) => {}
                Err(refusal) => {
                    self.outages.clear(partition);
                    permit.send(Chunk { partition, content: Err(needing(Right::Consume, refusal)) });
                    return;
                }
            }
        }
    }

    /// Waits for a leader to ask. Records an outage if the last fetch failed or no leader is known.
    async fn leader(&mut self) -> Result<Leader, Refusal> {
        let ready = self.client.leader().now_or_never();
        let throttled = self.client.last_error.as_ref().is_some_and(|error| error.reason == Reason::Quota);
        if throttled {
            self.outages.clear(self.client.partition);
        } else if ready.is_none() || self.client.last_error.is_some() {
            let cause = self.client.last_error.clone().unwrap_or_else(|| {
                Refusal::new(
                    Reason::NoLeader,
                    "the partition has no leader",
                    self.client.subject(),
                    "see `quorate why`",
                )
            });
            let address = self.last_node.and_then(|node| self.client.address_of(node));
            self.outages.record(self.client.partition, address, cause);
        }
        let leader = match ready {
            Some(leader) => leader?,
            None => self.client.leader().await?,
        };
        self.last_node = Some(leader.node);
        Ok(leader)
    }

    /// Fetches once, and returns the offsets that the response covers, with their records. There are none in a gap.
    /// Returns `None` if there is nothing new, or the fetch must be retried.
    pub(crate) async fn fetch(&mut self) -> Result<Option<(Range<Offset>, Vec<StoredBatchView>)>, Refusal> {
        let leader = self.leader().await?;
        let request = v1::FetchRequest {
            partition: Some(self.client.wire_partition()),
            offset: self.offset.get(),
            max_wait_ms: if self.outages.contains(self.client.partition) { PROBE_WAIT_MS } else { MAX_WAIT_MS },
            min_bytes: 1,
            max_bytes: self.max_bytes,
            as_records: false,
            cluster_id: self.client.cluster_id(),
        };
        let response = tokio::select! {
            response = fetch(leader.channel, &request) => response,
            () = self.client.route_changed() => return Ok(None),
        };
        let Fetched { batches, metadata: response } = match response {
            Ok(Ok(fetched)) => fetched,
            Ok(Err(what)) => return self.on_corrupt_response(leader.node, &what).map(|()| None),
            Err(status) => return self.on_failure(leader.node, &status).await.map(|()| None),
        };
        self.ends.high_watermark.fetch_max(response.high_watermark, Ordering::Relaxed);
        self.ends.readable_end.fetch_max(response.readable_end, Ordering::Relaxed);
        self.corrupt_responses = 0;
        self.starts_at_earliest = false;
        self.client.on_success();
        self.outages.clear(self.client.partition);
        let from = self.offset;
        self.offset = Offset(response.next_offset).max(from);
        Ok((from < self.offset).then_some((from..self.offset, batches)))
    }

    /// Handles a failed fetch; an error ends the partition. Looks up the earliest offset again if retention has just
    /// deleted it.
    async fn on_failure(&mut self, node: NodeId, status: &tonic::Status) -> Result<(), Refusal> {
        match self.client.on_failure(node, status) {
            Err(refusal) if self.starts_at_earliest && refusal.reason == Reason::OffsetOutOfRange => {
                self.offset = self.client.list_offset(StartAt::Earliest, START_OFFSET_TIMEOUT).await?;
                Ok(())
            }
            result => result,
        }
    }

    fn on_corrupt_response(&mut self, node: NodeId, what: &str) -> Result<(), Refusal> {
        self.corrupt_responses += 1;
        let refusal = corrupt(self.client.partition, what);
        if self.corrupt_responses >= MAX_CORRUPT_RESPONSES {
            return Err(refusal);
        }
        let mut refusal = refusal;
        refusal.reason = Reason::Unreachable;
        self.client.on_refusal(node, refusal);
        Ok(())
    }
}
