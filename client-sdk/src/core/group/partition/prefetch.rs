//! Reads a partition's log ahead of the application, within the member's memory budget.
//!
//! A long poll reserves no memory, or idle partitions would use up the budget. If its response does not fit, it is
//! discarded and fetched again later, with a reservation.

use std::collections::VecDeque;
use std::ops::Range;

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

/// The fields of `Response::Fetch`.
#[derive(Debug)]
pub(super) struct Fetched {
    pub batches: Vec<StoredBatchView>,
    pub next_offset: Offset,
    pub high_watermark: Offset,
}

/// What comes next in the log.
#[derive(Debug)]
pub(super) enum Next {
    Record(ConsumerRecord),
    /// These offsets have no records (protocol R3).
    Gap(Range<Offset>),
}

#[derive(Debug)]
struct Chunk {
    records: ChunkCursor,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// The offset after the last record or gap that was read.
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
            let fetched_end = self.chunks.back().map_or(self.position, |chunk| chunk.records.unread().end);
            let offset = acked.first_missing_from(fetched_end);
            let share = u32::try_from(cx.memory.share / CHUNKS_MAX).unwrap_or(u32::MAX);
            let max_bytes = share.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
            cx.memory.reserved += self.expected_bytes;
            self.request = Some((cx.request(partition, Request::Fetch { offset, max_bytes }), offset));
        }
    }

    pub fn on_response(&mut self, cx: &mut Context, response: Result<Fetched, Refusal>) {
        let Some((id, from)) = self.request.take() else { return };
        cx.memory.reserved -= std::mem::take(&mut self.expected_bytes);
        let Fetched { batches, next_offset, high_watermark } = match response {
            Ok(fetched) => fetched,
            Err(failure) => return self.failure = Some(failure),
        };
        if next_offset <= from {
            return;
        }
        let bytes = batches.iter().map(|batch| size_of_val(batch) + batch.batch().bytes().len()).sum();
        let fits = cx.memory.prefetched < cx.memory.limit;
        if !fits || next_offset < high_watermark {
            self.expected_bytes = bytes;
        }
        if fits {
            self.bytes += bytes;
            cx.memory.prefetched += bytes;
            self.chunks.push_back(Chunk { records: ChunkCursor::new(id.partition, from..next_offset, batches), bytes });
        }
    }

    pub fn next(&mut self, cx: &mut Context) -> Option<Result<Next, Refusal>> {
        let Some(Chunk { records, bytes }) = self.chunks.front_mut() else { return self.failure.take().map(Err) };
        let next = match records.skip_gap() {
            Some(gap) => Ok(Next::Gap(gap)),
            None => records.next()?.map(Next::Record),
        };
        self.position = records.unread().start;
        if records.unread().is_empty() {
            self.bytes -= *bytes;
            cx.memory.prefetched -= *bytes;
            self.chunks.pop_front();
        }
        Some(next)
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
