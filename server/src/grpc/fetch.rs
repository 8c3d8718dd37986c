//! `Fetch`: long poll for committed records. R1: only what is applied is served. R2, F2: serving is tested at arrival
//! and again after the read, in the term of the read, before the answer is sent.

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::node::effect::View;
use quorate_proto::ids::Offset;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, fetch_response::Payload};
use tokio::time::Instant;

use super::{records, Shared};
use crate::limits::{Connection, Share};
use crate::read::catch_up::{Found, Length};
use crate::read::partition_view::{PartitionView, Tail};
use crate::storage::StorageError;

/// Longest long poll.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// While publishing is behind, a fetch is answered so much later: fewer of them bring the same records.
const YIELDS: Duration = Duration::from_millis(100);
/// Bytes of an answer if the client says nothing.
const DEFAULT_BYTES: usize = 1 << 20;
/// Most bytes of an answer: a stock client's receive limit of 4 MiB holds.
const MAX_BYTES: usize = (4 << 20) - (64 << 10);
/// The same for records in the clear, which take a little more room than in a batch.
const MAX_RECORD_BYTES: usize = 3 << 20;
/// Most bytes out of the tail cache, unless more are waited for: they are copied on the thread that publishes.
const TAIL_BYTES: usize = 1 << 20;
/// By then a leader whose files are damaged has given up (B6).
const SET_ASIDE: Duration = Duration::from_millis(500);

/// An answer whose stored batches still lie where they were read into.
#[derive(Debug)]
pub(super) struct Fetched {
    /// Stored batches in order: the field `batches` in pieces.
    pub pieces: Vec<Bytes>,
    /// Everything else; `payload` only if records were asked for.
    pub rest: v1::FetchResponse,
    /// Room that it takes until it is handed over.
    pub share: Share,
}

#[cfg(test)]
impl Fetched {
    /// As one message: several pieces are copied together.
    pub fn message(self) -> (v1::FetchResponse, Share) {
        let Self { pieces, mut rest, share } = self;
        rest.payload.get_or_insert_with(|| Payload::Batches(join(pieces)));
        (rest, share)
    }
}

fn join(mut pieces: Vec<Bytes>) -> Bytes {
    match pieces.len() {
        0 | 1 => pieces.pop().unwrap_or_default(),
        _ => pieces.concat().into(),
    }
}

/// While publishing is behind, whoever reads waits a little (mission, Q29).
async fn yield_to_publishing<E>(shared: &Shared<E>) {
    if shared.reads_yield.load(Ordering::Relaxed) {
        let mut closing = shared.closing.clone();
        tokio::select! {
            () = tokio::time::sleep(YIELDS) => {}
            _ = closing.wait_for(|closing| *closing) => {}
        }
    }
}

/// Answers one fetch of `consumer`: after publishing, and once it is due by the consumer's rate.
pub(super) async fn fetch<E>(
    shared: &Shared<E>,
    consumer: &Connection,
    request: v1::FetchRequest,
) -> Result<Fetched, Refusal> {
    yield_to_publishing(shared).await;
    shared.check_cluster(&request.cluster_id)?;
    let view = shared.find(request.partition.as_ref())?;
    shared.check_serving(&view)?;
    let offset = Offset(request.offset);
    let until = Instant::now() + Duration::from_millis(request.max_wait_ms.into()).min(MAX_WAIT);
    let limit = if request.as_records { MAX_RECORD_BYTES } else { MAX_BYTES };
    let max = match request.max_bytes as usize {
        0 => DEFAULT_BYTES,
        bytes => bytes.min(limit),
    };
    // Not more than an answer may hold, else the wait would never be satisfied.
    let min = (request.min_bytes as usize).min(max);
    let mut closing = shared.closing.clone();
    while let Some(wait) = consumer.sent.wait(shared.clock.now()) {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = closing.wait_for(|closing| *closing) => break,
        }
        shared.check_serving(&view)?;
    }
    let mut reserved = None;
    let (seen, fetched) = loop {
        let changed = view.changed.notified();
        tokio::pin!(changed);
        // From here on no change is missed.
        changed.as_mut().enable();
        // A deposed or fenced leader lets nobody wait.
        shared.check_serving(&view)?;
        // While nothing is there, nothing is taken.
        let mut share = consumer.unread.share(max as u64);
        let late = Instant::now() >= until || *closing.borrow();
        // A share may be smaller than what is asked for.
        let least = if late { 0 } else { min.min(share.bytes()) };
        // Records in the clear are copies: they keep no block in memory, only themselves.
        let asked = if request.as_records { share.bytes() } else { max };
        let length = Length { asked, room: share.bytes() };
        let (seen, tail) = tail(&view, offset, length, least)?;
        let (behind, beyond) = (matches!(tail, Tail::Miss), &consumer.unread.oversize);
        // A block is given whole. Room comes first: what was read from the disk and finds none is read a second time.
        let block = if behind && !share.fits(asked) { asked.min(shared.catch_up.least(view.key, offset)) } else { 0 };
        if reserved.is_none() && !share.fits(block) {
            drop(share);
            reserved = Some(beyond.wait_behind(block as u64, &consumer.link).await);
            continue;
        }
        let found = read(shared, &view, offset, length, tail).await?;
        let unsent = found.as_ref().filter(|_| behind).map(|found| shared.catch_up.unsent(view.key, found));
        // Where there is more already, waiting adds nothing: the answer is bounded by something else.
        let enough = |found: &Found| found.length >= least || found.next < seen.high_watermark;
        if !late && !found.as_ref().is_some_and(enough) {
            drop((share, found, unsent, reserved.take()));
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep_until(until) => {}
                _ = closing.wait_for(|closing| *closing) => {}
            }
            continue;
        }
        let stored = found.as_ref().map_or(0, |found| found.length);
        let (pieces, rest) = answer(&view, seen, found, &request, max)?;
        // Records in the clear take up more than they do stored.
        let length = rest.payload.as_ref().map_or(stored, |_| rest.encoded_len());
        if !share.fits(length) {
            let Some(room) = beyond.take(length as u64, reserved.take()) else {
                // Who waits holds nothing, and reads again.
                drop((pieces, rest, share, unsent));
                // It may find more then. What it does not need goes back.
                let again = (length * 2).max(block) as u64;
                reserved = Some(match behind {
                    true => beyond.wait_behind(again, &consumer.link).await,
                    false => beyond.wait(again, &consumer.link).await,
                });
                continue;
            };
            share.oversize = Some(beyond.hold(room, &consumer.link));
        }
        share.settle(length);
        if let Some(unsent) = unsent {
            unsent.goes_on_at(Offset(rest.next_offset));
        }
        consumer.sent.spend(length as u64, shared.clock.now());
        break (seen, Fetched { pieces, rest, share });
    };
    // F2: after the state was read, before the answer leaves.
    if view.serves(shared.clock.now(), seen.term) {
        Ok(fetched)
    } else {
        Err(shared.not_serving(&view))
    }
}

/// The partition now, and what its tail cache has at `offset`: at most and at least so many bytes.
fn tail(view: &PartitionView, offset: Offset, max: Length, min: usize) -> Result<(View, Tail), Refusal> {
    let (seen, tail) = view.read(offset, max.room.min(TAIL_BYTES.max(min)), min);
    if offset > seen.high_watermark || offset < seen.low_watermark {
        return Err(out_of_range(view, offset, seen));
    }
    Ok((seen, tail))
}

/// What lies at `offset`: from the `tail` cache, else from the segments. `None`: nothing yet.
async fn read<E>(
    shared: &Shared<E>,
    view: &Arc<PartitionView>,
    offset: Offset,
    max: Length,
    tail: Tail,
) -> Result<Option<Found>, Refusal> {
    match tail {
        Tail::Found(bytes, next) => Ok(Some(Found { length: bytes.len(), pieces: vec![bytes], next })),
        Tail::Empty => Ok(None),
        // Everything appended is committed and applied, so records beyond what was seen are no less true; the offset
        // after them is what counts.
        Tail::Miss => shared.catch_up.read(view.key, offset, max).await.map_err(|error| match error {
            // Deleted since the view was looked at.
            StorageError::BelowFirst { .. } => out_of_range(view, offset, view.view()),
            error => unreadable(view, &format!("at {offset}"), &error),
        }),
    }
}

fn answer(
    view: &PartitionView,
    seen: View,
    found: Option<Found>,
    request: &v1::FetchRequest,
    max: usize,
) -> Result<(Vec<Bytes>, v1::FetchResponse), Refusal> {
    let offset = Offset(request.offset);
    let Found { mut pieces, mut next, .. } = found.unwrap_or(Found { next: offset, ..Found::default() });
    let mut payload = None;
    if request.as_records {
        let stored = join(std::mem::take(&mut pieces));
        let (records, after) = records::open(&stored, offset, max, &view.subject())?;
        (payload, next) = (Some(Payload::Records(records)), after);
    }
    let rest = v1::FetchResponse {
        payload,
        next_offset: next.get(),
        high_watermark: seen.high_watermark.max(next).get(),
        low_watermark: seen.low_watermark.get(),
        epoch: seen.term.get(),
    };
    Ok((pieces, rest))
}

fn out_of_range(view: &PartitionView, offset: Offset, seen: View) -> Refusal {
    let (low, high) = (seen.low_watermark, seen.high_watermark);
    let what = if offset < low {
        format!("{offset} was deleted by retention: the earliest is {low}, the log ends at {high}")
    } else {
        format!("{offset} is beyond the end of the log at {high}; the earliest is {low}")
    };
    Refusal::new(
        Reason::OffsetOutOfRange,
        what,
        view.subject(),
        "ask for the earliest or latest offset, or one by time (ListOffsets), and decide where to go on",
    )
}

/// `place` says where in the partition.
pub(super) fn unreadable(view: &PartitionView, place: &str, error: &StorageError) -> Refusal {
    match error {
        StorageError::Corrupt { .. } => {
            tracing::error!(group = %view.assignment.group, place, %error, "a damaged range was asked for; not served");
            Refusal::new(
                Reason::Corrupt,
                error.to_string(),
                format!("{} {place}", view.subject()),
                "ask again: another replica takes over, and this one is repaired from the others",
            )
            .retry_after(SET_ASIDE)
        }
        StorageError::Io { .. }
        | StorageError::Newer { .. }
        | StorageError::BelowFirst { .. }
        | StorageError::UnknownGroup(_)
        | StorageError::Stopped => Refusal::new(
            Reason::Degraded,
            format!("the storage cannot be read: {error}"),
            format!("{} {place}", view.subject()),
            "try again after the delay, or at another leader",
        )
        .retry_after(SET_ASIDE),
    }
}
