//! Fetch: a long poll for committed records.
//!
//! Only applied records are served (protocol R1). The fence is checked on arrival, and again after the read, for the
//! term of the read (protocol R2, F2).

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_node_core::node::effect::View;
use quorate_proto::access::Right;
use quorate_proto::batch::{BadBatch, Record, StoredBatchView, DESCRIPTOR_LEN, STORED_PREFIX_MAX};
use quorate_proto::ids::{Offset, Term};
use quorate_proto::limits::BATCH_MAX;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use tokio::time::Instant;

use super::refusals::unreadable;
use super::request::{Caller, PartitionRef};
use super::Broker;
use crate::limits::{Connection, OversizeReservation, ResponseReservation};
use crate::read::catch_up::{BatchRead, ReadLimit};
use crate::read::partition_view::{PartitionView, TailRead};
use crate::storage::StorageError;

/// Upper bound of a long poll.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Added to every fetch while publishing is behind. Consumers then get the same records in fewer requests.
const BACKOFF_DELAY: Duration = Duration::from_millis(100);
/// Largest response of batches. It fits the 4 MiB receive limit of a stock gRPC client.
const MAX_BATCH_BYTES: usize = (4 << 20) - (64 << 10);
// The first batch is returned whatever its size.
const _: () = assert!(STORED_PREFIX_MAX + BATCH_MAX <= MAX_BATCH_BYTES);
/// Largest response of decoded records, which are a little larger than their batches.
const MAX_RECORD_BYTES: usize = 3 << 20;
/// Most bytes copied from the tail cache at once, unless `min_bytes` is larger.
const MAX_TAIL_BYTES: usize = 1 << 20;

/// The form in which a fetch returns records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchFormat {
    /// See [`FetchPayload::Batches`].
    Batches,
    /// See [`FetchPayload::Records`].
    Records,
}

/// A request for the records from an offset on.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// The partition to read.
    pub partition: PartitionRef,
    /// The first offset wanted.
    pub offset: Offset,
    /// The response ends before the batch that would exceed this, but the first batch is always returned. The broker
    /// may return less: never much more than 4 MiB, and less when memory is short.
    pub max_bytes: usize,
    /// Wait until this many bytes are available.
    pub min_bytes: usize,
    /// Stop waiting for `min_bytes` after this long, or after 30 s.
    pub max_wait: Duration,
    /// The form of the response.
    pub format: FetchFormat,
}

/// A committed record.
#[derive(Clone, Debug)]
pub struct LogRecord {
    /// Its offset in the partition.
    pub offset: Offset,
    /// When it was appended.
    pub log_time: LogTime,
    /// The record as it was published.
    pub record: Record,
}

impl LogRecord {
    /// The approximate size on the wire: no descriptor, but an offset and a log time.
    fn size(&self) -> usize {
        self.record.size_bound() - DESCRIPTOR_LEN + size_of::<Offset>() + size_of::<LogTime>()
    }
}

/// The records of a [`FetchResponse`].
#[derive(Clone, Debug)]
pub enum FetchPayload {
    /// Whole stored batches ([`StoredBatchView`]) in order, possibly several per buffer. The buffers may be slices of
    /// the block cache. The first batch can start before the requested offset.
    Batches(Vec<Bytes>),
    /// Decoded records, none of them before the requested offset.
    Records(Vec<LogRecord>),
}

impl FetchPayload {
    /// The bytes that count against the limits.
    fn size(&self) -> usize {
        match self {
            Self::Batches(buffers) => buffers.iter().map(Bytes::len).sum(),
            Self::Records(records) => records.iter().map(LogRecord::size).sum(),
        }
    }
}

/// The result of a fetch. It has no records if none arrived in time, or if it only crosses a gap (protocol R3).
#[derive(Debug)]
pub struct FetchResponse {
    /// The records.
    pub payload: FetchPayload,
    /// The offset to fetch next.
    pub next_offset: Offset,
    /// The offset up to which a fetch can advance now.
    pub readable_end: Offset,
    /// The offset that the next record gets.
    pub high_watermark: Offset,
    /// The first offset that retention has kept.
    pub low_watermark: Offset,
    /// The leader's term.
    pub term: Term,
    /// The memory reserved for this response. Drop it only once the response has been written to the socket.
    pub reservation: ResponseReservation,
}

/// The readable offsets of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermarks {
    /// The first offset that retention has kept.
    pub low: Offset,
    /// The offset after the last committed record.
    pub high: Offset,
}

/// Tells whether the topic of a partition that this node has served has been deleted since.
#[derive(Clone, Debug)]
pub struct DeletionProbe(Weak<PartitionView>);

impl DeletionProbe {
    /// False also if the replica has left this node.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.0.upgrade().is_some_and(|view| view.view().deleted)
    }
}

/// The result of one read of a long poll.
enum Attempt {
    Done(FetchResponse),
    /// The response exceeds the connection's share of memory.
    NeedsMemory {
        bytes: u64,
        from_segments: bool,
    },
    NeedsRecords,
}

impl Broker {
    /// What a fetch without records would report now. It reserves no memory, so it is cheap for many idle partitions.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NO_LEADER` or `FENCED` if this node does not serve the partition.
    pub fn watermarks(&self, caller: &Caller, partition: &PartitionRef) -> Result<Watermarks, Refusal> {
        let view = self.partition(caller, Right::Consume, partition)?;
        let state = view.view();
        self.check_fence(&view, state.term)?;
        Ok(Watermarks { low: state.low_watermark, high: state.high_watermark })
    }

    /// `None` if the caller may not read the partition, or this node does not host it.
    #[must_use]
    pub fn deletion_probe(&self, caller: &Caller, partition: &PartitionRef) -> Option<DeletionProbe> {
        let view = self.partition(caller, Right::Consume, partition).ok()?;
        Some(DeletionProbe(Arc::downgrade(&view)))
    }

    /// Completes once the high watermark is no longer `high`, or [`Self::watermarks`] would fail.
    pub async fn wait_for_records(&self, caller: &Caller, partition: &PartitionRef, high: Offset) {
        let Ok(view) = self.partition(caller, Right::Consume, partition) else { return };
        loop {
            let mut changed = std::pin::pin!(view.changed.notified());
            // Register before reading the view, so that no change is missed.
            changed.as_mut().enable();
            if view.view().high_watermark != high || self.check_serving(&view).is_err() {
                return;
            }
            changed.await;
        }
    }

    /// Reads committed records from the leader. Waits for the connection's rate limit and for memory if necessary.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NO_LEADER` or `FENCED` if this node does not serve the partition, or stops doing so during the
    /// call. `OFFSET_OUT_OF_RANGE` outside the watermarks. `CORRUPT` or `DEGRADED` if the segments cannot be read.
    /// `OBJECT_STORE_UNAVAILABLE` or `CORRUPT` if the records are in an object that cannot be read.
    pub async fn fetch(&self, caller: &Caller, request: &FetchRequest) -> Result<FetchResponse, Refusal> {
        if self.backend.publishing_behind.load(Ordering::Relaxed) {
            self.sleep(BACKOFF_DELAY).await;
        }
        let view = self.partition(caller, Right::Consume, &request.partition)?;
        self.check_serving(&view)?;
        let deadline = Instant::now() + request.max_wait.min(MAX_WAIT);
        while let Some(delay) = caller.connection.fetch_quota.delay(self.now()) {
            if !self.sleep(delay).await {
                break;
            }
            self.check_serving(&view)?;
        }
        let term = view.view().term;
        let result = self.long_poll(&view, &caller.connection, request, deadline).await;
        // An error describes the log too: a deposed leader must not tell a consumer that its offset is out of range.
        self.check_fence(&view, result.as_ref().map_or(term, |response| response.term))?;
        result
    }

    /// Reads until there are enough records and there is memory for them. The caller checks the fence afterwards.
    async fn long_poll(
        &self,
        view: &PartitionView,
        connection: &Connection,
        request: &FetchRequest,
        deadline: Instant,
    ) -> Result<FetchResponse, Refusal> {
        // Gaps appear only before the partition serves.
        let offset = view.remote().skip_gap(request.offset);
        let oversize = &connection.responses.oversize;
        let mut closing = self.closing();
        let mut oversize_reserved = None;
        loop {
            let mut changed = std::pin::pin!(view.changed.notified());
            // Register before reading the view, so that no change is missed.
            changed.as_mut().enable();
            // A deposed or fenced leader ends its long polls.
            self.check_serving(view)?;
            // Crossing a gap is progress, which a consumer that reads up to the end is waiting for.
            let expired = offset > request.offset || Instant::now() >= deadline || *closing.borrow();
            // An attempt that fails has released its buffers and its memory, so a waiting long poll holds none.
            match self.attempt(view, connection, request, offset, expired, oversize_reserved.take()).await? {
                Attempt::Done(response) => return Ok(response),
                Attempt::NeedsMemory { bytes, from_segments: true } => {
                    oversize_reserved = Some(oversize.reserve_for_catch_up(bytes, &connection.socket).await);
                }
                Attempt::NeedsMemory { bytes, from_segments: false } => {
                    oversize_reserved = Some(oversize.reserve(bytes, &connection.socket).await);
                }
                Attempt::NeedsRecords => tokio::select! {
                    () = changed => {}
                    () = tokio::time::sleep_until(deadline) => {}
                    _ = closing.wait_for(|closing| *closing) => {}
                },
            }
        }
    }

    /// Reads once at `offset`. An `expired` fetch is content with any number of records.
    async fn attempt(
        &self,
        view: &PartitionView,
        connection: &Connection,
        request: &FetchRequest,
        offset: Offset,
        expired: bool,
        oversize_reserved: Option<OversizeReservation>,
    ) -> Result<Attempt, Refusal> {
        let catch_up = &self.backend.catch_up;
        let oversize = &connection.responses.oversize;
        let decoded = request.format == FetchFormat::Records;
        let max_bytes = request.max_bytes.min(if decoded { MAX_RECORD_BYTES } else { MAX_BATCH_BYTES });
        let mut reservation = connection.responses.reserve(max_bytes as u64);
        // Never wait for more than the response can hold.
        let min_bytes = if expired { 0 } else { request.min_bytes.min(reservation.bytes()) };
        // Decoded records are copies and do not pin their block, so they can be cut to the reservation.
        let requested = if decoded { reservation.bytes() } else { max_bytes };
        let limit = ReadLimit { requested, reserved: reservation.bytes() };

        let (state, tail) = view.read(offset, limit.reserved.min(MAX_TAIL_BYTES.max(min_bytes)), min_bytes);
        if offset > state.high_watermark || offset < state.low_watermark {
            return Err(out_of_range(view, offset, state));
        }
        // A catch-up read returns at least a whole block. Reserve for it first, so that it is not read twice.
        let from_segments = matches!(tail, TailRead::Miss);
        let may_overflow = from_segments && !reservation.fits(requested) && offset >= view.local_start();
        let block = if may_overflow { requested.min(catch_up.min_read_bytes(view.storage_id, offset)) } else { 0 };
        if oversize_reserved.is_none() && !reservation.fits(block) {
            return Ok(Attempt::NeedsMemory { bytes: block as u64, from_segments: true });
        }

        let found = self.read(view, offset, limit, tail).await?;
        let unsent = found.as_ref().filter(|_| from_segments).map(|found| catch_up.unsent(view.storage_id, found));
        // If more records exist already, another limit has cut the read short and waiting would not help.
        let enough = |found: &BatchRead| found.length >= min_bytes || found.next < state.high_watermark;
        if !expired && !found.as_ref().is_some_and(enough) {
            return Ok(Attempt::NeedsRecords);
        }

        let (batches, end) = found.map_or((Vec::new(), offset), |found| (found.buffers, found.next));
        let (payload, next_offset) = if decoded {
            decode(batches, offset, max_bytes).map_err(|bad| corrupt_batch(view, &bad))?
        } else {
            (FetchPayload::Batches(batches), end)
        };
        let size = payload.size();
        if !reservation.fits(size) {
            let Some(permit) = oversize.try_acquire(size as u64, oversize_reserved) else {
                // The next attempt may find more records.
                return Ok(Attempt::NeedsMemory { bytes: (size * 2).max(block) as u64, from_segments });
            };
            reservation.oversize = Some(oversize.track(permit, &connection.socket));
        }
        reservation.resize(size);
        if let Some(unsent) = unsent {
            unsent.confirm(next_offset);
        }
        connection.fetch_quota.charge(size as u64, self.now());
        let next_offset = view.remote().skip_gap(next_offset);
        let high_watermark = state.high_watermark.max(next_offset);
        Ok(Attempt::Done(FetchResponse {
            payload,
            next_offset,
            readable_end: high_watermark,
            high_watermark,
            low_watermark: state.low_watermark,
            term: state.term,
            reservation,
        }))
    }

    /// Returns the tail cache's result, or reads the segments after a miss. `None`: no record is at `offset` yet.
    async fn read(
        &self,
        view: &PartitionView,
        offset: Offset,
        limit: ReadLimit,
        tail: TailRead,
    ) -> Result<Option<BatchRead>, Refusal> {
        match tail {
            TailRead::Hit(bytes, next) => Ok(Some(BatchRead { length: bytes.len(), buffers: vec![bytes], next })),
            TailRead::Empty => Ok(None),
            // Segments hold only applied records, so the read may safely pass the high watermark that was sampled.
            TailRead::Miss => self.read_stored(view, offset, Some(limit)).await,
        }
    }

    /// Reads from the segments or from the object store. Without a `limit`, reads only one batch.
    async fn read_stored(
        &self,
        view: &PartitionView,
        offset: Offset,
        limit: Option<ReadLimit>,
    ) -> Result<Option<BatchRead>, Refusal> {
        if offset >= view.local_start() {
            let read = match limit {
                Some(limit) => self.backend.catch_up.read(view.storage_id, offset, limit).await,
                None => self.backend.catch_up.read_one(view.storage_id, offset).await,
            };
            // Otherwise the segment was deleted after the view was sampled.
            if !matches!(read, Err(StorageError::BelowFirst { .. })) {
                return read.map_err(|error| unreadable(view, &format!("at {offset}"), &error));
            }
        }
        self.read_remote(view, offset, limit).await?.map(Some).ok_or_else(|| out_of_range(view, offset, view.view()))
    }

    /// Reads the batch that holds `offset`, from the tail cache or the segments. The caller checks the fence afterwards.
    pub(super) async fn batch_at(&self, view: &PartitionView, offset: Offset) -> Result<StoredBatchView, Refusal> {
        let stored = match view.read(offset, 1, 0).1 {
            TailRead::Hit(bytes, _) => Some(bytes),
            TailRead::Empty => None,
            TailRead::Miss => self.read_stored(view, offset, None).await?.and_then(|mut read| read.buffers.pop()),
        };
        let batch = stored.map(|stored| StoredBatchView::parse(&stored)).transpose();
        let batch = batch.map_err(|bad| corrupt_batch(view, &bad))?.map(|(batch, _)| batch);
        let holds_offset = |batch: &StoredBatchView| (batch.base_offset()..batch.end_offset()).contains(&offset);
        batch.filter(holds_offset).ok_or_else(|| out_of_range(view, offset, view.view()))
    }
}

/// Decodes the records from `offset` on, up to the batch that would exceed `max_bytes` uncompressed. Also returns the
/// offset after them.
fn decode(buffers: Vec<Bytes>, offset: Offset, max_bytes: usize) -> Result<(FetchPayload, Offset), BadBatch> {
    let (mut records, mut bytes, mut next) = (Vec::new(), 0, offset);
    'buffers: for mut buffer in buffers {
        while !buffer.is_empty() {
            let (batch, remainder) = StoredBatchView::parse(&buffer)?;
            buffer = remainder;
            bytes += batch.batch().header().uncompressed as usize;
            if !records.is_empty() && bytes > max_bytes {
                break 'buffers;
            }
            for entry in batch.records()? {
                let (at, record) = entry?;
                if at >= offset {
                    records.push(LogRecord { offset: at, log_time: batch.prefix().log_time, record });
                }
            }
            next = batch.end_offset();
        }
    }
    Ok((FetchPayload::Records(records), next))
}

fn corrupt_batch(view: &PartitionView, bad: &BadBatch) -> Refusal {
    let action = "fetch again; if the error persists, the replica must be repaired";
    Refusal::new(Reason::Corrupt, bad.to_string(), view.subject(), action)
}

fn out_of_range(view: &PartitionView, offset: Offset, state: View) -> Refusal {
    let View { low_watermark: low, high_watermark: high, .. } = state;
    let what = if offset < low {
        format!("{offset} was deleted by retention: the earliest is {low}, the log ends at {high}")
    } else if offset < high {
        format!("no record has {offset}; the earliest is {low}, the log ends at {high}")
    } else {
        format!("{offset} is beyond the end of the log at {high}; the earliest is {low}")
    };
    let action = "look up the earliest or latest offset, or one by time (ListOffsets), and fetch from there";
    Refusal::new(Reason::OffsetOutOfRange, what, view.subject(), action)
}

#[cfg(test)]
mod tests {
    use quorate_proto::batch::{Origin, StoredPrefix, Suppressed};

    use super::*;
    use crate::broker::tests::batch;

    #[test]
    fn decoding_stops_before_the_batch_that_exceeds_the_limit() {
        let stored = |offset: u64| {
            let body = batch(&[b"a"]);
            let (base_offset, body_len) = (Offset(offset), u32::try_from(body.len()).unwrap());
            let prefix =
                StoredPrefix { base_offset, epoch: Term(3), log_time: LogTime(9), count: 1, visible: 1, body_len };
            [&prefix.encode(&Suppressed::default(), &Origin::default())[..], &body].concat()
        };
        let (payload, next) = decode(vec![[stored(0), stored(1)].concat().into()], Offset(0), 1).unwrap();
        assert!(matches!(payload, FetchPayload::Records(records) if records.len() == 1));
        assert_eq!(next, Offset(1));
    }
}
