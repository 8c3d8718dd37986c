//! A filter over the key window. One memory access shows that a key is new, and inserts it.
//!
//! ```text
//!   numbers    ─ evicted ─│ first ───────────── the window ───────────────── next
//!   a filter         [       earlier keys       │       later keys       ] …
//!   a bucket         48 bits for the earlier │ its last key │ 48 bits for the later
//!                                                   └─► link ─► link ─► …   stored with the keys, in their tables
//! ```
//!
//! It is a blocked Bloom filter (Putze, Sanders, Singler: *Cache-, Hash- and Space-Efficient Bloom Filters*, 2007) with
//! two generations. Each bucket also holds the head of a hash chain, as in DEFLATE (RFC 1951, 4): a chain leads to ever
//! older keys, and nothing is deleted from it.
//!
//! A window of constant size needs one filter, whose earlier generation is evicted by the time the later one is full. A
//! growing window adds filters, and each costs one more memory access per key. Small filters are therefore rebuilt at a
//! larger size instead of being kept.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_proto::hash::KeyHash;

use super::table::{seeded_hash, KeyTable, Link};

/// Minimum number of keys per generation.
const MIN_GENERATION_KEYS: usize = BUCKET_KEYS << 9;
/// Maximum number of keys per generation, which makes a filter of 8 MiB.
const MAX_GENERATION_KEYS: usize = BUCKET_KEYS << 19;
/// Keys per bucket and generation, at 16 bits each. A full generation has a false positive rate of 1 in 200.
const BUCKET_KEYS: usize = 3;
/// Bits per bucket and generation. The later generation has the lowest bits.
const BITS: u32 = 48;
/// The first bit of the earlier generation.
const EARLIER_SHIFT: u32 = u128::BITS - BITS;
const HEAD: u128 = (u32::MAX as u128) << BITS;
/// Until the first eviction, a new generation is sized for this multiple of the current keys.
const GROWTH: usize = 2;
/// Maximum number of keys to rehash into a new filter, which takes about 1 ms.
const MAX_REHASH_KEYS: u64 = 100_000;

#[derive(Clone)]
struct Filter {
    /// The key numbers of the earlier generation. The later generation follows it.
    earlier: Range<u64>,
    /// The end of the later generation.
    end: u64,
    buckets: Vec<u128>,
}

impl Filter {
    fn new(first: u64, keys: usize) -> Self {
        let buckets = vec![0; keys.clamp(MIN_GENERATION_KEYS, MAX_GENERATION_KEYS).div_ceil(BUCKET_KEYS)];
        Self { earlier: first..first, end: u64::MAX, buckets }
    }

    /// Keys of one generation.
    fn capacity(&self) -> usize {
        self.buckets.len() * BUCKET_KEYS
    }

    /// The bucket of a key, from the high bits of its hash.
    fn bucket_index(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.buckets.len() as u128) >> 64) as usize
    }

    /// Adds a key. Returns the changed bucket and its previous value.
    fn insert(&mut self, hash: u64, number: u64) -> (usize, u128) {
        let index = self.bucket_index(hash);
        let before = self.buckets[index];
        self.buckets[index] = before & !HEAD | u128::from(Link::to(number).0) << BITS | u128::from(bits(hash));
        (index, before)
    }

    /// The range of numbers in which the key may be, and its hash chain.
    fn probe(&self, hash: u64, bits: u64) -> Option<(Range<u64>, Link)> {
        let bucket = self.buckets[self.bucket_index(hash)];
        let [earlier, later] = [bucket >> EARLIER_SHIFT, bucket].map(|word| word as u64 & bits == bits);
        (earlier || later).then(|| {
            let start = if earlier { self.earlier.start } else { self.earlier.end };
            (start..if later { self.end } else { self.earlier.end }, head(bucket))
        })
    }

    /// Drops the earlier generation, moves the later one into its place, and starts a new one at `next`.
    fn rotate(&mut self, next: u64) {
        self.buckets.iter_mut().for_each(|bucket| *bucket = *bucket << EARLIER_SHIFT | *bucket & HEAD);
        self.earlier = self.earlier.end..next;
    }
}

/// The generation size for a window of this length, with slack because entries differ in size.
fn generation_size(window_len: usize) -> usize {
    window_len + window_len / 16
}

fn head(bucket: u128) -> Link {
    Link((bucket >> BITS) as u32)
}

/// Four of a generation's bits, chosen by the low bytes of a hash.
fn bits(hash: u64) -> u64 {
    (hash as u32).to_le_bytes().iter().fold(0, |all, byte| all | 1 << ((u32::from(*byte) * BITS) >> 8))
}

/// The filters for all keys from the number [`Self::from`] on.
#[derive(Clone)]
pub(super) struct KeyFilter {
    seed: u64,
    from: u64,
    filters: VecDeque<Filter>,
    newest: Filter,
    /// The buckets changed by the unfinished entry, with their previous values.
    undo_log: Vec<(usize, u128)>,
}

impl std::fmt::Debug for KeyFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyFilter({} filters from {})", self.filters.len() + 1, self.from)
    }
}

impl KeyFilter {
    /// An empty filter, sized for a window of the given length. The next key has the number `from`.
    pub(super) fn starting_at(seed: u64, from: u64, window_len: usize) -> Self {
        Self {
            seed,
            from,
            filters: VecDeque::new(),
            newest: Filter::new(from, generation_size(window_len)),
            undo_log: Vec::new(),
        }
    }

    /// Keys with smaller numbers are not covered.
    pub(super) fn from(&self) -> u64 {
        self.from
    }

    /// Adds the next key. Returns the link to store with it.
    pub(super) fn insert(&mut self, key: KeyHash, number: u64) -> Link {
        let (index, before) = self.newest.insert(seeded_hash(key, self.seed), number);
        self.undo_log.push((index, before));
        head(before)
    }

    /// Removes the last `count` keys of the unfinished entry, without a trace.
    pub(super) fn roll_back(&mut self, count: usize) {
        for (index, before) in self.undo_log.drain(self.undo_log.len() - count..).rev() {
            self.newest.buckets[index] = before;
        }
    }

    /// Finishes an entry. The window reaches from `first` to the end of `recent`.
    pub(super) fn close(&mut self, first: u64, recent: &mut KeyTable) {
        self.undo_log.clear();
        let (next, earlier, capacity) = (recent.end(), &self.newest.earlier, self.newest.capacity());
        if next - earlier.end < capacity as u64 {
            return;
        }
        let (window_len, grows) = ((next - first) as usize, first == self.from);
        let needed = if grows { window_len * GROWTH } else { generation_size(window_len) };
        if grows && recent.first == self.from && next - self.from <= MAX_REHASH_KEYS {
            self.filters.clear();
            self.newest = Filter::new(self.from, needed);
            recent.relink(|key, number| head(self.newest.insert(seeded_hash(key, self.seed), number).1));
        } else if (earlier.is_empty() || earlier.end <= first)
            && capacity <= MIN_GENERATION_KEYS.max(needed + needed / 4)
        {
            self.newest.rotate(next);
        } else {
            self.newest.end = next;
            self.filters.push_back(std::mem::replace(&mut self.newest, Filter::new(next, needed)));
        }
    }

    /// Calls `find` with each range of numbers that may hold `key`, and its hash chain, until it returns a result. For
    /// a new key there is nearly always no such range.
    pub(super) fn search<T>(&self, key: KeyHash, mut find: impl FnMut(Range<u64>, Link) -> Option<T>) -> Option<T> {
        let hash = seeded_hash(key, self.seed);
        let bits = bits(hash);
        for filter in &self.filters {
            if let Some(found) = filter.probe(hash, bits).and_then(|(candidates, chain)| find(candidates, chain)) {
                return Some(found);
            }
        }
        self.newest.probe(hash, bits).and_then(|(candidates, chain)| find(candidates, chain))
    }

    /// Prefetches the buckets of these keys. Back-to-back reads overlap their cache misses.
    pub(super) fn prefetch(&self, keys: &[KeyHash]) {
        for filter in self.filters.iter().chain([&self.newest]) {
            let bucket = |key: &KeyHash| filter.buckets[filter.bucket_index(seeded_hash(*key, self.seed))] as u64;
            std::hint::black_box(keys.iter().fold(0, |all, key| all | bucket(key)));
        }
    }

    /// Drops the filters that cover only keys before `first`.
    pub(super) fn evict_before(&mut self, first: u64) {
        while self.filters.front().is_some_and(|filter| filter.end <= first) {
            self.filters.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{item, TestWindow};
    use super::*;

    #[test]
    fn a_constant_window_needs_one_filter_with_few_false_positives() {
        let mut filling = TestWindow::starting(0);
        for length in [10_000, 100_000, 5_000] {
            (0..5_000).for_each(|_| filling.apply((0..100).map(|_| None), length));
            if length == 100_000 {
                filling.restart();
            }
            let key_filter = &filling.window.filter;
            assert!(
                key_filter.filters.is_empty() && key_filter.newest.capacity() <= length * 3 / 2,
                "{key_filter:?} for {length}"
            );
            let passed = (0..100_000).filter_map(|n| key_filter.search(item(!n).key, |_, _| Some(()))).count();
            assert!(passed < 1_500, "{passed} of 100 000 new keys look like old ones");
        }
    }

    #[test]
    fn a_growing_window_needs_few_filters() {
        let mut filling = TestWindow::starting(0);
        (0..10_000).for_each(|_| filling.apply((0..100).map(|_| None), usize::MAX));
        assert_eq!(filling.window.filter.filters.len() + 1, 2);
    }

    #[test]
    fn a_rollback_restores_the_buckets() {
        let mut key_filter = KeyFilter::starting_at(7, 0, 0);
        let mut insert = |numbers: Range<u64>| {
            for number in numbers {
                key_filter.insert(item(number).key, number);
            }
            key_filter.newest.buckets.clone()
        };
        let before = insert(0..1_000);
        assert_ne!(insert(1_000..2_000), before);
        key_filter.roll_back(1_000);
        assert_eq!(key_filter.newest.buckets, before);
    }
}
