//! The segments of one simulated replica: applied entries, the checkpoint that covers some of them, and snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use quorate_node_core::node::effect::{AppliedEntry, StoredBatch};
use quorate_node_core::node::retention::{ClosedSegment, SegmentSurvey, SURVEY_SEGMENTS_MAX};
use quorate_node_core::node::StateMachineImage;
use quorate_node_core::partition::{self, BlockId, KeyBlock, SortedKeys};
use quorate_proto::batch::StoredBatchView;
use quorate_proto::ids::{LogIndex, Offset, Term};
use quorate_proto::internal::{Extent, PartitionState};
use quorate_proto::key_run::KeyRun;
use quorate_proto::tiering::JobId;

use crate::model::bad_checksum::BadChecksum;

/// A segment is closed at this length.
const SEGMENT_BYTES: u64 = 1_024;

/// Key of the checkpoint in the group's pairs.
pub const CHECKPOINT: &str = "checkpoint";

/// A replica's key index: for each block, the last entry that it covers and its sorted keys.
pub type KeyIndex = BTreeMap<BlockId, (LogIndex, SortedKeys)>;

/// All files of one replica.
#[derive(Clone, Debug, Default)]
pub struct Segments {
    /// Applied entries in order, from the oldest segment that was not deleted.
    pub entries: Vec<AppliedEntry>,
    /// Entries up to this one were deleted behind the low watermark or the local start.
    pub trimmed: LogIndex,
    /// The entries after which a segment was closed on request.
    pub rolled: BTreeSet<LogIndex>,
    /// The index of the snapshot that these files came from, or zero.
    pub snapshot_index: LogIndex,
    /// The corrupt entry, if any.
    pub bad_checksum: Option<BadChecksum>,
    /// Key runs of deleted entries that are still in the key window.
    pub runs: Vec<(LogIndex, Bytes)>,
    /// Incremented by each installed snapshot. The checkpoint in the log references the valid generation.
    pub generation: u64,
    /// The generation that a snapshot replaced, kept until the log references the new one.
    pub previous: Option<Box<Segments>>,
}

/// The files of a snapshot in transit.
#[derive(Clone, Debug)]
pub struct SnapshotFiles {
    /// The snapshot's log index.
    pub index: LogIndex,
    /// The segments up to that index.
    pub segments: Segments,
}

/// What an upload has read from the segments.
#[derive(Debug)]
pub struct Upload {
    /// Describes the object.
    pub extent: Extent,
    /// The offset and the value of each record.
    pub records: Vec<(Offset, Bytes)>,
    /// It starts inside a segment, because an earlier leader's segment ended there.
    pub is_partial: bool,
}

impl Segments {
    /// Appends applied entries.
    pub fn append(&mut self, entries: Vec<AppliedEntry>) {
        for entry in entries {
            let last = self.entries.last().map_or(LogIndex::ZERO, |last| last.index);
            assert!(entry.index > last, "applied {} after {last}", entry.index);
            self.entries.push(entry);
        }
    }

    /// Returns a copy that ends at `index`.
    #[must_use]
    pub fn up_to(&self, index: LogIndex) -> Self {
        let end = self.entries.partition_point(|entry| entry.index <= index);
        let runs = self.runs.iter().filter(|(at, _)| *at <= index).cloned().collect();
        let marker = self.bad_checksum.filter(|marker| marker.at <= index);
        let generation = self.generation;
        Self {
            entries: self.entries[..end].to_vec(),
            runs,
            bad_checksum: marker,
            trimmed: self.trimmed,
            rolled: self.rolled.range(..=index).copied().collect(),
            snapshot_index: self.snapshot_index,
            generation,
            previous: None,
        }
    }

    /// Makes these segments the generation after `old`.
    pub fn replace(&mut self, old: Self) {
        self.generation = old.generation + 1;
        self.previous = Some(Box::new(old));
    }

    /// Selects the generation that the log references, and drops the others.
    #[must_use]
    pub fn select_generation(self, generation: u64) -> Self {
        match self.previous {
            Some(before) if self.generation != generation => before.select_generation(generation),
            _ => Self { previous: None, ..self },
        }
    }

    /// Builds the state machine image at `index` from `state`, and rebuilds its key index.
    #[must_use]
    pub fn image(&self, index: LogIndex, state: Bytes, seed: u64) -> (StateMachineImage, KeyIndex) {
        let old = self.runs.iter().map(|(at, keys)| (*at, keys));
        let runs = old.chain(self.entries.iter().map(|entry| (entry.index, &entry.keys)));
        let wanted = runs.filter(|(at, keys)| *at <= index && !keys.is_empty());
        let key_runs: Vec<Bytes> = wanted.map(|(_, keys)| keys.clone()).collect();
        let (mut key_blocks, mut key_index) = (Vec::new(), KeyIndex::new());
        let names = partition::key_blocks(&state);
        // The runs are in entry order. They only need parsing if there are key blocks.
        let read = key_runs.iter().take_while(|_| !names.is_empty());
        let parsed: Vec<KeyRun> = read.map(|run| KeyRun::parse(run).expect("the core wrote it").0).collect();
        for name in names {
            let from = parsed.partition_point(|run| run.index < name.from);
            let own = parsed[from..].iter().take_while(|run| run.index <= name.through).cloned();
            let (block, keys) = KeyBlock::rebuild(&name, own, seed).expect("the key runs of every block are retained");
            key_blocks.push(Arc::new(block));
            key_index.insert(name.id, (name.through, keys));
        }
        (StateMachineImage { state, key_blocks, key_runs }, key_index)
    }

    /// Deletes whole segments below the low watermark or the local start of `state`, and key runs that have left its
    /// window. Returns the first entry whose keys are still needed.
    pub fn trim(&mut self, state: &Bytes) -> LogIndex {
        let state = PartitionState::decode(state.clone()).expect("the core wrote it");
        let low = Offset(state.low_watermark.max(state.remote.map_or(0, |remote| remote.local_start)));
        let segments = self.segments();
        let closed = self.closed_count(&segments);
        let behind = |segment: &&&[AppliedEntry]| segment.iter().all(|entry| end_offset(entry) <= low);
        let gone: usize = segments[..closed].iter().take_while(behind).map(|segment| segment.len()).sum();
        let deleted: Vec<AppliedEntry> = self.entries.drain(..gone).collect();
        self.bad_checksum = self.bad_checksum.filter(|marker| deleted.last().is_none_or(|last| marker.at > last.index));
        self.trimmed = deleted.last().map_or(self.trimmed, |last| last.index);
        self.runs.extend(deleted.into_iter().map(|entry| (entry.index, entry.keys)));
        // Keys may have arrived since a checkpoint that has none.
        let needed = LogIndex(if state.key_count == 0 { state.applied_index + 1 } else { state.key_runs_from });
        self.runs.retain(|(at, keys)| *at >= needed && !keys.is_empty());
        needed
    }

    /// Groups the entries into segments of about `SEGMENT_BYTES`.
    fn segments(&self) -> Vec<&[AppliedEntry]> {
        let mut bytes = 0;
        let full = |entry: &AppliedEntry, _: &AppliedEntry| {
            bytes += size(entry);
            let more = bytes < SEGMENT_BYTES && !self.rolled.contains(&entry.index);
            if !more {
                bytes = 0;
            }
            more
        };
        self.entries.chunk_by(full).collect()
    }

    /// The last segment is active, unless it has been rolled.
    fn closed_count(&self, segments: &[&[AppliedEntry]]) -> usize {
        segments.len() - usize::from(self.entries.last().is_some_and(|last| !self.rolled.contains(&last.index)))
    }

    /// Closes the active segment.
    pub fn roll(&mut self) {
        self.rolled.extend(self.entries.last().map(|last| last.index));
    }

    /// Returns the range of the stored offsets.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        let batches = || self.entries.iter().flat_map(|entry| &entry.batches);
        let ends = batches().next().zip(batches().next_back());
        ends.map(|(first, last)| first.base_offset..last.end_offset).unwrap_or_default()
    }

    /// Reads from `from` to the end of its segment. `None` if no entry starts at that offset.
    #[must_use]
    pub fn upload(&self, from: Offset, job: JobId) -> Option<Upload> {
        let is_wanted = |entry: &&AppliedEntry| end_offset(entry) > from;
        let segment = self.segments().into_iter().find(|segment| segment.iter().any(|entry| is_wanted(&entry)))?;
        let entries: Vec<&AppliedEntry> = segment.iter().filter(is_wanted).collect();
        let (first, last) = (*entries.first()?, *entries.last()?);
        let extent = Extent {
            term: job.term.get(),
            sequence: job.sequence,
            base: from.get(),
            end: end_offset(last).get(),
            bytes: entries.iter().copied().map(size).sum(),
            first_time_us: first.log_time.0,
            last_time_us: last.log_time.0,
            digest: last.digest.to_bytes(),
            ..Extent::default()
        };
        let records = entries.iter().flat_map(|entry| &entry.batches).flat_map(read).collect();
        let is_partial = segment.iter().flat_map(|entry| &entry.batches).any(|batch| batch.base_offset < from);
        (first.batches[0].base_offset == from).then_some(Upload { extent, records, is_partial })
    }

    /// Returns the segment sizes and times that the storage layer reports for retention.
    #[must_use]
    pub fn survey(&self, low: Offset, upload_start: Offset) -> SegmentSurvey {
        let segments = self.segments();
        let length = |segment: &&[AppliedEntry]| segment.iter().map(size).sum::<u64>();
        let (sealed, active) = segments.split_at(self.closed_count(&segments));
        let pending = || self.entries.iter().filter(|entry| end_offset(entry) > upload_start);
        let closed = sealed.iter().take(SURVEY_SEGMENTS_MAX).map(|segment| {
            let last = segment.last().expect("no segment is empty");
            ClosedSegment { end: end_offset(last), bytes: length(segment), newest: last.log_time }
        });
        SegmentSurvey {
            bytes: segments.iter().map(length).sum(),
            closed: closed.collect(),
            active: active.first().map(|segment| (segment[0].log_time, length(segment))),
            oldest: self.entries.iter().find(|entry| end_offset(entry) > low).map(|entry| entry.log_time),
            sealed_end: sealed.iter().copied().flatten().map(end_offset).max().unwrap_or_default(),
            upload_start,
            not_uploaded: pending().next().map(|first| (first.log_time, pending().map(size).sum())),
        }
    }

    /// Returns true if the entry at `index` contains `offset`, or was trimmed. A paused leader may still acknowledge a
    /// record that the other replicas have trimmed.
    #[must_use]
    pub fn holds(&self, index: LogIndex, offset: Offset) -> bool {
        let found = self.entries.binary_search_by_key(&index, |entry| entry.index);
        let within = |batch: &StoredBatch| batch.base_offset <= offset && offset < batch.end_offset;
        index <= self.trimmed || found.is_ok_and(|at| self.entries[at].batches.iter().any(within))
    }

    /// Returns the offset and value of every readable record.
    #[must_use]
    pub fn records(&self) -> Vec<(Offset, Bytes)> {
        let batches = self.entries.iter().flat_map(|entry| &entry.batches);
        batches.flat_map(read).collect()
    }
}

fn size(entry: &AppliedEntry) -> u64 {
    entry.batches.iter().map(|batch| (batch.prefix.len() + batch.body.len()) as u64).sum()
}

/// Offset after the last record of an entry; zero if it has none.
fn end_offset(entry: &AppliedEntry) -> Offset {
    entry.batches.last().map_or(Offset::ZERO, |batch| batch.end_offset)
}

/// A stored batch as a consumer fetches it.
#[must_use]
pub fn view(batch: &StoredBatch) -> StoredBatchView {
    let mut whole = BytesMut::with_capacity(batch.prefix.len() + batch.body.len());
    whole.put_slice(&batch.prefix);
    whole.put_slice(&batch.body);
    let (view, rest) = StoredBatchView::parse(&whole.freeze()).expect("apply writes batches that can be read");
    assert!(rest.is_empty(), "a stored batch is followed by nothing");
    view
}

/// Offset and value of each visible record of a stored batch.
#[must_use]
pub fn read(batch: &StoredBatch) -> Vec<(Offset, Bytes)> {
    let records = view(batch).records().expect("apply stores only batches that decode");
    records
        .map(|item| item.map(|(offset, record)| (offset, record.value)))
        .collect::<Result<_, _>>()
        .expect("a stored batch decodes")
}

/// Encodes the value of [`CHECKPOINT`]: index, term, segment generation and state.
#[must_use]
pub fn encode_checkpoint(index: LogIndex, term: Term, generation: u64, state: &Bytes) -> Bytes {
    let mut out = BytesMut::with_capacity(24 + state.len());
    out.put_u64(index.0);
    out.put_u64(term.0);
    out.put_u64(generation);
    out.put_slice(state);
    out.freeze()
}

fn word(value: &Bytes, number: usize) -> u64 {
    u64::from_be_bytes(value[number * 8..][..8].try_into().expect("eight bytes"))
}

/// Returns the segment generation that a checkpoint references.
#[must_use]
pub fn generation(checkpoint: &Bytes) -> u64 {
    word(checkpoint, 2)
}

/// Decodes a checkpoint's index, term and state.
#[must_use]
pub fn decode_checkpoint(value: &Bytes) -> (LogIndex, Term, Bytes) {
    (LogIndex(word(value, 0)), Term(word(value, 1)), value.slice(24..))
}
