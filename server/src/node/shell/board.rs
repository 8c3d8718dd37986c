//! The status that each shard leaves for the primary, which drains the node, throttles reads and exports the metrics.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_node_core::node::shards::LogTrust;
use quorate_node_core::node::NodeStatus;
use quorate_proto::control::Shard;
use quorate_proto::time::BootTime;

use crate::node::metrics::LagSample;
use crate::read::catch_up::LatencySum;

/// The status of one shard.
#[derive(Default)]
pub struct ShardStatus {
    // Updated after every event-loop iteration.
    pub commits: LatencySum,
    pub has_publishes: bool,
    pub is_deleting: bool,
    /// It has begun to drain, so `core` is updated after every iteration too.
    pub is_draining: bool,
    // Updated once a second.
    pub sampled_at: BootTime,
    pub core: NodeStatus,
    pub log_trust: LogTrust,
    pub group_lag: LagSample,
}

/// The statuses of all shards. Clones share them.
#[derive(Clone)]
pub struct StatusBoard(Arc<[Mutex<ShardStatus>]>);

impl StatusBoard {
    pub fn new(count: u32) -> Self {
        Self((0..count).map(|_| Mutex::default()).collect())
    }

    /// Whether a suspect WAL can be trusted again (protocol B2).
    pub fn all_logs_trusted(&self) -> bool {
        LogTrust::holds_for_node(&self.all().map(|shard| shard.log_trust).collect::<Vec<_>>())
    }

    pub fn of(&self, shard: Shard) -> MutexGuard<'_, ShardStatus> {
        self.0[shard.index()].lock()
    }

    /// Locks one status after the other.
    pub fn all(&self) -> impl Iterator<Item = MutexGuard<'_, ShardStatus>> {
        self.0.iter().map(|status| status.lock())
    }

    /// The state of the whole node.
    pub fn node(&self) -> NodeStatus {
        self.all().fold(NodeStatus { disk_ok: true, ..NodeStatus::default() }, |node, shard| node.merge(&shard.core))
    }
}
