//! How much of a bounded queue one partition or one priority may fill.

use quorate_proto::batch::Priority;

/// One part in this many of each node-wide queue is reserved for partitions that have little in it.
const RESERVED: u64 = 4;

/// The level up to which a partition may fill a node-wide queue, if it would then have `own` bytes in it. A stuck or
/// flooded partition thus leaves capacity for the others. This is sharing with a minimum allocation (Kamoun and
/// Kleinrock, *Analysis of Shared Finite Storage in a Computer Network Node Environment*, 1980).
pub(crate) fn partition_limit(limit: u64, own: u64, partitions: usize) -> u64 {
    let reserved = limit / RESERVED;
    if own <= reserved / partitions as u64 {
        limit
    } else {
        limit - reserved
    }
}

/// The level up to which `priority` may fill a queue. Low priority is refused first, core priority last.
pub(crate) fn priority_limit(limit: u64, priority: Priority) -> u64 {
    match priority {
        Priority::Low => limit / 2,
        Priority::Normal => limit - limit / 10,
        Priority::Core => limit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_gets_its_reserved_share_of_a_full_queue() {
        const LIMIT: u64 = 64 << 20;
        for (partitions, batch) in [(2, 1 << 20), (100, 1 << 20), (100, 50_000), (1_000, 3 << 20), (1_000, 999)] {
            let mut used = 0;
            for _ in 1..partitions {
                let mut own = 0;
                while used + batch <= partition_limit(LIMIT, own + batch, partitions) {
                    (used, own) = (used + batch, own + batch);
                }
            }
            let share = LIMIT / 4 / partitions as u64;
            assert!(used + share <= partition_limit(LIMIT, share, partitions), "{partitions} with batches of {batch}");
        }
    }

    #[test]
    fn low_priority_is_refused_first_and_core_last() {
        assert!(priority_limit(100, Priority::Low) < priority_limit(100, Priority::Normal));
        assert!(priority_limit(100, Priority::Normal) < priority_limit(100, Priority::Core));
    }
}
