//! [`PartitionOffsets`]: where a partition starts and ends, and how many records lie between two offsets.

use std::ops::Range;

use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::Offset;
use quorate_proto::v1;

/// The offsets of one partition at one time. Offsets may have gaps, so their difference is not a number of records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionOffsets {
    /// The first offset that retention has not deleted.
    pub low_watermark: Offset,
    /// The offset up to which a consumer can read now. Later versions may keep it below `high_watermark`.
    pub readable_end: Offset,
    /// The end of the committed log: the offset that the next record gets.
    pub high_watermark: Offset,
    gaps: OffsetSet,
}

impl PartitionOffsets {
    #[cfg_attr(not(feature = "net"), allow(dead_code))]
    pub(crate) fn from_wire(response: &v1::ListOffsetsResponse) -> Self {
        Self {
            low_watermark: Offset(response.low_watermark),
            readable_end: Offset(response.readable_end),
            high_watermark: Offset(response.high_watermark),
            gaps: OffsetSet::from_wire(&response.gaps),
        }
    }

    /// Returns the number of records in a range of offsets, including those that retention has deleted.
    #[must_use]
    pub fn records_in(&self, offsets: Range<Offset>) -> u64 {
        self.gaps.count_missing_in(offsets)
    }

    /// Returns the offset of the first of the last `count` records before `end`, or the low watermark if fewer are
    /// retained.
    #[must_use]
    pub fn offset_before(&self, end: Offset, mut count: u64) -> Offset {
        if count == 0 {
            return end;
        }
        for run in self.gaps.missing_in(self.low_watermark..end).iter().rev() {
            let records = run.end.get() - run.start.get();
            if count <= records {
                return Offset(run.end.get() - count);
            }
            count -= records;
        }
        self.low_watermark
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_counted_across_gaps() {
        // The retained records are 2, 3, 4, 100 and 101.
        let gaps = [(5, 100), (102, 1 << 32)].map(|(start, end)| v1::OffsetRange { start, end }).into();
        let response = v1::ListOffsetsResponse { low_watermark: 2, readable_end: 1 << 32, gaps, ..Default::default() };
        let offsets = PartitionOffsets::from_wire(&response);
        let end = offsets.readable_end;
        assert_eq!([0, 3, 50, 102].map(|from| offsets.records_in(Offset(from)..end)), [7, 4, 2, 0]);
        assert_eq!(
            [0, 1, 2, 3, 5, 6].map(|count| offsets.offset_before(end, count).get()),
            [1 << 32, 101, 100, 4, 2, 2]
        );
    }
}
