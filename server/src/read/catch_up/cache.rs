//! The block cache, bounded in bytes.
//!
//! A block is kept only while some reader will come to it, so a fast reader's past never evicts a slow reader's future.
//! A reader *claims* its current block and the blocks read for it. Unclaimed blocks are kept while there is space and
//! are evicted first. Claimed blocks follow: read-ahead first, farthest first, and then the least recently used.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

/// Eviction order, lowest first. Read-ahead counts down from zero, and used blocks count up.
type Rank = i64;

#[derive(Debug)]
struct Entry<V> {
    value: V,
    bytes: u64,
    rank: Rank,
}

#[derive(Debug)]
struct Slot<V> {
    /// How many readers are interested.
    readers: u32,
    /// How many of them claim it.
    claims: u32,
    entry: Option<Entry<V>>,
}

/// Caches blocks for the readers that watch them.
#[derive(Debug)]
pub(super) struct BlockCache<K, V> {
    limit: u64,
    used: u64,
    evicted: u64,
    slots: HashMap<K, Slot<V>>,
    /// Unclaimed blocks first, then by rank.
    eviction_order: BTreeMap<(bool, Rank), K>,
    newest: Rank,
    farthest: Rank,
}

impl<K: Copy + Eq + Hash, V> BlockCache<K, V> {
    /// An empty cache of `limit` bytes.
    pub fn new(limit: u64) -> Self {
        Self {
            limit,
            used: 0,
            evicted: 0,
            slots: HashMap::new(),
            eviction_order: BTreeMap::new(),
            newest: 0,
            farthest: 0,
        }
    }

    /// Bytes held.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// Bytes evicted while a reader claimed them.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Whether read-ahead may add `bytes`. A quarter stays free for reads that a fetch waits for.
    pub fn has_free(&self, bytes: u64) -> bool {
        self.used + bytes <= self.limit / 4 * 3
    }

    /// Registers a reader's interest in a block.
    pub fn watch(&mut self, key: K) {
        self.slots.entry(key).or_insert(Slot { readers: 0, claims: 0, entry: None }).readers += 1;
    }

    /// Marks a watched block as one that its reader would have to read again if it were evicted.
    pub fn claim(&mut self, key: K) {
        self.count_claims(key, |claims| claims + 1);
    }

    fn count_claims(&mut self, key: K, change: impl FnOnce(u32) -> u32) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let was = slot.claims > 0;
        slot.claims = change(slot.claims);
        if let Some(held) = &slot.entry {
            self.eviction_order.remove(&(was, held.rank));
            self.eviction_order.insert((slot.claims > 0, held.rank), key);
        }
    }

    /// Ends a reader's interest in a block. The block is dropped when its last reader leaves.
    pub fn unwatch(&mut self, key: K, claimed: bool) {
        if claimed {
            self.count_claims(key, |claims| claims - 1);
        }
        let Some(slot) = self.slots.get_mut(&key) else { return };
        slot.readers -= 1;
        if slot.readers == 0 {
            self.remove(key);
            self.slots.remove(&key);
        }
    }

    /// Whether the block is cached.
    pub fn contains(&self, key: K) -> bool {
        self.slots.get(&key).is_some_and(|slot| slot.entry.is_some())
    }

    /// Returns the block if it is cached, and marks it as recently used.
    pub fn get(&mut self, key: K) -> Option<&V> {
        let slot = self.slots.get_mut(&key)?;
        let (claimed, held) = (slot.claims > 0, slot.entry.as_mut()?);
        self.newest += 1;
        self.eviction_order.remove(&(claimed, held.rank));
        held.rank = self.newest;
        self.eviction_order.insert((claimed, held.rank), key);
        Some(&held.value)
    }

    /// Caches a block, unless no reader watches it any more. `ahead`: it was read ahead.
    pub fn insert(&mut self, key: K, value: V, bytes: u64, ahead: bool) {
        self.remove(key);
        let Some(claimed) = self.slots.get(&key).map(|slot| slot.claims > 0) else { return };
        if bytes > self.limit || !(claimed || self.has_free(bytes)) {
            return;
        }
        while self.used + bytes > self.limit {
            let Some((&(evicts, _), &first)) = self.eviction_order.first_key_value() else { break };
            let before = self.used;
            self.remove(first);
            if evicts {
                self.evicted += before - self.used;
            }
        }
        let rank = if ahead {
            self.farthest -= 1;
            self.farthest
        } else {
            self.newest += 1;
            self.newest
        };
        if let Some(slot) = self.slots.get_mut(&key) {
            slot.entry = Some(Entry { value, bytes, rank });
            self.eviction_order.insert((claimed, rank), key);
            self.used += bytes;
        }
    }

    fn remove(&mut self, key: K) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        if let Some(held) = slot.entry.take() {
            self.eviction_order.remove(&(slot.claims > 0, held.rank));
            self.used -= held.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServerConfig;
    use crate::storage::BLOCK_BYTES;

    /// Blocks end at index points, which are 32 KiB apart.
    const BLOCK: u64 = BLOCK_BYTES + (32 << 10);
    /// Fetches that a reader needs for one block.
    const STEPS: u64 = 8;
    const READERS: u64 = 1_000;

    /// The sequence of reads, as (reader, block). Reader `r` fetches in every `1 + r % 97`-th round, so the fastest is
    /// about 100 times as fast as the slowest.
    fn trace() -> impl Iterator<Item = (u64, u64)> {
        (0..4_000_u64).flat_map(|rank| {
            (0..READERS).filter_map(move |reader| {
                let every = 1 + reader % 97;
                (rank % every == 0).then_some((reader, rank / every / STEPS))
            })
        })
    }

    /// A plain LRU cache of the same size, for comparison.
    struct PlainLru {
        blocks: HashMap<(u64, u64), u64>,
        uses: BTreeMap<u64, (u64, u64)>,
        clock: u64,
    }

    impl PlainLru {
        fn read(&mut self, key: (u64, u64)) -> bool {
            self.clock += 1;
            let before = self.blocks.insert(key, self.clock);
            before.map(|at| self.uses.remove(&at));
            self.uses.insert(self.clock, key);
            if self.blocks.len() as u64 > READERS {
                let (_, oldest) = self.uses.pop_first().unwrap();
                self.blocks.remove(&oldest);
            }
            before.is_some()
        }
    }

    #[test]
    fn slow_readers_keep_their_blocks_where_plain_lru_evicts_them() {
        let mut config = ServerConfig::default();
        config.memory.bytes = Some(8 << 30);
        let default = config.memory().catch_up_cache_bytes;
        assert!(READERS * BLOCK <= default, "they fit in the default cache of a small host");
        let (mut cache, mut at) = (BlockCache::new(READERS * BLOCK), HashMap::new());
        let mut plain = PlainLru { blocks: HashMap::new(), uses: BTreeMap::new(), clock: 0 };
        // Per reader: reads, hits in the block cache, hits in the LRU cache.
        let mut counts = vec![[0_u64; 3]; usize::try_from(READERS).unwrap()];
        let (mut loads, mut blocks) = (0, 0);
        for key in trace() {
            if at.get(&key.0) != Some(&key) {
                blocks += 1;
                cache.watch(key);
                cache.claim(key);
                at.insert(key.0, key).into_iter().for_each(|passed| cache.unwatch(passed, true));
            }
            let hit = cache.get(key).is_some();
            if !hit {
                loads += 1;
                cache.insert(key, (), BLOCK, false);
            }
            let count = &mut counts[usize::try_from(key.0).unwrap()];
            for (sum, one) in count.iter_mut().zip([true, hit, plain.read(key)]) {
                *sum += u64::from(one);
            }
        }
        assert_eq!(loads, blocks, "each block is read from the disk once");
        let rate = |which: usize, readers: &[[u64; 3]]| {
            readers.iter().map(|count| count[which] * 100 / count[0]).sum::<u64>() / readers.len() as u64
        };
        counts.sort_unstable();
        let slow = &counts[..counts.len() / 4];
        let (ours, plain) = ((rate(1, &counts), rate(1, slow)), (rate(2, &counts), rate(2, slow)));
        println!("hit rate of a reader, and of the slowest quarter: {ours:?} %; plain LRU: {plain:?} %");
        assert!(ours.0 >= 80 && ours.1 >= 80 && plain.0 <= 60 && plain.1 <= 5, "{ours:?} {plain:?}");
    }

    #[test]
    fn a_block_is_dropped_when_its_last_reader_leaves() {
        let mut cache = BlockCache::new(100);
        cache.watch('a');
        cache.watch('a');
        cache.insert('a', 1, 10, false);
        cache.unwatch('a', false);
        assert_eq!(cache.get('a'), Some(&1));
        cache.unwatch('a', false);
        assert!(cache.get('a').is_none() && cache.used() == 0);
        cache.insert('a', 1, 10, true);
        assert!(!cache.contains('a'), "its reader left while it was being read");
    }

    #[test]
    fn unclaimed_blocks_are_evicted_before_claimed_ones() {
        let mut cache = BlockCache::new(30);
        "abbccd".chars().for_each(|key| cache.watch(key));
        "abccd".chars().for_each(|key| cache.claim(key));
        "abc".chars().for_each(|key| cache.insert(key, (), 10, key == 'a'));
        "bc".chars().for_each(|key| cache.unwatch(key, true));
        assert!(cache.contains('b'), "the cache has space");
        cache.insert('d', (), 10, false);
        cache.insert('b', (), 10, true);
        assert_eq!("abcd".chars().filter(|key| cache.contains(*key)).collect::<String>(), "acd");
        assert_eq!(cache.evicted(), 0);
    }

    #[test]
    fn the_farthest_read_ahead_is_evicted_first_then_least_recently_used() {
        let mut cache = BlockCache::new(50);
        "abcdef".chars().for_each(|key| cache.watch(key));
        "abcdef".chars().for_each(|key| cache.claim(key));
        cache.insert('a', (), 10, false);
        cache.insert('b', (), 10, false);
        "cde".chars().for_each(|key| cache.insert(key, (), 10, true));
        let held =
            |cache: &BlockCache<char, ()>| "abcdef".chars().filter(|key| cache.contains(*key)).collect::<String>();
        cache.insert('f', (), 10, false);
        assert_eq!(held(&cache), "abcdf");
        cache.get('a');
        cache.insert('e', (), 30, false);
        assert_eq!(held(&cache), "aef");
        cache.insert('b', (), 60, false);
        assert_eq!((held(&cache).as_str(), cache.used()), ("aef", 50), "an oversized block evicts nothing");
        assert_eq!(cache.evicted(), 40);
    }
}
