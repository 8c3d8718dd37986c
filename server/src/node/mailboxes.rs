//! The mailboxes of a node's shards, and the choice among them.

use std::sync::Arc;

use quorate_host::event_loop::{mailbox, Mailbox, MailboxSender};
use quorate_host::wal::WalNotice;
use quorate_node_core::node::{shards, NodeEvent};
use quorate_proto::control::Shard;
use quorate_proto::ids::RaftGroupId;

use super::events::ShellEvent;
use crate::broker::{CoreMailbox, CoreRequest};
use crate::storage::StorageIds;

/// Peer connections are not read while this many events are queued for a shard.
const MAILBOX_CAPACITY: usize = 65_536;

/// The sending ends of all shards' mailboxes. It is cheap to clone and usable from any thread.
#[derive(Clone)]
pub(super) struct Mailboxes {
    senders: Arc<[MailboxSender<ShellEvent>]>,
    storage_ids: StorageIds,
}

impl Mailboxes {
    /// Creates `count` mailboxes. Also returns their receiving ends, the primary's first.
    pub fn new(count: u32, storage_ids: StorageIds) -> (Self, Vec<Mailbox<ShellEvent>>) {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| mailbox(MAILBOX_CAPACITY)).unzip();
        (Self { senders: senders.into(), storage_ids }, receivers)
    }

    /// The number of shards.
    pub fn count(&self) -> u32 {
        self.senders.len() as u32
    }

    pub fn of(&self, shard: Shard) -> &MailboxSender<ShellEvent> {
        &self.senders[shard.index()]
    }

    /// Posts an event to the shard that it concerns. An event of the whole node goes to the primary.
    pub fn push(&self, event: ShellEvent) {
        self.senders[self.receiver_of(&event)].push(event);
    }

    /// Like [`Self::push`] for several events, with one wake-up per shard.
    pub fn push_all(&self, events: impl IntoIterator<Item = ShellEvent>) {
        if let [only] = &*self.senders {
            return only.push_all(events);
        }
        let mut batches: Vec<Vec<ShellEvent>> = self.senders.iter().map(|_| Vec::new()).collect();
        events.into_iter().for_each(|event| batches[self.receiver_of(&event)].push(event));
        let batches = self.senders.iter().zip(batches).filter(|(_, batch)| !batch.is_empty());
        batches.for_each(|(sender, batch)| sender.push_all(batch));
    }

    /// Gives each shard its part of an event.
    pub fn broadcast(&self, event: NodeEvent) {
        shards::split(event, self.count(), |shard, part| self.of(shard).push(ShellEvent::Core(part)));
    }

    /// Whether every mailbox accepts further external events.
    pub fn have_capacity(&self) -> bool {
        self.senders.iter().all(MailboxSender::has_capacity)
    }

    fn receiver_of(&self, event: &ShellEvent) -> usize {
        let count = self.count();
        let of_storage = |storage_id: RaftGroupId| Some(Shard::of(self.storage_ids.owner(storage_id)?, count));
        let shard = match event {
            ShellEvent::Core(event) => shards::owner(event, count),
            ShellEvent::Request(request) => Some(Shard::of(request.group(), count)),
            ShellEvent::Storage(notice) => notice.group().and_then(of_storage),
            ShellEvent::Keys(notice) => of_storage(notice.group()),
            ShellEvent::Wal(WalNotice::Persisted { group, .. } | WalNotice::Fetched { group, .. }) => {
                of_storage(*group)
            }
            ShellEvent::Wal(WalNotice::Token { seq, .. }) => Some(Shard::of_sequence(*seq, count)),
            _ => None,
        };
        shard.map_or(0, Shard::index)
    }
}

impl CoreMailbox for Mailboxes {
    fn send(&self, request: CoreRequest) {
        self.push(request.into());
    }

    fn try_send(&self, request: CoreRequest) -> bool {
        self.of(Shard::of(request.group(), self.count())).try_send(request)
    }

    fn is_full(&self) -> bool {
        !self.have_capacity()
    }
}
