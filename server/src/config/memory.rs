//! The memory budgets of a data node. Each defaults to a share of the memory that the node may use.
//!
//! When all are full they take about 28 % of it, most of that for idempotency keys. The rest is left to the fixed
//! buffers and to the page cache, from which consumers read.

use std::sync::LazyLock;

use quorate_host::config::{Setting, Source};
use quorate_host::memory::{memory_limit, MemoryLimit};
use serde::{Deserialize, Serialize};

use super::ServerConfig;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// Less memory counts as this much, because every queue must hold a few of the largest batches.
const MIN_MEMORY: u64 = 2 * GIB;

/// Read once, so that all budgets of a process agree.
static DETECTED: LazyLock<MemoryLimit> =
    LazyLock::new(|| memory_limit().unwrap_or(MemoryLimit { bytes: MIN_MEMORY, origin: "assumed" }));

/// The table `[memory]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemoryConfig {
    /// The memory from which the unset budgets are derived. Default: the host's, or the control group's limit.
    pub bytes: Option<u64>,
    /// Bytes of publishes, from all connections, that wait for the core. Large requests that are still being received
    /// get as much again. At the limit, sockets pause for up to 300 ms, and then requests are refused with `BUSY`.
    pub queued_request_max_bytes: Option<u64>,
    /// Bytes of unsent fetch responses on all connections. Responses get smaller as the limit is approached. Batches
    /// too large for that get as much again. When that is used up too, connections that have read nothing for 1 s are
    /// closed.
    pub unsent_response_max_bytes: Option<u64>,
    /// Total size of the tail caches, which keep the newest records of each led partition in memory.
    pub tail_cache_bytes: Option<u64>,
    /// Size of the block cache for catch-up reads. Each MiB serves about ten readers. With more readers, or with
    /// records above 64 KiB, blocks are read more than once.
    pub catch_up_cache_bytes: Option<u64>,
    /// Bytes that may be queued for the storage thread before publishes are refused with `BUSY`.
    pub storage_queue_bytes: Option<u64>,
}

/// The budgets in effect. [`ServerConfig`] documents each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudgets {
    limit: MemoryLimit,
    /// By default 4 MiB per GiB.
    pub queued_request_max_bytes: u64,
    /// By default 8 MiB per GiB.
    pub unsent_response_max_bytes: u64,
    /// By default 8 MiB per GiB.
    pub tail_cache_bytes: u64,
    /// By default 16 MiB per GiB.
    pub catch_up_cache_bytes: u64,
    /// By default 8 MiB per GiB.
    pub storage_queue_bytes: u64,
    /// By default 25 million keys, or 215 MiB, per GiB.
    pub node_keys_max: u64,
}

impl MemoryBudgets {
    pub(super) fn of(config: &ServerConfig) -> Self {
        let limit = config.memory.bytes.map_or_else(|| *DETECTED, |bytes| MemoryLimit { bytes, origin: "configured" });
        // A host reports a little less than its nominal size, so round to the nearest GiB.
        let gibibytes = limit.bytes.max(MIN_MEMORY).saturating_add(GIB / 2) / GIB;
        let share = |configured: Option<u64>, per_gibibyte: u64| configured.unwrap_or(gibibytes * per_gibibyte);
        Self {
            limit,
            queued_request_max_bytes: share(config.memory.queued_request_max_bytes, 4 * MIB),
            unsent_response_max_bytes: share(config.memory.unsent_response_max_bytes, 8 * MIB),
            tail_cache_bytes: share(config.memory.tail_cache_bytes, 8 * MIB),
            catch_up_cache_bytes: share(config.memory.catch_up_cache_bytes, 16 * MIB),
            storage_queue_bytes: share(config.memory.storage_queue_bytes, 8 * MIB),
            node_keys_max: share(config.node_keys_max, 25_000_000),
        }
    }

    /// Fills in the value and the source of each budget that is not configured, for display.
    pub fn complete(&self, settings: &mut [Setting]) {
        let source = format!("{:.1} GiB of {} memory", self.limit.bytes as f64 / GIB as f64, self.limit.origin);
        for setting in settings.iter_mut().filter(|setting| setting.value.is_none()) {
            let value = match setting.key.as_str() {
                "memory.bytes" => self.limit.bytes,
                "memory.queued_request_max_bytes" => self.queued_request_max_bytes,
                "memory.unsent_response_max_bytes" => self.unsent_response_max_bytes,
                "memory.tail_cache_bytes" => self.tail_cache_bytes,
                "memory.catch_up_cache_bytes" => self.catch_up_cache_bytes,
                "memory.storage_queue_bytes" => self.storage_queue_bytes,
                "node_keys_max" => self.node_keys_max,
                _ => continue,
            };
            (setting.value, setting.source) = (Some(value.to_string()), Source::Host(source.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_follow_the_memory_unless_they_are_configured() {
        let with = |bytes| ServerConfig {
            memory: MemoryConfig { bytes: Some(bytes), tail_cache_bytes: Some(7), ..Default::default() },
            ..Default::default()
        };
        for (bytes, cache) in [(0, 32 * MIB), (8 * GIB - 300 * MIB, 128 * MIB), (64 * GIB, GIB)] {
            let budgets = with(bytes).memory();
            assert_eq!((budgets.catch_up_cache_bytes, budgets.tail_cache_bytes), (cache, 7));
        }
        assert_eq!(ServerConfig::default().memory().limit, memory_limit().expect("Linux has /proc"));
    }
}
