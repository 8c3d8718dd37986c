//! The task that prefetches one partition and follows its leader.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use futures::FutureExt;
use quorate_proto::batch::StoredBatchView;
use quorate_proto::ids::{NodeId, Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use tokio::sync::mpsc;

use super::fetch_call::{fetch, Fetched};
use super::outage::Outages;
use crate::net::routing::leader_client::{Leader, LeaderPath};
use crate::net::start_at::{StartAt, START_LIMIT};

/// Long-poll timeout. The server responds as soon as a record is available.
const MAX_WAIT_MS: u32 = 10_000;
/// During an outage the server must answer at once, so that an idle partition is seen to recover.
const PROBE_WAIT_MS: u32 = 1;
/// After this many consecutive corrupt responses, assume that the stored data is corrupt and stop retrying.
const DAMAGED_MAX: u32 = 3;

/// A fetch result: the requested offset and the batches from the one that contains it, or the partition's final error.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) partition: PartitionNo,
    pub(crate) content: Result<(Offset, Vec<StoredBatchView>), Refusal>,
}

pub(crate) fn corrupt(partition: PartitionNo, what: &str) -> Refusal {
    Refusal::new(
        Reason::Corrupt,
        format!("stored records cannot be read: {what}"),
        partition.to_string(),
        "continue from a later offset and report this to an operator; replicas can be repaired from each other",
    )
}

pub(crate) struct Fetcher {
    path: LeaderPath,
    offset: Offset,
    /// Maximum size of one response.
    max_bytes: u32,
    chunks: mpsc::Sender<Chunk>,
    high_watermark: Arc<AtomicU64>,
    damaged: u32,
    /// The consumer starts at the earliest record, and no fetch has succeeded yet.
    earliest: bool,
    outages: Outages,
    last_asked: Option<NodeId>,
}

impl Fetcher {
    pub(crate) fn new(
        path: LeaderPath,
        offset: Offset,
        max_bytes: u32,
        chunks: mpsc::Sender<Chunk>,
        high_watermark: Arc<AtomicU64>,
        earliest: bool,
        outages: Outages,
    ) -> Self {
        Self { path, offset, max_bytes, chunks, high_watermark, damaged: 0, earliest, outages, last_asked: None }
    }

    /// Runs until the consumer is gone or the partition ends with an error.
    pub(crate) async fn run(mut self) {
        let partition = self.path.partition;
        loop {
            // Reserve queue space first, so that a response is not held here long after the leader's lease check.
            let Ok(room) = self.chunks.clone().reserve_owned().await else { return };
            match self.fetch().await {
                Ok(Some(batches)) => {
                    room.send(Chunk { partition, content: Ok(batches) });
                }
                Ok(None) => {}
                Err(refusal) => {
                    self.outages.clear(partition);
                    room.send(Chunk { partition, content: Err(refusal) });
                    return;
                }
            }
        }
    }

    /// Waits for a leader to ask. Records an outage if the last fetch failed or no leader is known.
    async fn leader(&mut self) -> Result<Leader, Refusal> {
        let ready = self.path.leader().now_or_never();
        let throttled = self.path.trouble.as_ref().is_some_and(|trouble| trouble.reason == Reason::Quota);
        if throttled {
            self.outages.clear(self.path.partition);
        } else if ready.is_none() || self.path.trouble.is_some() {
            let cause = self.path.trouble.clone().unwrap_or_else(|| {
                Refusal::new(Reason::NoLeader, "the partition has no leader", self.path.subject(), "see `quorate why`")
            });
            let address = self.last_asked.and_then(|node| self.path.address_of(node));
            self.outages.record(self.path.partition, address, cause);
        }
        let leader = match ready {
            Some(leader) => leader?,
            None => self.path.leader().await?,
        };
        self.last_asked = Some(leader.node);
        Ok(leader)
    }

    /// Fetches once. Returns `None` if there are no new records or the fetch must be retried.
    async fn fetch(&mut self) -> Result<Option<(Offset, Vec<StoredBatchView>)>, Refusal> {
        let leader = self.leader().await?;
        let request = v1::FetchRequest {
            partition: Some(self.path.wire_partition()),
            offset: self.offset.get(),
            max_wait_ms: if self.outages.contains(self.path.partition) { PROBE_WAIT_MS } else { MAX_WAIT_MS },
            min_bytes: 1,
            max_bytes: self.max_bytes,
            as_records: false,
            cluster_id: self.path.cluster_id(),
        };
        let answer = tokio::select! {
            answer = fetch(leader.channel, &request) => answer,
            () = self.path.moved() => return Ok(None),
        };
        let Fetched { batches, rest: answer } = match answer {
            Ok(Ok(fetched)) => fetched,
            Ok(Err(what)) => return self.damage(leader.node, &what).map(|()| None),
            Err(status) => return self.failed(leader.node, &status).await.map(|()| None),
        };
        self.high_watermark.fetch_max(answer.high_watermark, Ordering::Relaxed);
        self.damaged = 0;
        self.earliest = false;
        self.path.succeeded();
        self.outages.clear(self.path.partition);
        let from = self.offset;
        self.offset = Offset(answer.next_offset).max(from);
        Ok((!batches.is_empty()).then_some((from, batches)))
    }

    /// Handles a failed fetch; an error ends the partition. Looks up the earliest offset again if retention has just
    /// deleted it.
    async fn failed(&mut self, node: NodeId, status: &tonic::Status) -> Result<(), Refusal> {
        match self.path.failed(node, status) {
            Err(refusal) if self.earliest && refusal.reason == Reason::OffsetOutOfRange => {
                self.offset = self.path.list_offset(StartAt::Earliest, START_LIMIT).await?;
                Ok(())
            }
            result => result,
        }
    }

    fn damage(&mut self, node: NodeId, what: &str) -> Result<(), Refusal> {
        self.damaged += 1;
        let refusal = corrupt(self.path.partition, what);
        if self.damaged >= DAMAGED_MAX {
            return Err(refusal);
        }
        self.path.refused(node, Refusal { reason: Reason::Unreachable, ..refusal });
        Ok(())
    }
}
