//! The resources that a node's replicas use. While a total is over its limit, each partition gets an equal share.

use quorate_proto::time::BootTime;

use crate::node::config::NodeLimits;
use crate::node::limits::drain_rate::DrainRate;

/// The resources that one replica uses, or the sum over all replicas of the node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Publishes that are admitted and not yet answered.
    pub(crate) pending_bytes: u64,
    /// Entries that are proposed and not flushed locally.
    pub(crate) unflushed_bytes: u64,
    /// Applied entries that no checkpoint covers.
    pub(crate) uncheckpointed_bytes: u64,
    /// Entries that a checkpoint covers and that are retained for followers.
    pub(crate) retained_log_bytes: u64,
    /// Entries in memory.
    pub(crate) cached_log_bytes: usize,
    /// Idempotency keys in the key window, in memory or in the key index.
    pub(crate) keys: u64,
    pub(crate) keys_in_memory: usize,
    /// Keys that the topic guarantees to keep regardless of their age.
    pub(crate) guaranteed_keys: u64,
}

/// The load on the whole node.
#[derive(Debug, Default)]
pub(crate) struct NodeLoad {
    usage: Usage,
    drain_rate: DrainRate,
    /// Bytes queued for the storage thread.
    storage_backlog: u64,
}

impl NodeLoad {
    pub(crate) fn usage(&self) -> Usage {
        self.usage
    }

    /// One replica's usage has changed from `old` to `new`.
    pub(crate) fn update(&mut self, old: Usage, new: Usage) {
        let sum = &mut self.usage;
        sum.pending_bytes = sum.pending_bytes - old.pending_bytes + new.pending_bytes;
        sum.unflushed_bytes = sum.unflushed_bytes - old.unflushed_bytes + new.unflushed_bytes;
        sum.uncheckpointed_bytes = sum.uncheckpointed_bytes - old.uncheckpointed_bytes + new.uncheckpointed_bytes;
        sum.retained_log_bytes = sum.retained_log_bytes - old.retained_log_bytes + new.retained_log_bytes;
        sum.cached_log_bytes = sum.cached_log_bytes - old.cached_log_bytes + new.cached_log_bytes;
        sum.keys = sum.keys - old.keys + new.keys;
        sum.keys_in_memory = sum.keys_in_memory - old.keys_in_memory + new.keys_in_memory;
        sum.guaranteed_keys = sum.guaranteed_keys - old.guaranteed_keys + new.guaranteed_keys;
    }

    pub(crate) fn drain_rate(&self) -> &DrainRate {
        &self.drain_rate
    }

    /// Publishes of this many bytes were applied.
    pub(crate) fn on_completed(&mut self, bytes: u64, now: BootTime) {
        if bytes > 0 {
            self.drain_rate.record(bytes, now);
        }
    }

    pub(crate) fn storage_backlog(&self) -> u64 {
        self.storage_backlog
    }

    pub(crate) fn set_storage_backlog(&mut self, bytes: u64) {
        self.storage_backlog = bytes;
    }

    /// The applied bytes beyond which a partition takes a checkpoint.
    pub(crate) fn checkpoint_threshold(&self, limits: &NodeLimits, partitions: usize) -> u64 {
        if self.usage.uncheckpointed_bytes <= limits.node_checkpoint_bytes {
            return limits.checkpoint_bytes;
        }
        limits.checkpoint_bytes.min(limits.node_checkpoint_bytes / partitions as u64)
    }

    pub(crate) fn has_too_many_keys_in_memory(&self, limits: &NodeLimits) -> bool {
        self.usage.keys_in_memory > limits.node_keys_in_memory
    }

    /// The number of keys that a partition may keep in memory.
    pub(crate) fn max_keys_in_memory(&self, limits: &NodeLimits, partitions: usize) -> usize {
        if !self.has_too_many_keys_in_memory(limits) {
            return limits.partition_keys_in_memory;
        }
        limits.partition_keys_in_memory.min(limits.node_keys_in_memory / partitions)
    }

    /// Each partition's share of the entry cache, if the node caches too much.
    pub(crate) fn entry_cache_share(&self, limits: &NodeLimits, partitions: usize) -> Option<usize> {
        (self.usage.cached_log_bytes > limits.node_cache_bytes).then(|| limits.node_cache_bytes / partitions)
    }
}
