//! Partitioning. A key hashes to a slot, and the directory maps slots to partitions.

use std::str::FromStr;

pub use crate::enums::Partitioner;
use crate::ids::PartitionNo;

/// The number of slots of a topic with the `xxh3` partitioner. Changing it would change the partition of existing keys.
pub const SLOT_COUNT: u32 = 4_096;

#[doc(hidden)]
impl Partitioner {
    /// The name of its hash function in route messages.
    #[must_use]
    pub const fn hash_name(self) -> &'static str {
        match self {
            Self::Xxh3 => "xxh3_64",
            Self::Murmur2 => "murmur2",
        }
    }

    /// The inverse of [`Self::hash_name`].
    #[must_use]
    pub fn from_hash_name(name: &str) -> Option<Self> {
        [Self::Xxh3, Self::Murmur2].into_iter().find(|partitioner| partitioner.hash_name() == name)
    }

    /// The number of slots of a topic with this many partitions. Kafka has no slots, which equals one per partition.
    #[must_use]
    pub const fn slot_count(self, partitions: u32) -> u32 {
        match self {
            Self::Xxh3 => SLOT_COUNT,
            Self::Murmur2 => partitions,
        }
    }

    /// The slot of a record, by its record key or else its idempotency key. `None` if it has neither and may go to any
    /// partition, or if `slot_count` is 0.
    #[must_use]
    pub fn slot_of(self, record_key: Option<&[u8]>, idempotency_key: Option<&[u8]>, slot_count: u32) -> Option<u32> {
        let key = record_key.or(idempotency_key.filter(|key| !key.is_empty()))?;
        let hash = match self {
            Self::Xxh3 => xxhash_rust::xxh3::xxh3_64(key),
            Self::Murmur2 => (murmur2::murmur2(key, murmur2::KAFKA_SEED) & 0x7fff_ffff).into(),
        };
        hash.checked_rem(slot_count.into()).map(|slot| slot as u32)
    }

    /// The first slot of `partition` in a topic of `count` partitions. Each partition has one contiguous range of slots.
    ///
    /// # Panics
    /// If `count` is 0.
    #[must_use]
    pub fn first_slot(self, partition: u32, count: u32) -> u32 {
        (u64::from(self.slot_count(count)) * u64::from(partition.min(count)) / u64::from(count)) as u32
    }

    /// The partition of a record in a topic of `count` partitions. `None` as for [`Self::slot_of`].
    #[must_use]
    pub fn partition_of(self, key: Option<&[u8]>, idempotency_key: Option<&[u8]>, count: u32) -> Option<PartitionNo> {
        self.slot_of(key, idempotency_key, self.slot_count(count)).map(|slot| self.owner_of(slot, count))
    }

    /// The inverse of [`Self::first_slot`].
    fn owner_of(self, slot: u32, count: u32) -> PartitionNo {
        let slots = u64::from(self.slot_count(count));
        PartitionNo((((u64::from(slot) + 1) * u64::from(count)).saturating_sub(1) / slots) as u32)
    }
}

#[doc(hidden)]
impl FromStr for Partitioner {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = [Self::Xxh3, Self::Murmur2].into_iter().find(|partitioner| partitioner.to_string() == text);
        known.ok_or("the partitioners are xxh3 and murmur2")
    }
}

#[cfg(test)]
mod tests {
    use super::Partitioner::{Murmur2, Xxh3};
    use super::*;

    #[test]
    fn every_slot_lies_in_the_range_of_its_partition() {
        for (partitioner, count) in [1, 2, 3, 7, 1_000, 4_096].into_iter().flat_map(|n| [(Xxh3, n), (Murmur2, n)]) {
            for slot in 0..partitioner.slot_count(count) {
                let partition = partitioner.owner_of(slot, count).get();
                let first = |partition| partitioner.first_slot(partition, count);
                assert!((first(partition)..first(partition + 1)).contains(&slot));
            }
        }
    }

    #[test]
    fn slots_are_the_documented_hash() {
        // XXH3-64 of the empty input with seed 0 is 2d06800538d394c2.
        assert_eq!(Xxh3.slot_of(Some(b""), None, SLOT_COUNT), Some(0x4c2));
    }

    #[test]
    fn murmur2_agrees_with_the_java_client() {
        // Kafka's `Utils.murmur2` gives -973932308 and 479470107.
        assert_eq!(Murmur2.slot_of(Some(b"21"), None, u32::MAX), Some((-973_932_308_i32 & i32::MAX) as u32));
        assert_eq!(Murmur2.partition_of(Some(b"abc"), None, 1_000), Some(PartitionNo(107)));
    }

    #[test]
    fn the_guide_for_other_languages_has_correct_test_vectors() {
        let page = include_str!("../../docs/guides/other-languages.md");
        let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| `\"")).collect();
        assert!(!rows.is_empty(), "the page has no test vectors");
        for row in rows {
            let key = row.split('"').nth(1).expect("the key is quoted");
            let hash = xxhash_rust::xxh3::xxh3_64(key.as_bytes());
            let slot = Xxh3.slot_of(Some(key.as_bytes()), None, SLOT_COUNT).expect("has a key");
            let partition = Xxh3.owner_of(slot, 3).get();
            assert_eq!(row, format!("| `\"{key}\"` | `{hash:016x}` | {slot} | {partition} |"));
        }
    }

    #[test]
    fn the_record_key_wins_over_the_idempotency_key() {
        let slot =
            |key: Option<&str>, id: Option<&str>| Xxh3.slot_of(key.map(str::as_bytes), id.map(str::as_bytes), 99);
        assert_eq!(slot(Some("a"), Some("b")), slot(Some("a"), None));
        assert_eq!(slot(None, Some("b")), slot(Some("b"), None));
        assert_eq!(slot(None, Some("")), None);
        assert!(slot(Some(""), None).is_some());
    }
}
