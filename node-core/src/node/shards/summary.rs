//! What one shard tells the others.

use std::collections::BTreeMap;

use quorate_proto::control::Shard;
use quorate_proto::ids::NodeId;
use quorate_proto::time::BootTime;

/// What one shard knows that concerns the whole node.
#[derive(Clone, Debug)]
pub struct ShardSummary {
    pub(super) from: Shard,
    pub(super) keys: u64,
    pub(super) guaranteed_keys: u64,
    /// When it last heard from each peer.
    pub(super) last_heard: Vec<(NodeId, BootTime)>,
    /// The bytes of log entries that it has received from each peer since its previous summary.
    pub(super) received_bytes: BTreeMap<NodeId, u64>,
}
