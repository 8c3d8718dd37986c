//! Reads a partition's log ahead of the application, within the member's memory budget.
//!
//! A long poll reserves no memory, or idle partitions would use up the budget. If its response does not fit, it is
//! discarded and fetched again later, with a reservation.

use std::collections::VecDeque;

use quorate_proto::batch::StoredBatchView;
use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{Offset, PartitionNo};
use quorate_proto::refusal::Refusal;

use crate::core::consumer_record::{ChunkCursor, ConsumerRecord};
use crate::core::group::context::Context;
use crate::core::group::effect::{Request, RequestId};

/// Fetch one response while the application reads another.
const CHUNKS_MAX: usize = 2;
/// Bounds for the `max_bytes` of a fetch.
const FETCH_BYTES_MIN: u32 = 16 << 10;
const FETCH_BYTES_MAX: u32 = 2 << 20;

#[derive(Debug)]
struct Chunk {
    records: ChunkCursor,
    end: Offset,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// The offset after the last record that was read.
    position: Offset,
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// The fetch in flight, and its offset. It has reserved `expected_bytes`.
    request: Option<(RequestId, Offset)>,
    /// The size of the last response if more records were available, and otherwise 0.
    expected_bytes: usize,
    /// The error that follows the buffered records.
    failure: Option<Refusal>,
}

impl Prefetch {
    pub fn new(position: Offset) -> Self {
        Self { position, ..Self::default() }
    }

    pub fn position(&self) -> Offset {
        self.position
    }

    pub fn is_waiting_for(&self, id: RequestId) -> bool {
        self.request.is_some_and(|(request, _)| request == id)
    }

    /// Starts a fetch if there is memory for it. It skips the records in `acked`.
    pub fn fetch(&mut self, cx: &mut Context, partition: PartitionNo, acked: &OffsetSet) {
        let has_capacity = self.chunks.len() < CHUNKS_MAX && self.bytes < cx.memory.share && cx.memory.can_fetch();
        if self.request.is_none() && self.failure.is_none() && has_capacity {
            let offset = acked.first_missing_from(self.chunks.back().map_or(self.position, |chunk| chunk.end));
            let share = u32::try_from(cx.memory.share / CHUNKS_MAX).unwrap_or(u32::MAX);
            let max_bytes = share.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
            cx.memory.reserved += self.expected_bytes;
            self.request = Some((cx.request(partition, Request::Fetch { offset, max_bytes }), offset));
        }
    }

    pub fn on_response(&mut self, cx: &mut Context, response: Result<(Vec<StoredBatchView>, Offset), Refusal>) {
        let Some((id, from)) = self.request.take() else { return };
        cx.memory.reserved -= std::mem::take(&mut self.expected_bytes);
        let (batches, high_watermark) = match response {
            Ok(fetched) => fetched,
            Err(failure) => return self.failure = Some(failure),
        };
        let Some(end) = batches.last().map(StoredBatchView::end_offset).filter(|end| *end > from) else { return };
        let bytes = batches.iter().map(|batch| size_of_val(batch) + batch.batch().bytes().len()).sum();
        let fits = cx.memory.prefetched < cx.memory.limit;
        if !fits || end < high_watermark {
            self.expected_bytes = bytes;
        }
        if fits {
            self.bytes += bytes;
            cx.memory.prefetched += bytes;
            self.chunks.push_back(Chunk { records: ChunkCursor::new(id.partition, from, batches), end, bytes });
        }
    }

    pub fn next(&mut self, cx: &mut Context) -> Option<Result<ConsumerRecord, Refusal>> {
        while let Some(chunk) = self.chunks.front_mut() {
            let next = chunk.records.next();
            self.position = match &next {
                Some(Ok(record)) => record.offset.next(),
                Some(Err(_)) => return next,
                None => chunk.end,
            };
            if self.position >= chunk.end {
                self.bytes -= chunk.bytes;
                cx.memory.prefetched -= chunk.bytes;
                self.chunks.pop_front();
            }
            if next.is_some() {
                return next;
            }
        }
        self.failure.take().map(Err)
    }

    /// Frees all memory. The records are fetched again when they are needed.
    pub fn evict(&mut self, cx: &mut Context) {
        if let Some((id, _)) = self.request.take() {
            cx.memory.reserved -= self.expected_bytes;
            cx.cancel(id);
        }
        cx.memory.prefetched -= std::mem::take(&mut self.bytes);
        self.chunks.clear();
        self.failure = None;
    }
}
