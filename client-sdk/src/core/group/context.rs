//! What all parts of a member share: its settings, the time, its memory budget and its outgoing effects.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_proto::groups::GroupName;
use quorate_proto::ids::{ClusterId, Offset, PartitionNo, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::config::GroupConfig;
use super::effect::{Effect, Request, RequestId};
use super::event::GroupEvent;
use crate::core::backoff::Jitter;
use crate::core::routes::TopicRoutes;

/// The memory that all partitions use together, in bytes.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The limit for `prefetched`, and also for `held`.
    pub limit: usize,
    /// The part of `limit` that one partition may use.
    pub share: usize,
    pub prefetched: usize,
    /// The expected size of the responses to fetches in flight.
    pub reserved: usize,
    pub held: usize,
}

impl Memory {
    pub fn can_fetch(&self) -> bool {
        self.prefetched + self.reserved < self.limit
    }
}

#[derive(Debug)]
pub(super) struct Context {
    pub now: BootTime,
    pub config: GroupConfig,
    pub group: GroupName,
    pub topic: Arc<TopicRoutes>,
    pub cluster: ClusterId,
    pub memory: Memory,
    pub jitter: Jitter,
    /// At most one record per key may be outstanding.
    pub exclusive_keys: bool,
    /// The record that is being delivered although it has been in flight at several crashes. There is at most one.
    pub suspect: Option<(PartitionNo, Offset)>,
    pub effects: Vec<Effect>,
    requests: BTreeSet<RequestId>,
    last_number: u64,
}

impl Context {
    pub fn new(config: GroupConfig, group: GroupName, topic: Arc<TopicRoutes>, cluster: ClusterId, seed: u64) -> Self {
        let limit = config.buffer_bytes / 2;
        Self {
            now: BootTime::ZERO,
            config,
            group,
            topic,
            cluster,
            memory: Memory { limit, share: limit, ..Memory::default() },
            jitter: Jitter::new(seed),
            exclusive_keys: false,
            suspect: None,
            effects: Vec::new(),
            requests: BTreeSet::new(),
            last_number: 0,
        }
    }

    /// A number that this member has not used before.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn request(&mut self, partition: PartitionNo, request: Request) -> RequestId {
        let id = RequestId { partition, number: self.next_number() };
        self.requests.insert(id);
        self.effects.push(Effect::Request(id, request));
        id
    }

    /// Returns false if the request was cancelled or already answered.
    pub fn complete(&mut self, id: RequestId) -> bool {
        self.requests.remove(&id)
    }

    pub fn cancel(&mut self, id: RequestId) {
        if self.complete(id) {
            self.effects.push(Effect::Cancel(id));
        }
    }

    pub fn cancel_all(&mut self, partition: PartitionNo) {
        let range = RequestId { partition, number: 0 }..=RequestId { partition, number: u64::MAX };
        let ids: Vec<RequestId> = self.requests.range(range).copied().collect();
        ids.into_iter().for_each(|id| self.cancel(id));
    }

    pub fn settle(&mut self, tickets: impl IntoIterator<Item = Ticket>, outcome: &Result<(), Refusal>) {
        self.effects.extend(tickets.into_iter().map(|ticket| Effect::Settled(ticket, outcome.clone())));
    }

    pub fn emit(&mut self, event: GroupEvent) {
        self.effects.push(Effect::Event(event));
    }

    pub fn wire_partition(&self, partition: PartitionNo) -> Option<v1::Partition> {
        let raft_group_id = self.topic.partitions.get(&partition).map_or(0, |route| route.group.get());
        Some(v1::Partition { topic: self.topic.name.to_string(), partition: partition.get(), raft_group_id })
    }

    pub fn refusal(&self, partition: PartitionNo, reason: Reason, what: impl Into<String>, action: &str) -> Refusal {
        Refusal::new(reason, what, format!("group {}, {}/{}", self.group, self.topic.name, partition.get()), action)
    }

    pub fn not_owner(&self, partition: PartitionNo) -> Refusal {
        let action = "continue with the next delivery; the partition's owner receives all unacknowledged records";
        self.refusal(partition, Reason::StaleMember, "this member does not own the partition", action)
    }
}
