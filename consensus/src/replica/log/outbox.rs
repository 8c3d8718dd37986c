//! Persist before send: the write of each `Ready`, and the messages that must wait for its flush (protocol W1).
//!
//! ```text
//!   Ready 7: entries, hard state ─► Persist{12} ─┐ flush
//!   Ready 8: nothing to write    ─► (waits)      │ persisted(12) ─► on_persist_ready(7), its messages
//!   Ready 9: vote                ─► Persist{13}                  ─► on_persist_ready(8), its messages
//! ```
//!
//! Steps complete strictly in order, as raft-rs requires. A change of only the commit index is not written: the next
//! write includes it, and a restarted replica learns it again. A snapshot's write, and everything after it, waits until
//! the owner has installed the snapshot (`Restore`). Otherwise a crash between the two would leave a log that starts
//! after a state that does not exist.

use std::collections::VecDeque;

use quorate_proto::ids::{PersistId, RaftGroupId};
use quorate_proto::time::BootTime;
use raft::eraftpb::Message;

use crate::effect::{PersistWrite, ReplicaEffect};

/// A write, if any, and what waits for its flush.
#[derive(Debug)]
pub struct PendingWrite {
    /// The write, until it is emitted.
    write: Option<PersistWrite>,
    /// The write that must be flushed before this step completes.
    write_id: Option<PersistId>,
    /// The snapshot that the owner must install before the write is emitted.
    installing: Option<u64>,
    /// The `Ready` that this completes.
    pub ready: Option<u64>,
    /// Messages to send when this step completes.
    pub messages: Vec<Message>,
    /// When the `Ready` was taken. This is the stamp of its vote requests.
    pub ready_at: BootTime,
}

#[derive(Debug)]
pub struct Outbox {
    group: RaftGroupId,
    steps: VecDeque<PendingWrite>,
    /// The number of steps at the front that have no write left to emit.
    emitted: usize,
    next: PersistId,
    flushed_through: PersistId,
}

impl Outbox {
    /// `first` is the ID of the first write.
    pub fn new(group: RaftGroupId, first: PersistId) -> Self {
        let flushed_through = PersistId(first.get().saturating_sub(1));
        Self { group, steps: VecDeque::new(), emitted: 0, next: first, flushed_through }
    }

    /// Queues a step, and returns the ID assigned to its write.
    pub fn push(
        &mut self,
        write: Option<PersistWrite>,
        installing: Option<u64>,
        ready: Option<u64>,
        messages: Vec<Message>,
        ready_at: BootTime,
    ) -> Option<PersistId> {
        let write = write.map(|mut write| {
            write.group = self.group;
            write.id = self.next;
            self.next = self.next.next();
            write
        });
        let write_id = write.as_ref().map(|w| w.id);
        self.steps.push_back(PendingWrite { write, write_id, installing, ready, messages, ready_at });
        write_id
    }

    /// The owner has installed the snapshot at `index`. Completes its write, or returns false if none is waiting.
    pub fn installed(&mut self, index: u64, complete: impl FnOnce(&mut PersistWrite)) -> bool {
        let Some(step) = self.steps.iter_mut().find(|s| s.installing == Some(index)) else { return false };
        step.installing = None;
        if let Some(write) = step.write.as_mut() {
            complete(write);
        }
        true
    }

    /// Emits every write that is not blocked. `assume_flushed` is true only in a mutant.
    pub fn emit(&mut self, out: &mut Vec<ReplicaEffect>, assume_flushed: bool) {
        while let Some(step) = self.steps.get_mut(self.emitted) {
            if step.installing.is_some() {
                return;
            }
            if let Some(write) = step.write.take() {
                if assume_flushed {
                    self.flushed_through = self.flushed_through.max(write.id);
                }
                out.push(ReplicaEffect::Persist(write));
            }
            self.emitted += 1;
        }
    }

    /// The write `id` and all earlier ones are flushed.
    pub fn flushed(&mut self, id: PersistId) {
        self.flushed_through = self.flushed_through.max(id);
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Removes the next step if it is complete.
    pub fn pop(&mut self) -> Option<PendingWrite> {
        let front = self.steps.front()?;
        if self.emitted == 0 || front.write_id.is_some_and(|id| id > self.flushed_through) {
            return None;
        }
        self.emitted -= 1;
        self.steps.pop_front()
    }
}
