//! Takes entries from raft-rs's `Ready` through the flush to the state machine, installs snapshots, and compacts.
//!
//! - Entries are applied up to the commit index, from the entry cache. raft-rs's `committed_entries` are not used,
//!   because they wait for the leader's own flush. raft-rs is told the applied index only up to the local flush.
//! - A received snapshot is written only after the owner has installed it in the state machine (`Restore`). One atomic
//!   write holds the state machine's checkpoint and the group's metadata record.
//! - Compaction drops only entries that are applied, flushed, and not needed by a snapshot in flight. Its write carries
//!   the checkpoint that allows it, and a hard state whose commit index is not older.

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, PersistId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, Snapshot};
use raft::{Ready, Storage as _};

use super::meta::{encode_meta, META_KEY};
use super::outbox::Outbox;
use crate::effect::{PersistWrite, ReplicaEffect};
use crate::replica::raft_node::{Effects, RaftNode};
use crate::rule::Rule;

/// Maximum size of one `Apply`, in bytes.
const MAX_APPLY_BYTES: u64 = 4 * 1024 * 1024;

/// Key-value pairs of the group, to be written to the WAL.
pub type Puts = Vec<(&'static str, Bytes)>;

pub struct LogPipeline {
    outbox: Outbox,
    /// The first write of each process repeats the group's metadata record.
    meta_unwritten: bool,
    checkpoint: u64,
    /// The last index that was handed to the owner in an `Apply`.
    apply_emitted: u64,
    /// The last index that the owner reported as applied.
    applied: u64,
    /// The last committed index that raft-rs has put into a `Ready`.
    ready_committed: u64,
    /// The index of the snapshot being installed, until it is flushed and raft-rs knows it as applied.
    installing: Option<u64>,
    /// The owner has not answered `Restore` yet.
    awaiting_restore: bool,
}

impl LogPipeline {
    pub fn new(raft: &RaftNode, applied: u64) -> Self {
        Self {
            outbox: Outbox::new(raft.cfg.group, raft.cfg.first_write),
            meta_unwritten: true,
            checkpoint: applied,
            apply_emitted: applied,
            applied,
            ready_committed: applied,
            installing: None,
            awaiting_restore: false,
        }
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    pub fn is_flushed(&self) -> bool {
        self.outbox.is_empty()
    }

    /// True if there is nothing to flush, install or apply.
    pub fn is_idle(&self, raft: &RaftNode) -> bool {
        let is_installed = !self.is_installing() && !self.awaiting_restore;
        self.is_flushed() && is_installed && self.apply_emitted >= raft.log().committed
    }

    /// Queues the write of a `Ready`, and the messages that must wait for it (W1).
    pub fn on_ready(&mut self, raft: &mut RaftNode, mut ready: Ready, now: BootTime, out: &mut Effects) {
        if let Some(last) = ready.committed_entries().last() {
            self.ready_committed = self.ready_committed.max(last.index);
        }
        let snapshot = (!ready.snapshot().is_empty()).then(|| self.begin_install(raft, ready.snapshot(), out));
        let mut write = PersistWrite { clear: snapshot.is_some(), entries: ready.take_entries(), ..Default::default() };
        raft.raw.mut_store().append(&write.entries);
        let must_write = snapshot.is_some() || !write.entries.is_empty() || ready.must_sync();
        if must_write {
            write.hard_state = Some(raft.raw.raft.hard_state());
            if std::mem::take(&mut self.meta_unwritten) && snapshot.is_none() {
                write.puts.push(self.meta_record(raft));
            }
        }
        let (number, messages) = (ready.number(), ready.take_persisted_messages());
        raft.raw.advance_append_async(ready);
        self.outbox.push(must_write.then_some(write), snapshot, Some(number), messages, now);
    }

    fn meta_record(&self, raft: &RaftNode) -> (&'static str, Bytes) {
        let ((index, term), checkpoint) = (raft.raw.store().start(), LogIndex(self.checkpoint));
        (META_KEY, encode_meta((LogIndex(index), Term(term)), checkpoint, &raft.members.conf_at(checkpoint)))
    }

    /// Queues a write that does not come from a `Ready`, behind all earlier writes. Returns its ID.
    pub fn queue_write(&mut self, write: PersistWrite, now: BootTime) -> Option<PersistId> {
        self.outbox.push(Some(write), None, None, Vec::new(), now)
    }

    pub fn emit_writes(&mut self, out: &mut Effects) {
        self.outbox.emit(out, !Rule::FlushBeforeAck.is_enforced());
    }

    pub fn on_persisted(&mut self, id: PersistId) {
        self.outbox.flushed(id);
    }

    /// Completes the next flushed write. Returns the messages that waited for it, and when their `Ready` was taken.
    pub fn complete_next(&mut self, raft: &mut RaftNode) -> Option<(Vec<Message>, BootTime)> {
        let step = self.outbox.pop()?;
        if let Some(number) = step.ready {
            raft.raw.on_persist_ready(number);
        }
        self.advance_raft_applied(raft);
        Some((step.messages, step.ready_at))
    }

    /// Hands committed entries to the owner. Returns true if there were any.
    pub fn emit_apply(&mut self, raft: &mut RaftNode, out: &mut Effects) -> bool {
        let committed = raft.log().committed;
        if self.awaiting_restore || self.apply_emitted >= committed {
            return false;
        }
        while self.apply_emitted < committed {
            let entries = raft.raw.store().cached(self.apply_emitted + 1, committed, MAX_APPLY_BYTES);
            self.apply_emitted = entries.last().expect("the range is not empty").index;
            for entry in &entries {
                raft.members.apply(&mut raft.raw, entry);
            }
            out.push(ReplicaEffect::Apply(entries));
        }
        true
    }

    pub fn on_applied(&mut self, index: LogIndex) {
        assert!(index.0 <= self.apply_emitted, "{index} was never emitted in an `Apply`");
        self.applied = self.applied.max(index.0);
    }

    /// raft-rs panics if its applied index passes what is both committed and flushed locally.
    pub fn advance_raft_applied(&mut self, raft: &mut RaftNode) {
        let applied = self.applied.min(raft.log().persisted.min(raft.log().committed));
        if applied > raft.log().applied {
            raft.raw.advance_apply_to(applied);
        }
        self.installing.take_if(|index| raft.log().applied >= *index);
    }

    /// Entries up to this index may leave the cache. They are read from the WAL if a follower needs them.
    pub fn cache_floor(&self, raft: &RaftNode) -> u64 {
        raft.log().applied.min(self.ready_committed)
    }

    /// Replaces the log in memory by a received snapshot, and returns its index.
    fn begin_install(&mut self, raft: &mut RaftNode, snapshot: &Snapshot, out: &mut Effects) -> u64 {
        let meta = snapshot.get_metadata();
        raft.raw.mut_store().reset_to(meta.index, meta.term);
        raft.members.reset(meta.index, meta.get_conf_state().clone());
        self.installing = Some(meta.index);
        self.awaiting_restore = true;
        self.apply_emitted = meta.index;
        self.ready_committed = meta.index;
        let (index, term) = (LogIndex(meta.index), Term(meta.term));
        out.push(ReplicaEffect::Restore { index, term, data: snapshot.data.clone() });
        meta.index
    }

    /// True if the snapshot at `index` was accepted, and is or will be installed.
    pub fn is_installing_at(&self, raft: &RaftNode, index: LogIndex) -> bool {
        let unstable = raft.log().unstable.snapshot.as_ref();
        self.installing == Some(index.0) || unstable.is_some_and(|s| s.get_metadata().index == index.0)
    }

    /// The owner has installed the snapshot at `index`, so its write can proceed. Returns false if none was waiting.
    pub fn on_restored(&mut self, raft: &RaftNode, index: LogIndex, puts: Puts) -> bool {
        if !self.awaiting_restore || self.installing != Some(index.0) {
            return false;
        }
        let term = Term(raft.raw.store().term(index.0).expect("the log starts at the snapshot"));
        let meta = encode_meta((index, term), index, &raft.members.conf_at(index));
        self.outbox.installed(index.0, |write| {
            write.puts = puts;
            write.puts.push((META_KEY, meta));
        });
        self.meta_unwritten = false;
        self.awaiting_restore = false;
        self.applied = index.0;
        self.checkpoint = index.0;
        true
    }

    /// Queues the write of a checkpoint, and drops the log up to `through` at most. Returns `None` if nothing was done.
    pub fn compact(
        &mut self,
        raft: &mut RaftNode,
        now: BootTime,
        checkpoint: LogIndex,
        through: LogIndex,
        mut puts: Puts,
    ) -> Option<PersistId> {
        assert!(checkpoint.0 <= self.applied, "a checkpoint at {checkpoint} is beyond the applied index");
        if raft.is_stopped() || self.is_installing() || checkpoint.0 < self.checkpoint {
            return None;
        }
        let mut through = through.0.min(checkpoint.0).min(self.cache_floor(raft)).min(raft.log().persisted);
        if let Some(floor) = raft.raw.store().snapshot_floor() {
            through = through.min(floor);
        }
        self.checkpoint = checkpoint.0;
        let old_start = raft.raw.store().start().0;
        raft.raw.mut_store().compact(through);
        let start = raft.raw.store().start().0;
        puts.push(self.meta_record(raft));
        self.meta_unwritten = false;
        raft.members.compact(checkpoint.0);
        let write = PersistWrite {
            compact_through: (start > old_start).then_some(LogIndex(start)),
            hard_state: Some(raft.raw.raft.hard_state()),
            puts,
            ..PersistWrite::default()
        };
        self.queue_write(write, now)
    }
}
