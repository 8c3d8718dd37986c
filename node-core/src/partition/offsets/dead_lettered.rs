//! The records whose dead letters are unsettled (protocol T6). A recovery delivers them again, because the dead-letter
//! topic is lost with its cluster, or was uploaded at other times than this partition.

use std::collections::BTreeMap;

use quorate_proto::groups::{GroupName, OffsetSet};
use quorate_proto::internal::DeadLetteredOffsets;
use quorate_proto::v1::OffsetRange;

/// Beyond this many ranges in a partition, a group's oldest two are joined. A recovery then repeats the records between.
const RANGES_MAX: usize = 50_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DeadLettered(BTreeMap<GroupName, OffsetSet>);

impl DeadLettered {
    pub(super) fn insert(&mut self, group: &GroupName, offsets: &OffsetSet) {
        let is_full = self.0.values().map(OffsetSet::range_count).sum::<usize>() >= RANGES_MAX;
        let own = self.0.entry(group.clone()).or_default();
        offsets.ranges().for_each(|range| own.insert_range(range));
        let oldest_two = own.ranges().next().zip(own.ranges().nth(1));
        if let Some((first, second)) = oldest_two.filter(|_| is_full) {
            own.insert_range(first.end..second.start);
        }
    }

    /// These records are requeued, discarded or acknowledged.
    pub(super) fn remove(&mut self, group: &GroupName, offsets: &OffsetSet) {
        let Some(own) = self.0.get_mut(group) else { return };
        offsets.ranges().for_each(|range| own.remove_range(range));
        if own.is_empty() {
            self.remove_group(group);
        }
    }

    pub(super) fn remove_group(&mut self, group: &GroupName) {
        self.0.remove(group);
    }

    pub(super) fn of(&self, group: &GroupName) -> Vec<OffsetRange> {
        self.0.get(group).map(OffsetSet::to_wire).unwrap_or_default()
    }

    pub(super) fn to_wire(&self) -> Vec<DeadLetteredOffsets> {
        self.0.keys().map(|group| DeadLetteredOffsets { group: group.to_string(), offsets: self.of(group) }).collect()
    }

    /// `None` if a group's name is invalid.
    pub(super) fn from_wire(stored: &[DeadLetteredOffsets]) -> Option<Self> {
        let group = |one: &DeadLetteredOffsets| {
            Some((GroupName::parse_or_cursor(&one.group).ok()?, OffsetSet::from_wire(&one.offsets)))
        };
        stored.iter().map(group).collect::<Option<_>>().map(Self)
    }
}
