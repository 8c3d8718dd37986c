//! The part of a partition that is in the object store (protocol T1, T3).
//!
//! ```text
//!   low watermark                 local start           end                high watermark
//!        │ segment │ segment │ page │ page │ segment │ segment │                 │
//!        └──── read from the object store ──────┴──────── on every replica ──────┘
//! ```
//! Every checkpoint contains this list, so it must stay short. The leader therefore folds runs of segments into pages,
//! which are objects too, and unfolds a page when retention reaches it.
//!
//! A recovery leaves a gap after the last object that it has copied (T5). So every gap is below the local start, and
//! none is inside a segment or a page.

use std::ops::Range;
use std::sync::Arc;

use quorate_consensus::rule::Rule;
use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::Offset;
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::{Extent, RemoteLogState};
use quorate_proto::v1::OffsetRange;

use super::LogBounds;

/// Beyond this number, the ranges of damaged offsets are merged into one.
const DAMAGED_RANGES_MAX: usize = 64;

/// The uploaded objects of one partition. Only log entries change it. It is cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RemoteLog(Arc<RemoteLogState>);

impl RemoteLog {
    /// The objects in offset order. Only [`Self::gaps`] lie between them. The first one holds the oldest retained record.
    #[must_use]
    pub fn extents(&self) -> &[Extent] {
        &self.0.extents
    }

    /// The offsets that recoveries have skipped. Retention keeps them, because a group may still be behind one.
    #[must_use]
    pub fn gaps(&self) -> OffsetSet {
        OffsetSet::from_wire(&self.0.gaps)
    }

    /// The offsets of the objects that were found missing or corrupt, and have not been verified since (T8).
    #[must_use]
    pub fn damaged(&self) -> OffsetSet {
        OffsetSet::from_wire(&self.0.damaged)
    }

    /// The end of the gap that holds `offset`, or else `offset`.
    #[must_use]
    pub fn skip_gap(&self, offset: Offset) -> Offset {
        let gap = self.0.gaps.iter().find(|gap| (gap.start..gap.end).contains(&offset.get()));
        gap.map_or(offset, |gap| Offset(gap.end))
    }

    /// Whether `offset` is in a gap.
    #[must_use]
    pub fn is_gap(&self, offset: Offset) -> bool {
        self.skip_gap(offset) > offset
    }

    /// The offset at which the next upload starts. `None` if no retained record is uploaded.
    #[must_use]
    pub fn end(&self) -> Option<Offset> {
        self.extents().last().map(|last| self.skip_gap(Offset(last.end)))
    }

    /// Replicas may delete their segments below this offset.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        Offset(self.0.local_start)
    }

    /// The size of all uploaded segments, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.extents().iter().fold(0, |sum, extent| sum.saturating_add(extent.bytes))
    }

    /// The number of the next key object that a recovery has to load, if any (T6).
    #[must_use]
    pub fn next_key_object(&self) -> Option<u64> {
        (self.0.next_keys..self.0.end_keys).next()
    }

    /// The number of changes so far.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.version
    }

    /// Applies a committed change. One that no longer fits, because a trim came first, is ignored.
    pub(super) fn apply(&mut self, change: Change, log: LogBounds) {
        match change {
            Change::Append(segment) => {
                let base = Offset(segment.base);
                let follows = self.end().map_or(base <= self.skip_gap(log.low), |end| base == end);
                if follows && segment.base < segment.end && segment.end <= log.high.get() {
                    self.edit().extents.push(segment);
                }
            }
            Change::LocalStart(offset) => {
                let is_uploaded = Some(Offset(offset)) <= self.end() || !Rule::UploadBeforeLocalTrim.is_enforced();
                if is_uploaded && offset > self.0.local_start {
                    self.edit().local_start = offset;
                }
            }
            Change::Fold(page) => {
                let first = self.extents().partition_point(|extent| extent.base < page.base);
                let range = first..first + page.page_segments as usize;
                if self.extents().get(range.clone()).is_some_and(|segments| page.is_page_of(segments)) {
                    self.edit().extents.splice(range, [page]);
                }
            }
            Change::Unfold(page) => {
                if self.extents().first().is_some_and(|first| first.is_page_of(&page.segments)) {
                    self.edit().extents.splice(..1, page.segments);
                }
            }
            Change::Damaged(range) => self.edit_damaged(|damaged| damaged.insert_range(offsets(range))),
            Change::Intact(range) => self.edit_damaged(|damaged| damaged.remove_range(offsets(range))),
            Change::Recover(manifest) => {
                let mut gaps = OffsetSet::from_wire(&manifest.gaps);
                gaps.insert_range(Offset(manifest.end)..log.high);
                let key_objects = manifest.key_object_numbers();
                let state = self.edit();
                state.next_keys = key_objects.start;
                state.end_keys = key_objects.end;
                state.extents = manifest.extents;
                state.gaps = gaps.to_wire();
                state.local_start = log.high.get();
            }
            Change::RecoverKeys(keys) => {
                if self.next_key_object() == Some(keys.number) {
                    self.edit().next_keys += 1;
                }
            }
        }
        self.trim(log.low);
    }

    /// Forgets the objects that are entirely below the low watermark.
    pub(super) fn trim(&mut self, low: Offset) {
        let expired = self.extents().partition_point(|extent| extent.end <= low.get());
        if expired > 0 {
            self.edit().extents.drain(..expired);
        }
        if !self.0.damaged.is_empty() {
            let start = self.extents().first().map_or(u64::MAX, |first| first.base);
            self.edit_damaged(|damaged| damaged.remove_range(Offset::ZERO..Offset(start)));
        }
    }

    fn edit_damaged(&mut self, change: impl FnOnce(&mut OffsetSet)) {
        let mut damaged = self.damaged();
        change(&mut damaged);
        let mut ranges = damaged.to_wire();
        if ranges.len() > DAMAGED_RANGES_MAX {
            ranges = vec![OffsetRange { start: ranges[0].start, end: ranges[ranges.len() - 1].end }];
        }
        if ranges != self.0.damaged {
            self.edit().damaged = ranges;
        }
    }

    fn edit(&mut self) -> &mut RemoteLogState {
        let state = Arc::make_mut(&mut self.0);
        state.version += 1;
        state
    }

    /// The state for a checkpoint. `None` if it has never changed.
    pub(super) fn to_wire(&self) -> Option<RemoteLogState> {
        (self.version() > 0).then(|| RemoteLogState::clone(&self.0))
    }
}

fn offsets(range: OffsetRange) -> Range<Offset> {
    Offset(range.start)..Offset(range.end)
}

impl From<RemoteLogState> for RemoteLog {
    fn from(state: RemoteLogState) -> Self {
        Self(Arc::new(state))
    }
}
