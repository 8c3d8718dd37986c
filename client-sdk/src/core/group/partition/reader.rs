//! Finds the records that need delivery: those after the committed offset that earlier owners have not acknowledged,
//! and the requeued ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::prefetch::{Fetched, Next, Prefetch};
use crate::core::consumer_record::{ChunkCursor, ConsumerRecord};
use crate::core::group::context::Context;
use crate::core::group::delivery::Unacked;
use crate::core::group::effect::{Request, RequestId};

/// The result of reading.
#[derive(Debug)]
pub(super) enum Read {
    /// A record, and what an earlier owner stored about its failures.
    Record(Unacked, Option<v1::Retry>),
    /// These offsets have no records. `retries` of them have an entry in `Progress.retries`.
    Gap { offsets: Range<Offset>, retries: usize },
    /// A requeued record is no longer in the log.
    Deleted { offset: Offset, has_retry: bool },
    /// The log cannot be read any further.
    Failed(Refusal),
}

#[derive(Debug, Default)]
pub(super) struct Reader {
    prefetch: Prefetch,
    /// The progress at the time of the claim. A retry is removed when its record is read.
    acked: OffsetSet,
    delivered: Vec<v1::DeliveredRange>,
    retries: BTreeMap<Offset, v1::Retry>,
    /// The requeued records whose acknowledgement has not been committed.
    requeued: BTreeSet<Offset>,
    /// Those that have not been read, with their delivery counts. They are fetched one at a time.
    requeued_unread: BTreeMap<Offset, u32>,
    requeued_request: Option<(RequestId, Offset)>,
    /// The record is `None` if its offset is in a gap, or if it is deleted and has no copy.
    requeued_fetched: Option<(Offset, Result<Option<ConsumerRecord>, Refusal>)>,
}

impl Reader {
    pub fn new(progress: v1::Progress) -> Self {
        let mut reader = Self {
            prefetch: Prefetch::new(Offset(progress.offset.unwrap_or_default())),
            acked: OffsetSet::from_wire(&progress.acked),
            delivered: progress.delivered,
            retries: progress.retries.into_iter().map(|retry| (Offset(retry.offset), retry)).collect(),
            requeued: progress.requeued.into_iter().map(Offset).collect(),
            ..Self::default()
        };
        reader.requeued_unread = reader.requeued.iter().map(|offset| (*offset, reader.attempts(*offset))).collect();
        reader
    }

    fn attempts(&self, offset: Offset) -> u32 {
        let range = self.delivered.get(self.delivered.partition_point(|range| range.end <= offset.get()));
        range.filter(|range| range.start <= offset.get()).map_or(0, |range| range.attempt)
    }

    /// The next record of the log that was never acknowledged.
    fn position(&self) -> Offset {
        self.acked.first_missing_from(self.prefetch.position())
    }

    /// The requeued record to read before that one. Reading in offset order keeps the order of each key.
    fn next_requeued(&self) -> Option<Offset> {
        self.requeued_unread.keys().next().copied().filter(|offset| *offset < self.position())
    }

    pub fn has_unread(&self, high_watermark: Offset) -> bool {
        self.position() < high_watermark || !self.requeued_unread.is_empty()
    }

    /// Handles a commit that acknowledged the requeued records `acked`, and after which `requeued` remain.
    pub fn on_commit(&mut self, acked: &[u64], requeued: &[u64]) {
        for offset in acked {
            self.requeued.remove(&Offset(*offset));
        }
        for offset in requeued.iter().copied().map(Offset) {
            if self.requeued.insert(offset) {
                self.requeued_unread.insert(offset, 0);
            }
        }
    }

    pub fn fetch(&mut self, cx: &mut Context, partition: PartitionNo) {
        self.prefetch.fetch(cx, partition, &self.acked);
        if self.requeued_request.is_none() && self.requeued_fetched.is_none() {
            if let Some(offset) = self.next_requeued() {
                self.requeued_request = Some((cx.request(partition, Request::Fetch { offset, max_bytes: 1 }), offset));
            }
        }
    }

    pub fn is_waiting_for(&self, id: RequestId) -> bool {
        self.prefetch.is_waiting_for(id) || self.requeued_request.is_some_and(|(request, _)| request == id)
    }

    pub fn on_response(&mut self, cx: &mut Context, id: RequestId, response: Result<Fetched, Refusal>) {
        let Some((_, offset)) = self.requeued_request.take_if(|(request, _)| *request == id) else {
            return self.prefetch.on_response(cx, response);
        };
        if response.as_ref().is_ok_and(|fetched| fetched.next_offset <= offset) {
            return;
        }
        if response.as_ref().is_err_and(|cause| cause.reason == Reason::OffsetOutOfRange) {
            self.requeued_request = Some((cx.request(id.partition, Request::RequeuedCopy(offset)), offset));
            return;
        }
        let only_record = |batches| ChunkCursor::new(id.partition, offset..offset.next(), batches).next().transpose();
        let record = response.and_then(|fetched| only_record(fetched.batches));
        self.requeued_fetched = Some((offset, record.map(|record| record.as_ref().map(ConsumerRecord::detached))));
    }

    pub fn on_copy(&mut self, id: RequestId, record: Option<ConsumerRecord>) {
        if let Some((_, offset)) = self.requeued_request.take_if(|(request, _)| *request == id) {
            self.requeued_fetched = Some((offset, Ok(record)));
        }
    }

    pub fn next(&mut self, cx: &mut Context) -> Option<Read> {
        if let Some((offset, fetched)) = self.requeued_fetched.take() {
            let attempts = self.requeued_unread.remove(&offset).unwrap_or_default();
            let retry = self.retries.remove(&offset);
            return Some(match fetched {
                Ok(Some(record)) => Read::Record(Unacked::new(record, attempts, true), retry),
                Err(cause) => Read::Failed(cause),
                Ok(None) => Read::Deleted { offset, has_retry: retry.is_some() },
            });
        }
        if self.next_requeued().is_some() {
            return None;
        }
        loop {
            match self.prefetch.next(cx)? {
                Ok(Next::Gap(offsets)) => {
                    let before = self.retries.len();
                    // The entry of a requeued record goes with its own acknowledgement.
                    self.retries.retain(|offset, _| !offsets.contains(offset) || self.requeued.contains(offset));
                    return Some(Read::Gap { offsets, retries: before - self.retries.len() });
                }
                Ok(Next::Record(record)) if self.acked.contains(record.offset) => {}
                Ok(Next::Record(record)) => {
                    let attempts = self.attempts(record.offset);
                    let retry = self.retries.remove(&record.offset);
                    return Some(Read::Record(Unacked::new(record, attempts, false), retry));
                }
                Err(cause) => return Some(Read::Failed(cause)),
            }
        }
    }

    /// Frees the prefetched records, and cancels all fetches.
    pub fn evict(&mut self, cx: &mut Context) {
        self.prefetch.evict(cx);
        self.requeued_fetched = None;
        if let Some((id, _)) = self.requeued_request.take() {
            cx.cancel(id);
        }
    }
}
