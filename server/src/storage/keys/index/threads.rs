//! The two threads of the key index. One stores and removes blocks. The other serves lookups, for which entries wait.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_consensus::partition::{BlockId, KeyBlock, KeyPlace, KeysFound, SortedKeys};
use quorate_host::space::passes;
use quorate_proto::ids::GroupId;

use super::{Find, Inner, KeyIndex, KeyNotice, KeyWork, Put};
use crate::storage::{StorageError, StorageHandle};

/// What the system lacked is asked for again after so long.
const AGAIN: Duration = Duration::from_millis(50);

impl KeyWork {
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
        // What no checkpoint named when the partitions were opened.
        let _ = index.puts.send(Put::Sweep);
        // Not the whole handle: the threads would wait for themselves to let go of their queues.
        let KeyIndex { inner, .. } = index;
        let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
        let (own, tell) = (Arc::clone(&inner), notify.clone());
        let storing = thread("keys-in").spawn(move || {
            puts.into_iter().for_each(|put| own.execute(put, &tell));
            own.store.flush();
        })?;
        let finding = thread("keys-out").spawn(move || {
            for Find { group, question, places } in finds {
                let found = loop {
                    match inner.find(group, &places, &storage) {
                        Err(StorageError::Io { source, .. }) if passes(&source) => std::thread::sleep(AGAIN),
                        found => break found,
                    }
                };
                match found {
                    Ok(found) => notify(KeyNotice::Found { group, question, found }),
                    // The node is closing, or has deleted the replica.
                    Err(StorageError::Stopped | StorageError::UnknownGroup(_)) => {}
                    // B6: the replica is quarantined. Until then its entries wait.
                    Err(error) => storage.damaged(group, error.to_string()),
                }
            }
        })?;
        Ok([storing, finding])
    }
}

impl Inner {
    fn execute(&self, put: Put, tell: &impl Fn(KeyNotice)) {
        match put {
            Put::Table { group, table } => {
                let (block, keys) = KeyBlock::of(&table);
                drop(table);
                if !self.store.put(group, &block, &keys) {
                    tracing::warn!(%group, "keys are not in the index: they will be read out of their runs");
                }
                metrics::counter!("quorate_keys_indexed_total").increment(keys.count() as u64);
                let block = self.keep(group, block);
                tell(KeyNotice::Indexed { group, block });
            }
            Put::ForgetBefore { group, needed } => self.forget(group, |block| block.name().through < needed),
            Put::Forget { group } => self.forget(group, |_| true),
            Put::Sweep => {
                for (group, id) in self.store.blocks() {
                    if self.block(group, id).is_none() {
                        self.store.forget(group, id);
                    }
                }
            }
        }
    }

    pub(super) fn holds_any(&self, group: GroupId) -> bool {
        self.blocks.read().unwrap_or_else(PoisonError::into_inner).range(all(group)).next().is_some()
    }

    fn forget(&self, group: GroupId, gone: impl Fn(&KeyBlock) -> bool) {
        let mut blocks = self.blocks.write().unwrap_or_else(PoisonError::into_inner);
        let own = blocks.range(all(group));
        let ids: Vec<BlockId> = own.filter(|(_, block)| gone(block)).map(|((_, id), _)| *id).collect();
        for id in &ids {
            blocks.remove(&(group, *id));
        }
        drop(blocks);
        ids.into_iter().for_each(|id| self.store.forget(group, id));
    }

    /// What lies at these places. Those of a block that has left the window are passed over: nobody needs them.
    fn find(&self, group: GroupId, places: &[KeyPlace], storage: &StorageHandle) -> Result<KeysFound, StorageError> {
        let (mut found, mut again) = (KeysFound::new(), BTreeMap::<BlockId, SortedKeys>::new());
        for place in places {
            let Some(block) = self.block(group, place.block) else { continue };
            let known = again.get(&place.block).map(|keys| keys.get(place.at));
            let stored = known.unwrap_or_else(|| self.store.key(group, &block, *place));
            if let Some(key) = stored {
                found.insert(*place, key);
                continue;
            }
            // Not there, the state machine that asked has gone on: a snapshot took its place, or the keys left its
            // window.
            let Some(keys) = self.again(group, &block, storage)? else { continue };
            found.extend(keys.get(place.at).map(|key| (*place, key)));
            again.insert(place.block, keys);
        }
        metrics::counter!("quorate_keys_looked_up_total").increment(found.len() as u64);
        Ok(found)
    }

    /// All keys of a block that the store does not give, each at the place that its state machine knows. `None`: its
    /// key runs are not
    /// here any more.
    fn again(
        &self,
        group: GroupId,
        block: &KeyBlock,
        storage: &StorageHandle,
    ) -> Result<Option<SortedKeys>, StorageError> {
        let name = block.name();
        tracing::warn!(%group, from = %name.from, through = %name.through, "key index: made again out of key runs");
        metrics::counter!("quorate_key_blocks_rebuilt_total").increment(1);
        let runs = match storage.key_runs(group, (name.from, name.through)) {
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
            runs => runs?,
        };
        let Some((same, keys)) = KeyBlock::again(name, runs, block.seed()) else { return Ok(None) };
        self.store.put(group, &same, &keys);
        Ok(Some(keys))
    }

    pub(super) fn block(&self, group: GroupId, id: BlockId) -> Option<Arc<KeyBlock>> {
        self.blocks.read().unwrap_or_else(PoisonError::into_inner).get(&(group, id)).cloned()
    }

    /// From here on the places of the block's keys are these. If it was there already they stay what they were: a state
    /// machine may
    /// go by them.
    pub(super) fn keep(&self, group: GroupId, block: KeyBlock) -> Arc<KeyBlock> {
        let mut blocks = self.blocks.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(blocks.entry((group, block.name().id)).or_insert_with(|| Arc::new(block)))
    }
}

fn all(group: GroupId) -> RangeInclusive<(GroupId, BlockId)> {
    (group, BlockId(0))..=(group, BlockId(u64::MAX))
}
