//! Partitioning. A key hashes to a slot, and the directory maps slots to partitions.

use std::fmt;

use crate::ids::PartitionNo;

/// The number of slots per topic. Changing it would change the partition of existing keys.
pub const SLOT_COUNT: u16 = 4_096;

/// Name of the hash in route messages.
pub const SLOT_HASH: &str = "xxh3_64";

/// One of [`SLOT_COUNT`] slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u16);

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}", self.0)
    }
}

/// Slot of a key: `xxh3_64(key) mod 4096`, seed 0.
#[must_use]
pub fn slot_of(key: &[u8]) -> Slot {
    Slot((xxhash_rust::xxh3::xxh3_64(key) % u64::from(SLOT_COUNT)) as u16)
}

/// The slot of a record, by its record key or else its idempotency key. `None` if it has neither and may go to any
/// partition.
#[must_use]
pub fn slot_of_record(record_key: Option<&[u8]>, idempotency_key: Option<&[u8]>) -> Option<Slot> {
    record_key.or(idempotency_key.filter(|key| !key.is_empty())).map(slot_of)
}

/// The first slot of `partition` in a topic of `count` partitions. Each partition has one contiguous range of slots.
///
/// # Panics
/// If `count` is 0.
#[must_use]
pub fn first_slot(partition: u32, count: u32) -> u32 {
    (u64::from(SLOT_COUNT) * u64::from(partition.min(count)) / u64::from(count)) as u32
}

/// The partition whose range holds `slot`, in a topic of `count` partitions. The inverse of [`first_slot`].
#[must_use]
pub fn partition_of(slot: Slot, count: u32) -> PartitionNo {
    PartitionNo((((u64::from(slot.0) + 1) * u64::from(count)).saturating_sub(1) / u64::from(SLOT_COUNT)) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_lies_in_the_range_of_its_partition() {
        for count in [1, 2, 3, 7, 1_000, 4_096] {
            for slot in 0..SLOT_COUNT {
                let partition = partition_of(Slot(slot), count).get();
                assert!((first_slot(partition, count)..first_slot(partition + 1, count)).contains(&slot.into()));
            }
        }
    }

    #[test]
    fn slots_are_the_documented_hash() {
        // XXH3-64 of the empty input with seed 0 is 2d06800538d394c2.
        assert_eq!(slot_of(b""), Slot((0x2d06_8005_38d3_94c2_u64 % 4096) as u16));
    }

    #[test]
    fn the_guide_for_other_languages_has_correct_test_vectors() {
        let page = include_str!("../../docs/guides/other-languages.md");
        let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| `\"")).collect();
        assert!(!rows.is_empty(), "the page has no test vectors");
        for row in rows {
            let key = row.split('"').nth(1).expect("the key is quoted");
            let (hash, slot) = (xxhash_rust::xxh3::xxh3_64(key.as_bytes()), slot_of(key.as_bytes()));
            let partition = partition_of(slot, 3).get();
            assert_eq!(row, format!("| `\"{key}\"` | `{hash:016x}` | {} | {partition} |", slot.0));
        }
    }

    #[test]
    fn the_record_key_wins_over_the_idempotency_key() {
        assert_eq!(slot_of_record(Some(b"a"), Some(b"b")), Some(slot_of(b"a")));
        assert_eq!(slot_of_record(None, Some(b"b")), Some(slot_of(b"b")));
        assert_eq!(slot_of_record(None, Some(b"")), None);
        assert_eq!(slot_of_record(Some(b""), None), Some(slot_of(b"")));
    }
}
