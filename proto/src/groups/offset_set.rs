//! A set of offsets, stored as ranges.

use std::ops::Range;

use rangemap::RangeSet;

use crate::ids::Offset;
use crate::v1::OffsetRange;

/// A set of offsets. Adjacent and overlapping ranges are merged, and empty ranges are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetSet(RangeSet<Offset>);

impl OffsetSet {
    /// Adds one offset.
    pub fn insert(&mut self, offset: Offset) {
        self.insert_range(offset..offset.next());
    }

    /// Adds a range.
    pub fn insert_range(&mut self, range: Range<Offset>) {
        if !range.is_empty() {
            self.0.insert(range);
        }
    }

    /// Removes a range.
    pub fn remove_range(&mut self, range: Range<Offset>) {
        if !range.is_empty() {
            self.0.remove(range);
        }
    }

    /// Whether `offset` is in the set.
    #[must_use]
    pub fn contains(&self, offset: Offset) -> bool {
        self.0.contains(&offset)
    }

    /// The first offset at or after `from` that is not in the set.
    #[must_use]
    pub fn first_missing_from(&self, from: Offset) -> Offset {
        self.0.get(&from).map_or(from, |range| range.end)
    }

    /// The parts of `range` that are not in the set, in order.
    #[must_use]
    pub fn missing_in(&self, range: Range<Offset>) -> Vec<Range<Offset>> {
        if range.is_empty() {
            return Vec::new();
        }
        self.0.gaps(&range).collect()
    }

    /// The number of offsets in `range` that are not in the set.
    #[must_use]
    pub fn count_missing_in(&self, range: Range<Offset>) -> u64 {
        self.missing_in(range).iter().map(|part| part.end.get() - part.start.get()).sum()
    }

    /// The ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<Offset>> + '_ {
        self.0.iter().cloned()
    }

    /// The number of ranges.
    #[must_use]
    pub fn range_count(&self) -> usize {
        self.0.len()
    }

    /// The number of offsets.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.ranges().map(|range| range.end.get() - range.start.get()).sum()
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges as protobuf.
    #[must_use]
    #[doc(hidden)]
    pub fn to_wire(&self) -> Vec<OffsetRange> {
        self.ranges().map(|range| OffsetRange { start: range.start.get(), end: range.end.get() }).collect()
    }

    /// The union of protobuf ranges.
    #[must_use]
    #[doc(hidden)]
    pub fn from_wire(ranges: &[OffsetRange]) -> Self {
        let mut set = Self::default();
        ranges.iter().for_each(|range| set.insert_range(Offset(range.start)..Offset(range.end)));
        set
    }
}
