//! The shards of a data node's process: their cores and their mailboxes.
//!
//! Each mailbox keeps its order, but the shards run independently, so the next event comes from any of them.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_node_core::node::{shards, NodeConfig, NodeCore, NodeEffect, NodeEvent, NodeStatus, PartitionStatus};
use quorate_node_core::partition::{Digest, Partition};
use quorate_proto::control::Shard;
use quorate_proto::ids::{LogIndex, Offset, PermitEpoch, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::BootTime;

/// The mailboxes of all shards.
#[derive(Debug)]
pub struct Mailboxes {
    count: u32,
    /// An event without a shard waits for the primary, which splits it.
    events: VecDeque<(Option<Shard>, NodeEvent)>,
}

impl Mailboxes {
    /// Empty mailboxes for `count` shards.
    #[must_use]
    pub fn new(count: u32) -> Self {
        Self { count, events: VecDeque::new() }
    }

    /// The number of queued events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Whether no event is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// The queued events, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &NodeEvent> {
        self.events.iter().map(|(_, event)| event)
    }

    /// Posts an event.
    pub fn push_back(&mut self, event: NodeEvent) {
        self.events.push_back((shards::owner(&event, self.count), event));
    }

    /// Takes the next event of the shard with the index `preferred`, or else the oldest one.
    pub fn pop(&mut self, preferred: usize) -> Option<(Shard, NodeEvent)> {
        loop {
            let position = self.events.iter().position(|(shard, _)| shard.map_or(0, Shard::index) == preferred);
            let (shard, event) = self.events.remove(position.unwrap_or(0))?;
            if let Some(shard) = shard {
                return Some((shard, event));
            }
            let mut own = None;
            shards::split(event, self.count, |shard, part| match shard.is_primary() {
                true => own = Some((shard, part)),
                false => self.events.push_back((Some(shard), part)),
            });
            if own.is_some() {
                return own;
            }
        }
    }
}

/// The cores of all shards. The queries are those of [`NodeCore`], which documents them.
#[derive(Debug)]
pub struct Cores(Vec<NodeCore>);

#[allow(missing_docs)]
impl Cores {
    /// Creates `count` cores without replicas.
    #[must_use]
    pub fn new(config: &NodeConfig, count: u32, now: BootTime) -> Self {
        Self(Shard::all(count).map(|shard| NodeCore::new(config.for_shard(shard), now)).collect())
    }

    fn index_of(&self, group: RaftGroupId) -> usize {
        Shard::of(group, self.0.len() as u32).index()
    }

    fn of(&self, group: RaftGroupId) -> &NodeCore {
        &self.0[self.index_of(group)]
    }

    /// The core that owns a group.
    pub fn of_mut(&mut self, group: RaftGroupId) -> &mut NodeCore {
        let index = self.index_of(group);
        &mut self.0[index]
    }

    pub fn handle(&mut self, now: BootTime, shard: Shard, event: NodeEvent, out: &mut Vec<NodeEffect>) {
        self.0[shard.index()].handle(now, event, out);
    }

    /// Hands an event that concerns the whole node to all shards at once.
    pub fn handle_in_all(&mut self, now: BootTime, event: NodeEvent, out: &mut Vec<NodeEffect>) {
        shards::split(event, self.0.len() as u32, |shard, part| self.handle(now, shard, part, out));
    }

    pub fn flush(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        self.0.iter_mut().for_each(|core| core.flush(now, out));
    }

    pub fn config(&self) -> &NodeConfig {
        self.0[0].config()
    }

    pub fn next_deadline(&self) -> BootTime {
        self.0.iter().map(NodeCore::next_deadline).min().unwrap_or(BootTime::MAX)
    }

    pub fn status(&self, now: BootTime) -> NodeStatus {
        self.0[1..].iter().fold(self.0[0].status(now), |node, core| node.merge(&core.status(now)))
    }

    pub fn all_logs_trusted(&self, now: BootTime) -> bool {
        shards::LogTrust::holds_for_node(&self.0.iter().map(|core| core.log_trust(now)).collect::<Vec<_>>())
    }

    pub fn partition(&self, group: RaftGroupId, now: BootTime) -> Option<PartitionStatus> {
        self.of(group).partition(group, now)
    }

    pub fn state_machine(&self, group: RaftGroupId) -> Option<&Partition> {
        self.of(group).state_machine(group)
    }

    pub fn fence_until(&self, group: RaftGroupId, now: BootTime) -> BootTime {
        self.of(group).fence_until(group, now)
    }

    pub fn handoff_elapsed(&self, group: RaftGroupId, now: BootTime) -> Duration {
        self.of(group).handoff_elapsed(group, now)
    }

    pub fn leadership(&self, group: RaftGroupId) -> Option<(Term, PermitEpoch)> {
        self.of(group).leadership(group)
    }

    pub fn term(&self, group: RaftGroupId) -> Option<Term> {
        self.of(group).term(group)
    }

    pub fn voter_sets(&self, group: RaftGroupId) -> Vec<Vec<ReplicaId>> {
        self.of(group).voter_sets(group)
    }

    pub fn voter_sets_at(&self, group: RaftGroupId, index: LogIndex) -> Vec<Vec<ReplicaId>> {
        self.of(group).voter_sets_at(group, index)
    }

    pub fn digest(&self, group: RaftGroupId) -> Option<(Offset, Digest)> {
        self.of(group).digest(group)
    }

    pub fn applied_range(&self, group: RaftGroupId) -> Option<(LogIndex, Offset, Offset)> {
        self.of(group).applied_range(group)
    }
}
