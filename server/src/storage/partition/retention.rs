//! Retention on a partition's files: reports their age and size, and deletes whole segments (protocol W6).
//!
//! A checkpoint omits the files that its state machine no longer needs. They are deleted only once that checkpoint is
//! durable in the WAL, because until then a restart would look for them.

use std::path::PathBuf;

use bytes::Bytes;
use prost::Message;
use quorate_node_core::node::retention::{ClosedSegment, SegmentSurvey, SURVEY_SEGMENTS_MAX};
use quorate_proto::ids::{LogIndex, Offset};
use quorate_proto::time::LogTime;

use super::{PartitionFiles, Segment, StorageError, Trash};
use crate::storage::checkpoint::RemoteSummary;
use crate::storage::file::FIRST_ENTRY;

/// The fields of the state machine's `PartitionState` that tell which files it needs, with the same tags.
#[derive(Clone, PartialEq, Eq, Message)]
struct RetentionState {
    #[prost(uint32, tag = "1")]
    schema: u32,
    #[prost(uint64, tag = "5")]
    low_watermark: u64,
    #[prost(uint64, tag = "14")]
    key_count: u64,
    #[prost(uint64, tag = "15")]
    key_runs_from: u64,
    #[prost(message, optional, tag = "23")]
    remote: Option<RemoteSummary>,
}

impl RetentionState {
    /// Returns `None` if the state cannot be decoded. All files are then kept.
    fn of(state: &Bytes) -> Option<Self> {
        Self::decode(state.clone()).ok().filter(|needs| needs.schema > 0)
    }

    fn oldest_run(&self) -> LogIndex {
        LogIndex(if self.key_count == 0 { u64::MAX } else { self.key_runs_from })
    }
}

impl PartitionFiles {
    /// Reports the sizes and ages of the segments. `low` is the low watermark. The records from there to
    /// `upload_start` are in the object store.
    pub fn survey(&mut self, low: Offset, upload_start: Offset) -> Result<SegmentSurvey, StorageError> {
        let mut usage =
            SegmentSurvey { bytes: self.segments.iter().map(|s| s.length).sum(), ..SegmentSurvey::default() };
        let ends: Vec<Offset> = self.segments.iter().skip(1).map(|s| s.base).chain([self.next]).collect();
        for (segment, end) in self.segments.iter_mut().zip(ends).take(SURVEY_SEGMENTS_MAX) {
            if segment.is_open() {
                break;
            }
            if let Some(newest) = segment.last_time()? {
                usage.closed.push(ClosedSegment { end, bytes: segment.length, newest });
            }
        }
        if let Some(last) = self.segments.last().filter(|last| last.is_open() && last.length > FIRST_ENTRY) {
            usage.active = last.first_time()?.map(|since| (since, last.length));
        }
        usage.sealed_end = self.segments.last().filter(|last| last.is_open()).map_or(self.next, |open| open.base);
        (usage.upload_start, usage.not_uploaded) = (upload_start, self.records_from(upload_start)?);
        // The remote log knows the age of uploaded records.
        usage.oldest = usage.not_uploaded.filter(|_| upload_start == low).map(|(time, _)| time);
        Ok(usage)
    }

    /// The log time of the record at `offset`, and the bytes from its entry to the end.
    fn records_from(&mut self, offset: Offset) -> Result<Option<(LogTime, u64)>, StorageError> {
        if offset >= self.next {
            return Ok(None);
        }
        let first = self.segments.partition_point(|s| s.base <= offset).saturating_sub(1);
        if self.located.is_none_or(|(known, _)| known != offset) {
            let found = self.segments.get_mut(first).map(|segment| segment.locate(offset)).transpose()?;
            self.located = found.flatten().map(|found| (offset, found));
        }
        let bytes: u64 = self.segments.iter().skip(first).map(|segment| segment.length).sum();
        Ok(self.located.map(|(_, (time, position))| (time, bytes.saturating_sub(position))))
    }

    /// Closes the active segment, so that the next entry starts a new one. A segment without records stays open,
    /// because the new one would get the same name.
    pub fn roll(&mut self) -> Result<(), StorageError> {
        match self.segments.last_mut() {
            Some(last) if last.is_open() && self.next > last.base => last.seal(),
            _ => Ok(()),
        }
    }

    /// Marks as obsolete the files that the state machine at `index` no longer needs: segments entirely below its low
    /// watermark or its local start (protocol T3), and key runs that have left its key window.
    pub(super) fn retire_obsolete(&mut self, index: LogIndex, state: &Bytes) {
        let Some(needs) = RetentionState::of(state) else { return };
        let low = Offset(needs.low_watermark.max(needs.remote.unwrap_or_default().local_start));
        let end_of = |n: usize| self.segments.get(n + 1).map_or(self.next, |next: &Segment| next.base);
        let behind = |(n, segment): &(usize, &Segment)| end_of(*n) > segment.base && end_of(*n) <= low;
        let gone = self.segments.iter().enumerate().take_while(behind).count();
        let mut files: Vec<PathBuf> = self.segments.drain(..gone).flat_map(|segment| segment.paths()).collect();
        files.extend(self.runs.drop_before(needs.oldest_run()));
        // The keys of all entries after the checkpoint are needed too.
        self.keys_from.push_back((index, needs.oldest_run().min(index.next())));
        if !files.is_empty() {
            self.obsolete.push((index, files));
        }
    }

    /// Deletes the files that became obsolete up to the checkpoint at `index`, which is now durable in the WAL. Returns
    /// the first entry whose keys its state machine needs.
    pub fn on_checkpoint_durable(
        &mut self,
        index: LogIndex,
        trash: &mut Trash,
    ) -> Result<Option<LogIndex>, StorageError> {
        let named = self.keys_from.iter().take_while(|(at, _)| *at <= index).count();
        let keys_from = self.keys_from.drain(..named).next_back().map(|(_, needed)| needed);
        let covered = self.obsolete.iter().take_while(|(at, _)| *at <= index).count();
        let files: Vec<PathBuf> = self.obsolete.drain(..covered).flat_map(|(_, files)| files).collect();
        if files.is_empty() {
            return Ok(keys_from);
        }
        tracing::debug!(dir = %self.dir.display(), files = files.len(), "deleting files below the low watermark");
        trash.purge(&files)?;
        Ok(keys_from)
    }
}
