//! The division of a data node's partitions among its shards.

use crate::ids::RaftGroupId;

/// One of the event loops of a data node. Each owns some of the node's replicas, and reports them in its own heartbeats.
/// The number of shards is not stored, so it may differ between nodes and change with a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    index: u32,
    count: u32,
}

impl Default for Shard {
    /// The only shard of its node.
    fn default() -> Self {
        Self { index: 0, count: 1 }
    }
}

impl Shard {
    /// `None` unless `index` is less than `count`.
    #[must_use]
    pub fn new(index: u32, count: u32) -> Option<Self> {
        (index < count).then_some(Self { index, count })
    }

    /// The shards of a node that has `count` of them, the primary first.
    pub fn all(count: u32) -> impl Iterator<Item = Self> {
        (0..count).map(move |index| Self { index, count })
    }

    /// The shard that owns a group on a node with `count` shards, which must be at least 1.
    ///
    /// This is Fibonacci hashing (Knuth, *The Art of Computer Programming*, vol. 3, 6.4). Placement gives a node every
    /// second or third group, for which a remainder would leave shards empty.
    #[must_use]
    pub fn of(group: RaftGroupId, count: u32) -> Self {
        let fraction = group.get().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        Self { index: ((fraction * u64::from(count)) >> 32) as u32, count }
    }

    /// The shard that issued a heartbeat's sequence number. Each counts in steps of `count`, starting from its index.
    #[must_use]
    pub fn of_sequence(seq: u64, count: u32) -> Self {
        Self { index: (seq % u64::from(count)) as u32, count }
    }

    /// Its position, from 0.
    #[must_use]
    pub const fn index(self) -> usize {
        self.index as usize
    }

    /// The number of shards of its node.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.count
    }

    /// Whether it is the first shard, which also does the work that concerns the whole node.
    #[must_use]
    pub const fn is_primary(self) -> bool {
        self.index == 0
    }

    /// Whether the group's replica belongs to this shard.
    #[must_use]
    pub fn owns(self, group: RaftGroupId) -> bool {
        Self::of(group, self.count) == self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_at_any_small_stride_are_spread_over_all_shards() {
        for (count, stride) in (1..=8).flat_map(|count| (1..=6).map(move |stride| (count, stride))) {
            let groups = || (0..120).map(|number| RaftGroupId(2 + number * stride));
            for shard in Shard::all(count) {
                let owned = groups().filter(|group| shard.owns(*group)).count();
                assert!(owned.abs_diff(120 / count as usize) <= 3, "{shard:?}, stride {stride}: {owned}");
            }
        }
    }
}
