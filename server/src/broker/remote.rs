//! Reads that reach below the local segments, into the object store.

use quorate_bucket::BucketError;
use quorate_consensus::runbook::Runbook;
use quorate_node_core::node::tiering::Finding;
use quorate_node_core::partition::RemoteLog;
use quorate_proto::ids::Offset;
use quorate_proto::internal::Extent;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::refusals::store_unavailable;
use super::{Broker, CoreRequest};
use crate::object_store::raise_damage_alarm;
use crate::read::catch_up::{BatchRead, ReadLimit};
use crate::read::partition_view::PartitionView;

impl Broker {
    /// Reads from `offset` on, or without a `limit` only one batch. `None`: retention has deleted the record.
    pub(super) async fn read_remote(
        &self,
        view: &PartitionView,
        offset: Offset,
        limit: Option<ReadLimit>,
    ) -> Result<Option<BatchRead>, Refusal> {
        let (remote, partition, log) = (&self.backend.remote, &view.assignment, view.remote());
        if log.end().is_none() {
            return Ok(None);
        }
        let read = match limit {
            Some(limit) => remote.read(partition, &log, offset, limit.requested.min(limit.reserved)).await,
            None => remote.read_one(partition, &log, offset).await,
        };
        read.map_err(|error| self.remote_read_failed(view, &log, &error, |extent| extent.end > offset.get()))
    }

    /// Completes a lookup by time. `local` is the result from the segments, which stands if they have an older record.
    pub(super) async fn remote_offset_at(
        &self,
        view: &PartitionView,
        time: LogTime,
        local: Offset,
    ) -> Result<Offset, Refusal> {
        let log = view.remote();
        if local > log.local_start() || log.local_start() <= view.view().low_watermark {
            return Ok(local);
        }
        let found = self.backend.remote.offset_at(&view.assignment, &log, time).await;
        let has_time = |extent: &Extent| extent.last_time_us >= time.0;
        Ok(found.map_err(|error| self.remote_read_failed(view, &log, &error, has_time))?.unwrap_or(local))
    }

    /// Tells the leader what a read or a verification has found, unless its log already says so (protocol T8).
    pub(crate) fn report_finding(&self, view: &PartitionView, finding: Finding) {
        if finding.is_new(&view.remote()) {
            // Each finding follows a request to the store, and those are bounded.
            self.backend.core.send(CoreRequest::ObjectsExamined { group: view.assignment.group, finding });
        }
    }

    /// `log` is the remote log with which the read began. The read needed the first extent that `is_reached` accepts.
    fn remote_read_failed(
        &self,
        view: &PartitionView,
        log: &RemoteLog,
        error: &BucketError,
        is_reached: impl Fn(&Extent) -> bool,
    ) -> Refusal {
        if let Err(refusal) = self.check_serving(view) {
            return refusal;
        }
        // Objects leave the log at its start. If that has changed, this one may have been deleted on purpose.
        if !error.is_damage() || log.extents().first() != view.remote().extents().first() {
            return store_unavailable(view, error);
        }
        raise_damage_alarm(&view.subject(), error);
        if let Some(extent) = log.extents().iter().find(|extent| is_reached(extent)) {
            self.report_finding(view, Finding::Damaged(extent.offsets()));
        }
        let action = format!("an operator must restore the object; see {}", Runbook::ObjectDamaged);
        Refusal::new(Reason::Corrupt, error.to_string(), view.subject(), action)
    }
}

/// The offset that is `bytes` before `end`. Assumes that the records of one object have equal sizes.
pub(super) fn offset_before(log: &RemoteLog, end: Offset, mut bytes: u64) -> Offset {
    let mut offset = end.get();
    for extent in log.extents().iter().rev().filter(|extent| extent.base < end.get()) {
        // A gap may follow the object.
        offset = offset.min(extent.end);
        let record_bytes = (extent.bytes / (extent.end - extent.base)).max(1);
        let records = (bytes / record_bytes).min(offset - extent.base);
        (offset, bytes) = (offset - records, bytes - records * record_bytes);
        if offset > extent.base {
            break;
        }
    }
    Offset(offset)
}
