//! Bounds the bytes that all leaders of a node together have waiting for the WAL.
//!
//! Votes, heartbeat tokens and heartbeat responses queue behind records in the WAL (W1, B4). A thousand partitions,
//! each within its own limit, can make that queue seconds long. A disk that is merely busy would then cost every
//! leadership. So publishes that do not fit wait before they are proposed.
//!
//! ```text
//!   admitted ─► within the partition's share of the window? ───────────────────────► proposed
//!                 └ no ─► window not full, and the queue empty? ─ no ─► queued (FIFO) ──┘
//! ```
//! The local flush frees the window, so a partition without a majority holds none of it. Appends from other leaders
//! are limited by the shell, which stops reading them.

use std::collections::VecDeque;

use quorate_proto::ids::RaftGroupId;

use crate::node::config::NodeLimits;
use crate::node::limits::load::Usage;

/// How many bytes a partition may propose now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// The free part of the window.
    free: u64,
    /// A partition with at most this many pending bytes may propose even if the window is full.
    share: u64,
}

impl Allowance {
    /// The allowance of a partition that no other is ahead of.
    pub(crate) fn new(limits: &NodeLimits, node_usage: Usage, partitions: usize) -> Self {
        let window = limits.node_unflushed_bytes;
        Self { free: window.saturating_sub(node_usage.unflushed_bytes), share: window / partitions as u64 }
    }

    /// The unflushed bytes at which a partition must stop proposing, given what it has now.
    pub(crate) fn max_unflushed(self, pending_bytes: u64, unflushed_bytes: u64) -> u64 {
        if pending_bytes <= self.share {
            u64::MAX
        } else {
            unflushed_bytes.saturating_add(self.free)
        }
    }
}

/// The partitions that wait for the window, each at most once.
#[derive(Debug, Default)]
pub(crate) struct WalWindowQueue(VecDeque<RaftGroupId>);

impl WalWindowQueue {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push(&mut self, group: RaftGroupId) {
        self.0.push_back(group);
    }

    /// Takes the first partition, unless the window is full.
    pub(crate) fn pop(&mut self, allowance: Allowance) -> Option<RaftGroupId> {
        (allowance.free > 0).then(|| self.0.pop_front())?
    }

    /// What remains of `allowance` for a partition that must not overtake the queue.
    pub(crate) fn behind_queue(&self, allowance: Allowance) -> Allowance {
        Allowance { free: if self.0.is_empty() { allowance.free } else { 0 }, ..allowance }
    }

    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        self.0.retain(|queued| *queued != group);
    }
}
