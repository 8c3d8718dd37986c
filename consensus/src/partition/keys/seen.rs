//! Which keys the window may hold: of a new key a word or two say that it is new, however many keys, tables and blocks there
//! are.
//!
//! ```text
//!   numbers    ─ gone ─│ first ───────────── the window ───────────────── next
//!   filters        [      262 144      ][            1 048 576           ][ …
//! ```
//! Blocked Bloom filters (Putze, Sanders, Singler: *Cache-, Hash- and Space-Efficient Bloom Filters*, 2007) with blocks of one word, each
//! filter for as many keys as the window held when it was begun, and while nothing has left yet for four times as many: each costs a
//! new key a look into memory. Small ones are therefore not kept: their keys go into the next one. A filter goes when all its keys left the
//! window. So little is computed for a key that a processor goes on to the next ones while memory answers.

use std::collections::VecDeque;

use quorate_proto::hash::KeyHash;

use super::table::spread;

/// Fewest keys of a filter.
const SMALLEST: usize = 1 << 12;
/// Most: 6 MiB.
const LARGEST: usize = 1 << 22;
/// Keys of one word: 13 bits for each. To a full filter one new key of a hundred looks like an old one.
const WORD_KEYS: usize = 5;
const GROWTH: usize = 4;
/// Most keys that are put into another filter at once: it takes about a millisecond.
const MOVED: u64 = 100_000;

#[derive(Clone)]
struct Filter {
    /// Number of its first key.
    first: u64,
    words: Vec<u64>,
}

impl Filter {
    fn new(first: u64, keys: usize) -> Self {
        Self { first, words: vec![0; keys.clamp(SMALLEST, LARGEST).div_ceil(WORD_KEYS)] }
    }

    /// It holds all the keys that it was made for, once the next one has this number.
    fn is_full(&self, next: u64) -> bool {
        next - self.first >= (self.words.len() * WORD_KEYS) as u64
    }

    /// Which word a key is in, by the high bits of its hash.
    fn place(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.words.len() as u128) >> 64) as usize
    }

    /// Adds a key. Returns which word that changed, and what this was.
    fn insert(&mut self, hash: u64) -> (usize, u64) {
        let place = self.place(hash);
        let before = self.words[place];
        self.words[place] |= bits(hash);
        (place, before)
    }
}

/// Four bits of a word, by the low bits of a hash.
fn bits(hash: u64) -> u64 {
    1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63) | 1 << (hash >> 18 & 63)
}

/// Keys from the number [`Self::from`] on.
#[derive(Clone)]
pub(super) struct Seen {
    seed: u64,
    from: u64,
    filters: VecDeque<Filter>,
    newest: Filter,
    /// Words that the keys of an entry changed, which is not closed yet, and what these were.
    changed: Vec<(usize, u64)>,
}

impl std::fmt::Debug for Seen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Seen({} filters from {})", self.filters.len() + 1, self.from)
    }
}

impl Seen {
    /// Nothing yet; the next key has the number `from`.
    pub(super) fn starting(seed: u64, from: u64) -> Self {
        Self { seed, from, filters: VecDeque::new(), newest: Filter::new(from, 0), changed: Vec::new() }
    }

    /// Of keys with smaller numbers it says nothing.
    pub(super) fn from(&self) -> u64 {
        self.from
    }

    /// Adds the next key.
    pub(super) fn insert(&mut self, key: KeyHash) {
        self.changed.push(self.newest.insert(spread(key, self.seed)));
    }

    /// Takes back the last `count` keys of an entry that is not closed yet: nothing of them stays.
    pub(super) fn take_back(&mut self, count: usize) {
        for (place, before) in self.changed.drain(self.changed.len() - count..).rev() {
            self.newest.words[place] = before;
        }
    }

    /// Closes an entry. The window holds `held` keys by now, and the next one has the number `next`. `all`: the keys from
    /// [`Self::from`] on, if they are at hand.
    pub(super) fn close(&mut self, next: u64, held: usize, all: Option<impl Iterator<Item = KeyHash>>) {
        self.changed.clear();
        if !self.newest.is_full(next) {
            return;
        }
        let grows = self.filters.front().unwrap_or(&self.newest).first == self.from;
        match all {
            Some(all) if grows && next - self.from <= MOVED.min(held as u64) => {
                self.filters.clear();
                self.newest = Filter::new(self.from, held * GROWTH);
                for key in all {
                    self.newest.insert(spread(key, self.seed));
                }
            }
            _ => {
                let keys = if grows { held * GROWTH } else { held };
                self.filters.push_back(std::mem::replace(&mut self.newest, Filter::new(next, keys)));
            }
        }
    }

    /// False: no key from the number [`Self::from`] on is this one.
    pub(super) fn may_hold(&self, key: KeyHash) -> bool {
        let hash = spread(key, self.seed);
        let bits = bits(hash);
        let holds = |filter: &Filter| filter.words[filter.place(hash)] & bits == bits;
        holds(&self.newest) || self.filters.iter().any(holds)
    }

    /// [`Self::may_hold`] of many keys, by their hashes. Nothing here branches on what is read, so the reads wait for memory together.
    pub(super) fn may_hold_each(&self, hashes: &[u64]) -> Vec<bool> {
        let wanted: Vec<u64> = hashes.iter().copied().map(bits).collect();
        let mut held = vec![false; hashes.len()];
        for filter in self.filters.iter().chain([&self.newest]) {
            for ((held, hash), bits) in held.iter_mut().zip(hashes).zip(&wanted) {
                *held |= filter.words[filter.place(*hash)] & bits == *bits;
            }
        }
        held
    }

    /// Keys with smaller numbers need not be found any more.
    pub(super) fn forget_before(&mut self, first: u64) {
        // What stands in a filter ends where the next one begins.
        while !self.filters.is_empty() && self.filters.get(1).unwrap_or(&self.newest).first <= first {
            self.filters.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> KeyHash {
        KeyHash(u128::from(spread(KeyHash(u128::from(number)), 1)) << 64 | u128::from(number))
    }

    /// Entries of 100 keys, of which the window keeps the last `window`.
    fn filled(keys: u64, window: u64) -> Seen {
        let mut seen = Seen::starting(7, 0);
        for number in 0..keys {
            seen.insert(key(number));
            if number % 100 == 99 {
                let all = (number < 500_000).then(|| (0..=number).map(key));
                seen.close(number + 1, (number + 1).min(window) as usize, all);
                assert!(!seen.newest.is_full(number + 1), "it would be made anew after every entry");
                seen.forget_before((number + 1).saturating_sub(window));
            }
        }
        seen
    }

    #[test]
    fn every_key_of_the_window_is_found_and_few_others_are() {
        let (keys, window) = (3_000_000, 400_000);
        let seen = filled(keys, window);
        assert!((keys - window..keys).all(|number| seen.may_hold(key(number))));
        let wrong = (keys..keys + 100_000).filter(|number| seen.may_hold(key(*number))).count();
        assert!(wrong < 3_000, "{wrong} of 100 000 new keys look like old ones");
        let some = (0..keys + 100_000).step_by(97).map(key);
        let hashes: Vec<u64> = some.clone().map(|key| spread(key, seen.seed)).collect();
        assert!(seen.may_hold_each(&hashes).into_iter().eq(some.map(|key| seen.may_hold(key))));
    }

    #[test]
    fn filters_take_as_much_as_the_window_needs() {
        for window in [10_000, 100_000, 1_000_000] {
            let seen = filled(12 * window, window);
            let words: usize = seen.filters.iter().chain([&seen.newest]).map(|filter| filter.words.len()).sum();
            assert!(words * WORD_KEYS <= 3 * window as usize, "{words} words for {window} keys");
        }
    }

    #[test]
    fn few_filters_hold_the_keys_of_a_window_that_grows() {
        let (moved, mut left) = (filled(1_000_000, 1_000_000), Seen::starting(7, 0));
        assert_eq!(moved.filters.len() + 1, 2);
        assert!((0..1_000_000).all(|number| moved.may_hold(key(number))));
        // Without the keys there are more of them, and nothing is missing either.
        for number in 0..100_000 {
            left.insert(key(number));
            left.close(number + 1, number as usize + 1, None::<std::iter::Empty<KeyHash>>);
        }
        assert_eq!(left.filters.len() + 1, 3);
        assert!((0..100_000).all(|number| left.may_hold(key(number))));
    }

    #[test]
    fn what_is_taken_back_leaves_nothing() {
        let mut seen = filled(10_000, 10_000);
        let before = seen.newest.words.clone();
        for attempt in 1..1_000 {
            (0..100).for_each(|number| seen.insert(key(attempt << 32 | number)));
            assert!((0..100).all(|number| seen.may_hold(key(attempt << 32 | number))));
            seen.take_back(100);
            seen.close(10_000, 10_000, None::<std::iter::Empty<KeyHash>>);
        }
        assert_eq!(seen.newest.words, before);
        seen.insert(key(10_000));
        seen.insert(key(10_001));
        seen.take_back(1);
        assert!(seen.may_hold(key(10_000)));
    }
}
