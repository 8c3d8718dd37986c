//! The two threads of the key index. One stores and removes blocks. The other serves lookups, for which entries wait.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_host::space::is_resource_exhausted;
use quorate_node_core::partition::{BlockId, KeyBlock, KeyIndexResults, KeyLocation, SortedKeys};
use quorate_proto::ids::RaftGroupId;

use super::{Inner, KeyIndex, KeyIndexWorkers, KeyNotice, LookupJob, WriteJob};
use crate::storage::{StorageError, StorageHandle};

/// The retry delay after the system ran out of a resource, such as file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl KeyIndexWorkers {
    /// Starts the threads, which end with the last [`KeyIndex`]. They call `notify`, which must not block.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(
        self,
        storage: StorageHandle,
        notify: impl Fn(KeyNotice) + Clone + Send + 'static,
    ) -> io::Result<[JoinHandle<()>; 2]> {
        let Self { index, puts, finds } = self;
        // Remove the blocks that no recovered checkpoint lists.
        let _ = index.puts.send(WriteJob::Sweep);
        // Drop the senders. If the threads held them, their own queues would never close.
        let KeyIndex { inner, .. } = index;
        let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
        let (own, report) = (Arc::clone(&inner), notify.clone());
        let storing = thread("keys-in").spawn(move || {
            puts.into_iter().for_each(|put| own.execute(put, &report));
            own.store.flush();
        })?;
        let finding = thread("keys-out").spawn(move || {
            for LookupJob { group, lookup: question, locations: places } in finds {
                let found = loop {
                    match inner.find(group, &places, &storage) {
                        Err(StorageError::Io { source, .. }) if is_resource_exhausted(&source) => {
                            std::thread::sleep(RETRY_DELAY)
                        }
                        found => break found,
                    }
                };
                match found {
                    Ok(found) => notify(KeyNotice::Found { group, lookup: question, found }),
                    // The node is closing, or has deleted the replica.
                    Err(StorageError::Stopped | StorageError::UnknownGroup(_)) => {}
                    // The replica will be quarantined (protocol B6). Until then its entries wait.
                    Err(error) => storage.report_damage(group, error.to_string()),
                }
            }
        })?;
        Ok([storing, finding])
    }
}

impl Inner {
    fn execute(&self, put: WriteJob, report: &impl Fn(KeyNotice)) {
        match put {
            WriteJob::Table { group, table } => {
                let (block, keys) = KeyBlock::from_table(&table);
                drop(table);
                if !self.store.put(group, &block, &keys) {
                    tracing::warn!(%group, "cannot store keys in the index; they will be read from the key runs");
                }
                metrics::counter!("quorate_keys_indexed_total").increment(keys.count() as u64);
                let block = self.register(group, block);
                report(KeyNotice::Indexed { group, block });
            }
            WriteJob::RemoveBefore { group, needed } => self.remove_if(group, |block| block.name().through < needed),
            WriteJob::RemoveGroup { group } => self.remove_if(group, |_| true),
            WriteJob::Sweep => {
                for (group, id) in self.store.blocks() {
                    if self.block(group, id).is_none() {
                        self.store.remove_block(group, id);
                    }
                }
            }
        }
    }

    pub(super) fn has_blocks(&self, group: RaftGroupId) -> bool {
        self.blocks.read().range(group_range(group)).next().is_some()
    }

    fn remove_if(&self, group: RaftGroupId, gone: impl Fn(&KeyBlock) -> bool) {
        let mut blocks = self.blocks.write();
        let own = blocks.range(group_range(group));
        let ids: Vec<BlockId> = own.filter(|(_, block)| gone(block)).map(|((_, id), _)| *id).collect();
        for id in &ids {
            blocks.remove(&(group, *id));
        }
        drop(blocks);
        ids.into_iter().for_each(|id| self.store.remove_block(group, id));
    }

    /// Reads the keys at these locations. Skips blocks that have left the key window, because they are no longer
    /// needed.
    fn find(
        &self,
        group: RaftGroupId,
        places: &[KeyLocation],
        storage: &StorageHandle,
    ) -> Result<KeyIndexResults, StorageError> {
        let (mut found, mut rebuilt) = (KeyIndexResults::new(), BTreeMap::<BlockId, SortedKeys>::new());
        for place in places {
            let Some(block) = self.block(group, place.block) else { continue };
            let known = rebuilt.get(&place.block).map(|keys| keys.get(place.slot));
            let stored = known.unwrap_or_else(|| self.store.key(group, &block, *place));
            if let Some(key) = stored {
                found.insert(*place, key);
                continue;
            }
            // If the runs are gone, the lookup is obsolete: a snapshot replaced the state machine, or the keys expired.
            let Some(keys) = self.rebuild(group, &block, storage)? else { continue };
            found.extend(keys.get(place.slot).map(|key| (*place, key)));
            rebuilt.insert(place.block, keys);
        }
        metrics::counter!("quorate_keys_looked_up_total").increment(found.len() as u64);
        Ok(found)
    }

    /// Rebuilds a block that the store cannot provide, with every key at the location that the state machine knows.
    /// Returns `None` if its key runs no longer exist.
    fn rebuild(
        &self,
        group: RaftGroupId,
        block: &KeyBlock,
        storage: &StorageHandle,
    ) -> Result<Option<SortedKeys>, StorageError> {
        let name = block.name();
        tracing::warn!(%group, from = %name.from, through = %name.through, "rebuilding a key index block");
        metrics::counter!("quorate_key_blocks_rebuilt_total").increment(1);
        let runs = match storage.key_runs(group, (name.from, name.through)) {
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
            runs => runs?,
        };
        let Some((same, keys)) = KeyBlock::rebuild(name, runs, block.seed()) else { return Ok(None) };
        self.store.put(group, &same, &keys);
        Ok(Some(keys))
    }

    pub(super) fn block(&self, group: RaftGroupId, id: BlockId) -> Option<Arc<KeyBlock>> {
        self.blocks.read().get(&(group, id)).cloned()
    }

    /// Registers a block and returns it. If the block is already registered, the existing one is kept, because a state
    /// machine may rely on its key locations.
    pub(super) fn register(&self, group: RaftGroupId, block: KeyBlock) -> Arc<KeyBlock> {
        let mut blocks = self.blocks.write();
        Arc::clone(blocks.entry((group, block.name().id)).or_insert_with(|| Arc::new(block)))
    }
}

fn group_range(group: RaftGroupId) -> RangeInclusive<(RaftGroupId, BlockId)> {
    (group, BlockId(0))..=(group, BlockId(u64::MAX))
}
