//! Offset lookup: the earliest offset, the latest, or one by time or size.

use quorate_proto::access::Right;
use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{Offset, Term};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;

use super::core_request::CoreRequest;
use super::fetch::Watermarks;
use super::refusals::unreadable;
use super::remote::offset_before;
use super::request::{Caller, PartitionRef};
use super::Broker;

/// The offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The first offset that retention has kept.
    Earliest,
    /// The offset after the last committed record.
    Latest,
    /// The first record appended at this log time or later. The latest offset if there is none.
    AtTime(LogTime),
    /// Approximately where the newest this many stored bytes begin.
    LastBytes(u64),
}

/// The result of an offset lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// An offset between the low and the high watermark.
    pub offset: Offset,
    /// The leader's term.
    pub term: Term,
    /// The watermarks at the time of the lookup.
    pub watermarks: Watermarks,
    /// The offset up to which a fetch can advance now.
    pub readable_end: Offset,
    /// The offsets that the partition has skipped (protocol R3).
    pub gaps: OffsetSet,
}

impl Broker {
    /// Looks up an offset. Linearizable: it reflects every record acknowledged before the call (protocol R1).
    ///
    /// # Errors
    /// `NOT_LEADER`, `NO_LEADER` or `FENCED`; `BUSY`; `CORRUPT` or `DEGRADED` if the segments cannot be read.
    /// `OBJECT_STORE_UNAVAILABLE` or `CORRUPT` if a lookup by time needs an object that cannot be read.
    pub async fn list_offset(
        &self,
        caller: &Caller,
        partition: &PartitionRef,
        spec: OffsetSpec,
    ) -> Result<ListedOffset, Refusal> {
        let view = self.partition(caller, Right::Describe, partition)?;
        let group = view.assignment.group;
        let (latest, term) = self.call_core(&view, |reply| CoreRequest::ReadLatest { group, reply }).await?;
        // Every record below `latest` was queued for the storage thread before the core's reply was delivered.
        let storage = &self.backend.storage;
        let offset = match spec {
            OffsetSpec::Latest => latest,
            // The low watermark only grows, and it is read after the read-index has confirmed this leader.
            OffsetSpec::Earliest => view.view().low_watermark.min(latest),
            OffsetSpec::AtTime(time) => {
                let found = storage.offset_at(view.storage_id, time).await;
                let found = found.map_err(|error| unreadable(&view, &format!("at time {} µs", time.0), &error))?;
                let found = self.remote_offset_at(&view, time, found).await?;
                let state = view.view();
                found.min(state.high_watermark.max(latest)).max(state.low_watermark)
            }
            OffsetSpec::LastBytes(bytes) => {
                let found = storage.offset_of_last(view.storage_id, bytes).await;
                let (found, earlier_bytes) =
                    found.map_err(|error| unreadable(&view, &format!("in the last {bytes} bytes"), &error))?;
                offset_before(&view.remote(), found, earlier_bytes).min(latest).max(view.view().low_watermark)
            }
        };
        self.check_fence(&view, term)?;
        let watermarks = Watermarks { low: view.view().low_watermark.min(offset), high: latest.max(offset) };
        Ok(ListedOffset { offset, term, watermarks, readable_end: watermarks.high, gaps: view.remote().gaps() })
    }
}
