//! Bounds of the whole node, shared out: of many partitions each has its fair part.

use crate::node::core::NodeCore;
use crate::node::hosting::Hosted;
use crate::node::partition_replica::PartitionReplica;
use crate::policy::Policy;

/// What replicas take; together: the node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// Publishes admitted and undecided, bytes.
    pub(crate) pending: u64,
    /// Bytes proposed and not flushed here: they take room in the node's window.
    pub(crate) unflushed: u64,
    /// Applied bytes without checkpoint.
    pub(crate) unchecked: u64,
    /// Idempotency keys in memory.
    pub(crate) keys: usize,
    /// Keys in the windows, wherever they lie.
    pub(crate) remembered: u64,
    /// Those of them that are kept whatever their age.
    pub(crate) promised: u64,
    /// Log entries in memory, bytes.
    pub(crate) log: usize,
    /// Log that checkpoints cover and that is kept for followers, bytes.
    pub(crate) kept: u64,
}

/// This part of each queue of the node is kept for partitions that have little in it.
const RESERVED: u64 = 4;

/// How far one of so many `partitions`, which would have `own` bytes in a queue of the whole node, may fill that queue. Partitions that are
/// stuck or flooded so leave room for the others (case 29): sharing with a minimum allocation (Kamoun and Kleinrock, *Analysis of
/// Shared Finite Storage in a Computer Network Node Environment*, 1980).
pub(crate) fn open_to(limit: u64, own: u64, partitions: usize) -> u64 {
    let reserved = limit / RESERVED;
    if own <= reserved / partitions as u64 {
        limit
    } else {
        limit - reserved
    }
}

impl Totals {
    pub(crate) fn of<P: Policy>(partition: &PartitionReplica<P>) -> Self {
        Self {
            pending: partition.waiting_bytes(),
            unflushed: partition.pipeline.unflushed_bytes(),
            unchecked: partition.checkpoints.tail(),
            keys: partition.machine.keys_in_memory(),
            remembered: partition.machine.key_count() as u64,
            promised: partition.machine.key_count().min(partition.machine.keys_min()) as u64,
            log: partition.replica.cached_bytes(),
            kept: partition.checkpoints.kept(),
        }
    }

    /// One replica took `before` and takes `now`.
    pub(crate) fn change(&mut self, before: Self, now: Self) {
        self.pending = self.pending - before.pending + now.pending;
        self.unflushed = self.unflushed - before.unflushed + now.unflushed;
        self.unchecked = self.unchecked - before.unchecked + now.unchecked;
        self.keys = self.keys - before.keys + now.keys;
        self.remembered = self.remembered - before.remembered + now.remembered;
        self.promised = self.promised - before.promised + now.promised;
        self.log = self.log - before.log + now.log;
        self.kept = self.kept - before.kept + now.kept;
    }
}

impl<P: Policy> NodeCore<P> {
    pub(crate) fn partitions_here(&self) -> usize {
        self.partitions.len().max(1)
    }

    /// Applied log of one partition that no checkpoint covers. While the node's whole tail is over its bound, every partition with
    /// a fair share of it is due.
    pub(crate) fn checkpoint_bound(&self) -> u64 {
        let limits = &self.config.limits;
        if self.totals.unchecked <= limits.node_checkpoint_bytes {
            return limits.checkpoint_bytes;
        }
        limits.checkpoint_bytes.min(limits.node_checkpoint_bytes / self.partitions_here() as u64)
    }

    /// Keys of one partition that may stay in memory. While the node holds more than its bound, each has its fair share.
    pub(crate) fn keys_in_memory_max(&self) -> usize {
        let limits = &self.config.limits;
        if self.totals.keys <= limits.node_keys_in_memory {
            return limits.partition_keys_in_memory;
        }
        limits.partition_keys_in_memory.min(limits.node_keys_in_memory / self.partitions_here())
    }

    /// While all log entries in memory are too much, whoever has more than a fair share of them keeps half of that. Followers that are
    /// farther behind are sent what is read from the log's files.
    pub(crate) fn shed_entries(&mut self) {
        let most = self.config.limits.node_cache_bytes;
        if self.totals.log <= most {
            return;
        }
        let share = most / self.partitions_here();
        for partition in self.partitions.values_mut().filter_map(Hosted::live_mut) {
            let before = Totals::of(partition);
            if before.log > share {
                partition.replica.shrink_cache(share / 2);
                self.totals.change(before, Totals::of(partition));
            }
        }
    }

    /// So many bytes wait for the storage thread, of all partitions.
    pub fn storage_waits(&mut self, bytes: u64) {
        self.storage_queue = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_all_others_take_the_last_partition_has_its_share() {
        const LIMIT: u64 = 64 << 20;
        for (partitions, batch) in [(2, 1 << 20), (100, 1 << 20), (100, 50_000), (1_000, 3 << 20), (1_000, 999)] {
            let mut used = 0;
            for _ in 1..partitions {
                let mut own = 0;
                while used + batch <= open_to(LIMIT, own + batch, partitions) {
                    (used, own) = (used + batch, own + batch);
                }
            }
            let share = LIMIT / 4 / partitions as u64;
            assert!(used + share <= open_to(LIMIT, share, partitions), "{partitions} with batches of {batch}");
        }
    }
}
