//! The configuration and the limits of a data node's core.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::replica::ObserverLoss;
use quorate_consensus::space::DiskThresholds;
use quorate_consensus::timing::Timing;
use quorate_proto::control::{Hello, Shard};
use quorate_proto::ids::{NodeId, RaftGroupId};
use quorate_proto::limits::{IN_MEMORY_KEY_WINDOWS, KEYS_IN_MEMORY, NODE_KEYS_MAX};

use crate::partition::KeyBlock;

/// The configuration of a data node's core.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's identity, sent first in every session. Its incarnation is already durable (B1).
    pub hello: Hello,
    /// The shard that this core is. [`Self::for_shard`] sets it.
    pub shard: Shard,
    /// The observers that the shell holds sessions with.
    pub observers: Vec<NodeId>,
    /// The protocol's timeouts and intervals.
    pub timing: Timing,
    /// Limits on queues, logs and memory.
    pub limits: NodeLimits,
    /// Seeds the jitter of election timeouts. The core has no other randomness.
    pub seed: u64,
    /// The WAL may have lost flushed entries (B2). Replicas opened from it veto elections until they have caught up.
    pub suspect_log: bool,
    /// Groups that have files here but no log. They are recreated under their old IDs, and veto elections until they
    /// have caught up with a leader that was elected since (B2).
    pub lost_groups: BTreeSet<RaftGroupId>,
    /// The node's encoded copy of the directory; empty if it has none (M5).
    pub cached_directory: Bytes,
    /// The WAL lost flushed writes, perhaps whole groups. Any group that is missing may have been here (B2).
    pub log_lost: bool,
    /// What a leader does when it cannot renew its lease (L6).
    pub observer_loss: ObserverLoss,
    /// Linearizable reads rely on the leader's lease and fence instead of a round trip to the majority (R1).
    pub lease_reads: bool,
}

impl NodeConfig {
    /// Derives one shard's configuration from that of the whole node.
    #[must_use]
    pub fn for_shard(&self, shard: Shard) -> Self {
        Self {
            shard,
            seed: self.seed.wrapping_add(shard.index() as u64),
            limits: self.limits.per_shard(shard.count()),
            cached_directory: if shard.is_primary() { self.cached_directory.clone() } else { Bytes::new() },
            ..self.clone()
        }
    }
}

/// The limits of a data node's core, in bytes unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// Pending (admitted and unanswered) publishes per partition. Further ones are refused with `BUSY`.
    pub partition_pending_bytes: u64,
    /// Pending publishes of the whole node. The lowest priority is refused first. The last quarter is reserved for
    /// partitions that have little pending.
    pub node_pending_bytes: u64,
    /// The number of pending publishes per partition.
    pub partition_pending_requests: usize,
    /// The size up to which batches are combined into one entry. A larger batch gets an entry of its own.
    pub entry_bytes: usize,
    /// The number of entries per partition that are proposed and not flushed locally. Further publishes queue up.
    pub unflushed_entries: usize,
    /// Entries per partition that are proposed and not committed.
    pub uncommitted_bytes: u64,
    /// Entries of all partitions that are proposed and not flushed locally: the WAL window.
    pub node_unflushed_bytes: u64,
    /// A partition takes a checkpoint once it has applied this much since the last one.
    pub checkpoint_bytes: u64,
    /// The same for the whole node. Beyond it, every partition with more than an equal share takes a checkpoint.
    pub node_checkpoint_bytes: u64,
    /// Checkpointed log that each partition retains, so that a slightly lagging follower needs no snapshot.
    pub retained_log_bytes: u64,
    /// The same for the whole node. Each partition retains at most an equal share.
    pub node_retained_log_bytes: u64,
    /// The node retains up to this much log in total for followers that are catching up. A follower that needs more
    /// gets another, smaller, incremental snapshot.
    pub node_catch_up_log_bytes: u64,
    /// A partition that has applied anything takes a checkpoint at least this often.
    pub checkpoint_interval: Duration,
    /// The shortest interval between two retention checks of a partition.
    pub retention_check_interval: Duration,
    /// The storage queue of one partition. Beyond it, publishes are refused with `BUSY`.
    pub storage_backlog_bytes: u64,
    /// The same for the whole node.
    pub node_storage_backlog_bytes: u64,
    /// The entry cache of the whole node, not counting entries that are still to be applied.
    pub node_cache_bytes: usize,
    /// A leader refuses low priority once its oldest entry has waited this long for the WAL window, a flush or a
    /// majority. It refuses normal priority after twice as long, and core priority after four times. By default the
    /// first two happen before a stalled WAL ends the leadership (B4).
    pub degraded_after: Duration,
    /// The number of pending linearizable reads per partition.
    pub partition_reads: usize,
    /// The number of idempotency keys that a partition keeps in memory. Older ones are looked up in the key index. The
    /// default fits the million keys that a window guarantees, plus one partly expired table.
    pub partition_keys_in_memory: usize,
    /// The same for the whole node. Beyond it, each partition gets an equal share.
    pub node_keys_in_memory: usize,
    /// The number of keys in all key windows of the node, in memory or in the key index. Beyond it, the longest windows
    /// shrink.
    pub node_keys_max: u64,
    /// The thresholds of free disk space (B5).
    pub disk_thresholds: DiskThresholds,
    /// The intervals and sizes of tiered storage.
    pub tiering: TieringLimits,
}

impl Default for NodeLimits {
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        Self {
            partition_pending_bytes: 32 * MIB,
            node_pending_bytes: 64 * MIB,
            partition_pending_requests: 65_536,
            entry_bytes: 512 * 1024,
            unflushed_entries: 2,
            uncommitted_bytes: 2 * MIB,
            node_unflushed_bytes: 2 * MIB,
            checkpoint_bytes: 8 * MIB,
            node_checkpoint_bytes: 128 * MIB,
            retained_log_bytes: 4 * MIB,
            node_retained_log_bytes: 512 * MIB,
            node_catch_up_log_bytes: 1_024 * MIB,
            checkpoint_interval: Duration::from_secs(30),
            retention_check_interval: Duration::from_secs(10),
            storage_backlog_bytes: 32 * MIB,
            node_storage_backlog_bytes: 64 * MIB,
            node_cache_bytes: 96 << 20,
            degraded_after: Duration::from_millis(400),
            partition_reads: 4_096,
            partition_keys_in_memory: KEYS_IN_MEMORY,
            node_keys_in_memory: KEYS_IN_MEMORY * IN_MEMORY_KEY_WINDOWS,
            node_keys_max: NODE_KEYS_MAX,
            disk_thresholds: DiskThresholds::default(),
            tiering: TieringLimits::default(),
        }
    }
}

impl NodeLimits {
    /// Divides the node-wide limits among `count` shards, but leaves each enough for one busy partition.
    ///
    /// Three limits stay whole. Each shard has `node_pending_bytes`, because that queue exists to keep its thread busy.
    /// The storage queue and the idempotency keys are counted across the shards.
    fn per_shard(&self, count: u32) -> Self {
        let divide = |node: u64, partition: u64| (node / u64::from(count)).max(partition.min(node));
        let divide_size = |node: usize, partition: usize| divide(node as u64, partition as u64) as usize;
        let unflushed = (self.entry_bytes * self.unflushed_entries) as u64;
        Self {
            node_unflushed_bytes: divide(self.node_unflushed_bytes, unflushed),
            node_checkpoint_bytes: divide(self.node_checkpoint_bytes, self.checkpoint_bytes),
            node_retained_log_bytes: divide(self.node_retained_log_bytes, 0),
            node_catch_up_log_bytes: divide(self.node_catch_up_log_bytes, 0),
            node_cache_bytes: divide_size(self.node_cache_bytes, quorate_consensus::replica::CACHE_BYTES),
            node_keys_in_memory: divide_size(self.node_keys_in_memory, self.partition_keys_in_memory),
            ..self.clone()
        }
    }
}

/// A state machine as storage recovered it: the `state` of a `Checkpoint` effect, and the key runs
/// (`AppliedEntry::keys`) up to the same index. Runs that blocks of the key index cover may be left out.
#[derive(Clone, Debug, Default)]
pub struct StateMachineImage {
    /// The encoded `PartitionState` of the last durable checkpoint.
    pub state: Bytes,
    /// The blocks of the key index that `state` names (`partition::key_blocks`), or none.
    pub key_blocks: Vec<Arc<KeyBlock>>,
    /// The key runs of the entries up to the checkpoint, oldest first.
    pub key_runs: Vec<Bytes>,
}

/// The intervals and sizes of tiered storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TieringLimits {
    /// A segment is sealed once its first record is this old. Group offsets reach the bucket at the same interval.
    pub roll_interval: Duration,
    /// The delay after a failed upload.
    pub retry_delay: Duration,
    /// A leader looks for orphaned and missing objects when it takes over, and then at this interval.
    pub sweep_interval: Duration,
    /// The number of segments in a page.
    pub page_segments: usize,
}

impl Default for TieringLimits {
    fn default() -> Self {
        Self {
            roll_interval: Duration::from_secs(300),
            retry_delay: Duration::from_secs(2),
            sweep_interval: Duration::from_secs(3_600),
            page_segments: 128,
        }
    }
}
