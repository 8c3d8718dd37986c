//! What a data node's core is told at its start, and its bounds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::Hello;
use quorate_proto::ids::{GroupId, NodeId};
use quorate_proto::limits::{KEYS_IN_MEMORY, NODE_KEYS_MAX, PARTITIONS_WITH_ALL_KEYS};

use crate::partition::KeyBlock;
use crate::replica::ObserverLoss;
use crate::space::Marks;
use crate::timing::Timing;

/// What a data node's core is told at its start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Who the node is; sent first on every session. Its incarnation is already durable (B1).
    pub hello: Hello,
    /// The observers that the shell holds sessions with.
    pub observers: Vec<NodeId>,
    /// Durations of the protocol.
    pub timing: Timing,
    /// Bounds of queues and logs.
    pub limits: NodeLimits,
    /// Jitter of the election time-outs is drawn from this (the core has no randomness of its own).
    pub seed: u64,
    /// The WAL may have lost flushed entries (B2): replicas opened from it only veto until they caught up.
    pub suspect_log: bool,
    /// Groups whose files are here but whose log is gone: made anew under their old ids they only veto, until they have
    /// caught up with a leader elected since (B2).
    pub lost_groups: BTreeSet<GroupId>,
    /// The newest directory that the node keeps, encoded; empty = none (M5).
    pub directory: Bytes,
    /// The log lost flushed writes, perhaps whole groups: what is not found may have been there (B2).
    pub log_lost: bool,
    /// What leaders do that cannot renew their lease (L6).
    pub observer_loss: ObserverLoss,
    /// Linearizable reads rest on the leader's lease and fence alone (R1), without asking the majority.
    pub lease_reads: bool,
}

/// Every bound of the node's core. All in bytes unless said otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// Publishes admitted and undecided, per partition; beyond it `BUSY`.
    pub partition_pending_bytes: u64,
    /// The same for the whole node: one budget, lowest priority refused first. Its last quarter is for partitions that have little
    /// in it.
    pub node_pending_bytes: u64,
    /// Publishes admitted and undecided, per partition, as a count.
    pub partition_pending_requests: usize,
    /// An entry gathers batches up to this; a larger batch is an entry of its own.
    pub entry_bytes: usize,
    /// Entries proposed and not yet flushed locally; what comes meanwhile gathers.
    pub unflushed_entries: usize,
    /// Entries proposed and not yet committed.
    pub uncommitted_bytes: u64,
    /// Entries of all partitions that are proposed and not yet flushed locally; what comes meanwhile gathers.
    pub node_unflushed_bytes: u64,
    /// Applied log that no checkpoint covers, per partition; beyond it one is asked for.
    pub checkpoint_bytes: u64,
    /// The same summed over the node; beyond it the largest tail is asked for.
    pub node_checkpoint_bytes: u64,
    /// Log that a checkpoint covers and that is kept all the same, per partition: a follower that is a little behind
    /// then needs no snapshot.
    pub retain_bytes: u64,
    /// The same summed over the node: of many partitions each keeps its fair share.
    pub node_retain_bytes: u64,
    /// More is kept for followers that are being served out of the log, until the node keeps so much in all. Where more is published
    /// while a snapshot is on its way, the next one brings what is missing, which is less each time.
    pub node_served_bytes: u64,
    /// A partition that applied anything gets a checkpoint at least this often.
    pub checkpoint_every: Duration,
    /// What lies on a partition's disk is looked at this often, if its records are not kept for ever.
    pub survey_every: Duration,
    /// Bytes waiting in the storage queue of one partition beyond which publishes are refused `BUSY`.
    pub storage_backlog_bytes: u64,
    /// The same for the whole node.
    pub node_storage_backlog_bytes: u64,
    /// Log entries that the whole node keeps in memory besides those not yet applied.
    pub node_cache_bytes: usize,
    /// A leader whose oldest entry waits for so long for room in the log, a flush or a majority refuses low priority; normal after twice and
    /// core after four times that. By default both of the first come before a stalled log costs the leadership (B4).
    pub degraded_after: Duration,
    /// Linearizable reads waiting, per partition.
    pub partition_reads: usize,
    /// Idempotency keys that a partition keeps in memory; older ones of its window are looked up in the key index. By default
    /// the million that every window holds fit, with the table of which some have left already.
    pub partition_keys_in_memory: usize,
    /// The same for the whole node; beyond it each partition has its fair share.
    pub node_keys_in_memory: usize,
    /// Keys that all windows of the node remember together, in memory or in the key index; beyond it the longest are cut.
    pub node_keys_max: u64,
    /// Free space at which the node changes what it does (B5).
    pub marks: Marks,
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
            retain_bytes: 4 * MIB,
            node_retain_bytes: 512 * MIB,
            node_served_bytes: 1_024 * MIB,
            checkpoint_every: Duration::from_secs(30),
            survey_every: Duration::from_secs(10),
            storage_backlog_bytes: 32 * MIB,
            node_storage_backlog_bytes: 64 * MIB,
            node_cache_bytes: 96 << 20,
            degraded_after: Duration::from_millis(400),
            partition_reads: 4_096,
            partition_keys_in_memory: KEYS_IN_MEMORY,
            node_keys_in_memory: KEYS_IN_MEMORY * PARTITIONS_WITH_ALL_KEYS,
            node_keys_max: NODE_KEYS_MAX,
            marks: Marks::default(),
        }
    }
}

/// The machine of a replica as storage recovered it: a `Checkpoint` effect's `state` and the key runs
/// (`AppliedEntry::keys`) up to the same index, oldest first. Runs that blocks of the key index cover may be left out.
#[derive(Clone, Debug, Default)]
pub struct MachineImage {
    /// `PartitionState`, encoded, as in the last `Checkpointed`.
    pub state: Bytes,
    /// The blocks of the key index that `state` names (`partition::key_blocks`), or none.
    pub key_blocks: Vec<Arc<KeyBlock>>,
    /// Key runs of the entries up to it.
    pub key_runs: Vec<Bytes>,
}
