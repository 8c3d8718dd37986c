//! The figures that the shards of a node tell each other. None of them is needed for safety.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::Shard;
use quorate_proto::time::BootTime;

use super::summary::ShardSummary;
use crate::node::limits::load::Usage;
use crate::node::peers::Peers;

/// The interval between two summaries. A peer counts as reachable for several times as long.
const INTERVAL: Duration = Duration::from_millis(250);

/// Sends this shard's summaries, and keeps those of the others.
#[derive(Debug)]
pub(crate) struct ShardExchange {
    shard: Shard,
    next_summary: BootTime,
    /// The idempotency keys of the other shards: all of them, and those that topics guarantee.
    keys: BTreeMap<usize, (u64, u64)>,
}

impl ShardExchange {
    pub(crate) fn new(shard: Shard, now: BootTime) -> Self {
        Self { shard, next_summary: if shard.count() > 1 { now } else { BootTime::MAX }, keys: BTreeMap::new() }
    }

    /// When the next summary is due.
    pub(crate) fn deadline(&self) -> BootTime {
        self.next_summary
    }

    /// Returns a summary if one is due.
    pub(crate) fn on_tick(&mut self, usage: Usage, peers: &mut Peers, now: BootTime) -> Option<ShardSummary> {
        if now < self.next_summary {
            return None;
        }
        self.next_summary = now + INTERVAL;
        Some(ShardSummary {
            from: self.shard,
            keys: usage.keys,
            guaranteed_keys: usage.guaranteed_keys,
            last_heard: peers.last_heard().iter().map(|(node, at)| (*node, *at)).collect(),
            received_bytes: peers.take_received_bytes(),
        })
    }

    pub(crate) fn on_summary(&mut self, summary: ShardSummary, peers: &mut Peers) {
        self.keys.insert(summary.from.index(), (summary.keys, summary.guaranteed_keys));
        peers.merge(summary.last_heard, summary.received_bytes);
    }

    /// This shard's part of the node's limit on idempotency keys: whatever the others leave, and at least an equal
    /// share. So no window shrinks while the node is within its limit (protocol I7).
    pub(crate) fn key_limit(&self, node_limit: u64) -> u64 {
        let others: u64 = self.keys.values().map(|(keys, _)| keys).sum();
        node_limit.saturating_sub(others).max(node_limit / u64::from(self.shard.count()))
    }

    /// The guaranteed keys that the other shards store.
    pub(crate) fn other_guaranteed_keys(&self) -> u64 {
        self.keys.values().map(|(_, guaranteed)| guaranteed).sum()
    }
}
