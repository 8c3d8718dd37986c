//! Retention on a partition's files: reports their age and size, and deletes whole segments (protocol W6).
//!
//! A checkpoint omits the files that its state machine no longer needs. They are deleted only once that checkpoint is
//! durable in the WAL, because until then a restart would look for them.

use std::path::PathBuf;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::node::retention::{ClosedSegment, SegmentSurvey, SURVEY_SEGMENTS_MAX};
use quorate_proto::ids::{LogIndex, Offset};

use super::{PartitionFiles, Segment, StorageError, Trash};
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
    /// Reports the sizes and ages of the segments. `low` is the low watermark.
    pub fn survey(&mut self, low: Offset) -> Result<SegmentSurvey, StorageError> {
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
        usage.oldest = self.time_of(low)?;
        Ok(usage)
    }

    /// Log time of the oldest record that may still be read.
    fn time_of(&mut self, low: Offset) -> Result<Option<quorate_proto::time::LogTime>, StorageError> {
        if let Some((_, time)) = self.oldest.filter(|(of, _)| *of == low) {
            return Ok(Some(time));
        }
        let first = self.segments.partition_point(|s| s.base <= low).saturating_sub(1);
        for segment in self.segments.iter_mut().skip(first) {
            if let Some(time) = segment.time_at(low)? {
                self.oldest = Some((low, time));
                return Ok(Some(time));
            }
        }
        Ok(None)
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
    /// watermark, and key runs that have left its key window.
    pub(super) fn retire_obsolete(&mut self, index: LogIndex, state: &Bytes) {
        let Some(needs) = RetentionState::of(state) else { return };
        let low = Offset(needs.low_watermark);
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
