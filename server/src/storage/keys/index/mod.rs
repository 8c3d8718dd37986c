//! The key index: the idempotency keys of the key window that do not fit in memory (protocol I7).
//!
//! ```text
//!   core     IndexKeys (a table of keys) ──► keys-in    sorts and stores them ──► KeysIndexed (their positions)
//!   core     FindKeys (positions) ─────────► keys-out   reads them ─────────────► KeysFound; an entry waits for it
//!   storage  checkpoint durable ───────────► keys-in    removes the blocks that have left the key window
//! ```
//! The key runs are the source of truth, not the index. A checkpoint names the blocks that its state machine uses, each
//! with a hash of its keys. A block that is missing or differs is rebuilt from the runs, at startup or later.

mod store;
#[cfg(test)]
mod tests;
mod threads;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicU32;
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_node_core::node::effect::KeyLookupId;
use quorate_node_core::partition::{BlockId, BlockName, KeyBlock, KeyIndexResults, KeyLocation, KeyTable};
use quorate_proto::ids::{LogIndex, RaftGroupId};
use quorate_proto::key_run::KeyRun;

use crate::storage::StorageError;
use store::Store;

/// A notice for the shell. Groups are named by their storage IDs.
#[derive(Debug)]
pub enum KeyNotice {
    /// A table of keys has been stored in the index.
    Indexed {
        /// The group.
        group: RaftGroupId,
        /// The locations of its keys.
        block: Arc<KeyBlock>,
    },
    /// A lookup has finished.
    Found {
        /// The group.
        group: RaftGroupId,
        /// The lookup's ID.
        lookup: KeyLookupId,
        /// The keys.
        found: KeyIndexResults,
    },
}

impl KeyNotice {
    /// The group that it concerns.
    #[must_use]
    pub fn group(&self) -> RaftGroupId {
        match self {
            Self::Indexed { group, .. } | Self::Found { group, .. } => *group,
        }
    }
}

enum WriteJob {
    Table { group: RaftGroupId, table: Arc<KeyTable> },
    RemoveBefore { group: RaftGroupId, needed: LogIndex },
    RemoveGroup { group: RaftGroupId },
    Sweep,
}

struct LookupJob {
    group: RaftGroupId,
    lookup: KeyLookupId,
    locations: Vec<KeyLocation>,
}

/// Blocks in use, by group: the same ones that the state machines hold.
type Blocks = BTreeMap<(RaftGroupId, BlockId), Arc<KeyBlock>>;

struct Inner {
    store: Store,
    blocks: RwLock<Blocks>,
    /// The hash seed for rebuilt blocks. Clients do not know it.
    seed: u64,
}

/// Sends jobs to the key index.
#[derive(Clone)]
pub struct KeyIndex {
    inner: Arc<Inner>,
    puts: Sender<WriteJob>,
    finds: Sender<LookupJob>,
}

/// The job queues, until [`KeyIndexWorkers::start`] starts their threads.
pub struct KeyIndexWorkers {
    index: KeyIndex,
    puts: Receiver<WriteJob>,
    finds: Receiver<LookupJob>,
}

impl KeyIndex {
    /// Opens the index in `dir`. The flag discards its content. The last argument is the current disk space level.
    #[must_use]
    pub fn open(dir: &Path, discard: bool, space_level: Arc<AtomicU32>) -> (Self, KeyIndexWorkers) {
        let ((puts, put), (finds, find)) = (channel(), channel());
        let store = Store::open(dir, discard, space_level);
        let inner = Inner { store, blocks: RwLock::default(), seed: rand::random() };
        let index = Self { inner: Arc::new(inner), puts, finds };
        (index.clone(), KeyIndexWorkers { index, puts: put, finds: find })
    }

    /// Loads the block `name`. If it is missing or differs, it is rebuilt from `runs`, the key runs of its entries.
    ///
    /// # Errors
    /// The runs cannot be read, or `Corrupt` if they hold other keys.
    pub fn load_or_rebuild(
        &self,
        group: RaftGroupId,
        name: &BlockName,
        runs: impl FnOnce() -> Result<Vec<KeyRun>, StorageError>,
    ) -> Result<Arc<KeyBlock>, StorageError> {
        if let Some(known) = self.inner.block(group, name.id) {
            return Ok(known);
        }
        let block = match self.inner.store.block(group, name) {
            Some(block) => block,
            None => {
                tracing::info!(%group, from = %name.from, through = %name.through, "rebuilding a key index block");
                metrics::counter!("quorate_key_blocks_rebuilt_total").increment(1);
                let (block, keys) =
                    KeyBlock::rebuild(name, runs()?, self.inner.seed).ok_or_else(|| mismatch_error(group))?;
                // If the write fails, the block is rebuilt again on the next lookup.
                self.inner.store.put(group, &block, &keys);
                block
            }
        };
        Ok(self.inner.register(group, block))
    }

    /// Stores the keys of a table. The index answers with [`KeyNotice::Indexed`].
    pub fn put(&self, group: RaftGroupId, table: Arc<KeyTable>) {
        let _ = self.puts.send(WriteJob::Table { group, table });
    }

    /// Looks up keys. The index answers with [`KeyNotice::Found`].
    pub fn find(&self, group: RaftGroupId, lookup: KeyLookupId, locations: Vec<KeyLocation>) {
        let _ = self.finds.send(LookupJob { group, lookup, locations });
    }

    /// Removes the blocks of entries before `needed`, which no recoverable state uses any more.
    pub fn remove_before(&self, group: RaftGroupId, needed: LogIndex) {
        if self.inner.has_blocks(group) {
            let _ = self.puts.send(WriteJob::RemoveBefore { group, needed });
        }
    }

    /// Removes all blocks of a deleted group.
    pub fn remove_group(&self, group: RaftGroupId) {
        if self.inner.has_blocks(group) {
            let _ = self.puts.send(WriteJob::RemoveGroup { group });
        }
    }
}

/// The error for key runs that do not match the block in the checkpoint.
fn mismatch_error(group: RaftGroupId) -> StorageError {
    let what = "the keys do not match the checkpoint";
    StorageError::corrupt(Path::new(&format!("key runs of {group}")), 0, what)
}
