//! Which keys the window may hold, and where in memory: one look into memory says of a new key that it is new, and takes it in.
//!
//! ```text
//!   numbers    ─ gone ─│ first ───────────── the window ───────────────── next
//!   a filter       [       earlier keys       │       later keys       ] …
//!   a bucket       48 bits for the earlier │ its last key │ 48 bits for the later
//!                                                └─► link ─► link ─► …   beside the keys, in their tables
//! ```
//! Blocked Bloom filters (Putze, Sanders, Singler: *Cache-, Hash- and Space-Efficient Bloom Filters*, 2007) of two generations, with
//! the heads of hash chains as in DEFLATE (RFC 1951, 4): a chain leads to ever older keys, and nothing is deleted from it. A window
//! that keeps its length has one filter, whose earlier generation has left when the later one is full. One that grows gets more, and
//! each costs a new key a look. Small ones are therefore not kept: their keys go into the next one.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_proto::hash::KeyHash;

use super::table::{spread, KeyTable, Link};

/// Fewest keys of a generation.
const SMALLEST: usize = BUCKET_KEYS << 9;
/// Most: a filter of 8 MiB.
const LARGEST: usize = BUCKET_KEYS << 19;
/// Keys of one generation in a bucket: 16 bits for each. To a full one, one new key of two hundred looks like an old one.
const BUCKET_KEYS: usize = 3;
/// Bits of a generation, the lowest of a bucket being those of the later one.
const BITS: u32 = 48;
/// Where those of the earlier one begin.
const EARLIER: u32 = u128::BITS - BITS;
const HEAD: u128 = (u32::MAX as u128) << BITS;
/// While no key has left, a generation is for so many times the keys that there are.
const GROWTH: usize = 2;
/// Most keys that are put into another filter at once: it takes about a millisecond.
const MOVED: u64 = 100_000;

#[derive(Clone)]
struct Filter {
    /// Numbers of the earlier generation. The later one follows it, …
    earlier: Range<u64>,
    /// … and has none from this one on.
    end: u64,
    buckets: Vec<u128>,
}

impl Filter {
    fn new(first: u64, keys: usize) -> Self {
        let buckets = vec![0; keys.clamp(SMALLEST, LARGEST).div_ceil(BUCKET_KEYS)];
        Self { earlier: first..first, end: u64::MAX, buckets }
    }

    /// Keys of one generation.
    fn capacity(&self) -> usize {
        self.buckets.len() * BUCKET_KEYS
    }

    /// Which bucket a key is in, by the high bits of its hash.
    fn place(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.buckets.len() as u128) >> 64) as usize
    }

    /// Adds a key. Returns which bucket that changed, and what this was.
    fn insert(&mut self, hash: u64, number: u64) -> (usize, u128) {
        let place = self.place(hash);
        let before = self.buckets[place];
        self.buckets[place] = before & !HEAD | u128::from(Link::to(number).0) << BITS | u128::from(bits(hash));
        (place, before)
    }

    /// Among which numbers a key may be, and the chain that leads there.
    fn look(&self, hash: u64, bits: u64) -> Option<(Range<u64>, Link)> {
        let bucket = self.buckets[self.place(hash)];
        let [earlier, later] = [bucket >> EARLIER, bucket].map(|word| word as u64 & bits == bits);
        (earlier || later).then(|| {
            let start = if earlier { self.earlier.start } else { self.earlier.end };
            (start..if later { self.end } else { self.earlier.end }, head(bucket))
        })
    }

    /// The earlier generation is forgotten, the later one takes its place, and a new one begins with `next`.
    fn turn(&mut self, next: u64) {
        self.buckets.iter_mut().for_each(|bucket| *bucket = *bucket << EARLIER | *bucket & HEAD);
        self.earlier = self.earlier.end..next;
    }
}

/// A generation for a window of this length. A little more: entries differ in length.
fn room_for(held: usize) -> usize {
    held + held / 16
}

fn head(bucket: u128) -> Link {
    Link((bucket >> BITS) as u32)
}

/// Four of a generation's bits, by the low bytes of a hash.
fn bits(hash: u64) -> u64 {
    (hash as u32).to_le_bytes().iter().fold(0, |all, byte| all | 1 << ((u32::from(*byte) * BITS) >> 8))
}

/// Keys from the number [`Self::from`] on.
#[derive(Clone)]
pub(super) struct Seen {
    seed: u64,
    from: u64,
    filters: VecDeque<Filter>,
    newest: Filter,
    /// Buckets that the keys of an entry changed, which is not closed yet, and what these were.
    changed: Vec<(usize, u128)>,
}

impl std::fmt::Debug for Seen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Seen({} filters from {})", self.filters.len() + 1, self.from)
    }
}

impl Seen {
    /// Nothing yet; the next key has the number `from`, and the window is known to hold `held`.
    pub(super) fn starting(seed: u64, from: u64, held: usize) -> Self {
        Self { seed, from, filters: VecDeque::new(), newest: Filter::new(from, room_for(held)), changed: Vec::new() }
    }

    /// Of keys with smaller numbers it says nothing.
    pub(super) fn from(&self) -> u64 {
        self.from
    }

    /// Adds the next key. What this returns is to be kept beside it.
    pub(super) fn insert(&mut self, key: KeyHash, number: u64) -> Link {
        let (place, before) = self.newest.insert(spread(key, self.seed), number);
        self.changed.push((place, before));
        head(before)
    }

    /// Takes back the last `count` keys of an entry that is not closed yet: nothing of them stays.
    pub(super) fn take_back(&mut self, count: usize) {
        for (place, before) in self.changed.drain(self.changed.len() - count..).rev() {
            self.newest.buckets[place] = before;
        }
    }

    /// Closes an entry. The window reaches from `first` to the end of `recent`.
    pub(super) fn close(&mut self, first: u64, recent: &mut KeyTable) {
        self.changed.clear();
        let (next, earlier, capacity) = (recent.end(), &self.newest.earlier, self.newest.capacity());
        if next - earlier.end < capacity as u64 {
            return;
        }
        let (held, grows) = ((next - first) as usize, first == self.from);
        let needed = if grows { held * GROWTH } else { room_for(held) };
        if grows && recent.first == self.from && next - self.from <= MOVED {
            self.filters.clear();
            self.newest = Filter::new(self.from, needed);
            recent.link_anew(|key, number| head(self.newest.insert(spread(key, self.seed), number).1));
        } else if (earlier.is_empty() || earlier.end <= first) && capacity <= SMALLEST.max(needed + needed / 4) {
            self.newest.turn(next);
        } else {
            self.newest.end = next;
            self.filters.push_back(std::mem::replace(&mut self.newest, Filter::new(next, needed)));
        }
    }

    /// The first that `find` gives. It is told among which numbers `key` may be, and a chain that has it if it is there; nearly always
    /// nothing. No other key from the number [`Self::from`] on is this one.
    pub(super) fn search<T>(&self, key: KeyHash, mut find: impl FnMut(Range<u64>, Link) -> Option<T>) -> Option<T> {
        let hash = spread(key, self.seed);
        let bits = bits(hash);
        for filter in &self.filters {
            if let Some(found) = filter.look(hash, bits).and_then(|(among, chain)| find(among, chain)) {
                return Some(found);
            }
        }
        self.newest.look(hash, bits).and_then(|(among, chain)| find(among, chain))
    }

    /// Reads the buckets of these keys. Close after each other the reads wait for memory together; what is done with each key
    /// afterwards would keep them apart.
    pub(super) fn touch(&self, keys: &[KeyHash]) {
        for filter in self.filters.iter().chain([&self.newest]) {
            let bucket = |key: &KeyHash| filter.buckets[filter.place(spread(*key, self.seed))] as u64;
            std::hint::black_box(keys.iter().fold(0, |all, key| all | bucket(key)));
        }
    }

    /// Keys with smaller numbers need not be found any more.
    pub(super) fn forget_before(&mut self, first: u64) {
        while self.filters.front().is_some_and(|filter| filter.end <= first) {
            self.filters.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{item, Filling};
    use super::*;

    #[test]
    fn a_window_that_keeps_its_length_has_one_filter_of_that_size_which_few_new_keys_pass() {
        let mut filling = Filling::starting(0);
        for length in [10_000, 100_000, 5_000] {
            (0..5_000).for_each(|_| filling.apply((0..100).map(|_| None), length));
            if length == 100_000 {
                filling.restart();
            }
            let seen = &filling.window.seen;
            assert!(seen.filters.is_empty() && seen.newest.capacity() <= length * 3 / 2, "{seen:?} for {length}");
            let passed = (0..100_000).filter_map(|n| seen.search(item(!n).key, |_, _| Some(()))).count();
            assert!(passed < 1_500, "{passed} of 100 000 new keys look like old ones");
        }
    }

    #[test]
    fn few_filters_hold_the_keys_of_a_window_that_grows() {
        let mut filling = Filling::starting(0);
        (0..10_000).for_each(|_| filling.apply((0..100).map(|_| None), usize::MAX));
        assert_eq!(filling.window.seen.filters.len() + 1, 2);
    }

    #[test]
    fn what_is_taken_back_leaves_nothing() {
        let mut seen = Seen::starting(7, 0, 0);
        let mut insert = |numbers: Range<u64>| {
            for number in numbers {
                seen.insert(item(number).key, number);
            }
            seen.newest.buckets.clone()
        };
        let before = insert(0..1_000);
        assert_ne!(insert(1_000..2_000), before);
        seen.take_back(1_000);
        assert_eq!(seen.newest.buckets, before);
    }
}
