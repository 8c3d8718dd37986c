//! Keys in memory, in the order of application, each with a hash chain link to an earlier key (see `filter.rs`).
//!
//! Tables are dropped as a whole. Single keys are removed only when their own entry rolls them back.

use std::fmt;

use quorate_proto::hash::KeyHash;
use quorate_proto::ids::LogIndex;
use quorate_proto::key_run::KeyItem;

use super::ages::{RunCursor, RunInfo, RunLog};

/// Items are stored in chunks of this size, so that growing copies little.
const CHUNK_ITEMS: usize = 4_096;

/// A seeded hash of a key. Clients choose the keys, and without a secret seed they could force collisions that make
/// every lookup slow.
pub(super) fn seeded_hash(key: KeyHash, seed: u64) -> u64 {
    let (low, high) = (key.0 as u64 ^ seed, (key.0 >> 64) as u64 ^ seed.rotate_left(32) ^ 0x9e37_79b9_7f4a_7c15);
    let product = u128::from(low) * u128::from(high);
    let mixed = (product as u64 ^ (product >> 64) as u64).wrapping_mul(0xd6e8_feb8_6659_fd93);
    mixed ^ (mixed >> 32)
}

/// A hash chain link: the low 32 bits of the key's number plus one. An unset or wrapped link leads to an arbitrary
/// earlier key or to none, which costs a few steps but never changes a result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link(pub u32);

impl Link {
    pub(super) fn to(number: u64) -> Self {
        Self((number + 1) as u32)
    }

    /// The number of the linked key, which is less than `end`.
    pub(super) fn before(self, end: u64) -> Option<u64> {
        end.checked_sub(u64::from((end as u32).wrapping_sub(self.0)) + 1)
    }
}

/// Consecutively applied keys, held in memory.
#[derive(Clone)]
pub struct KeyTable {
    pub(super) seed: u64,
    /// Number of the first key.
    pub(super) first: u64,
    /// The first entry that added keys.
    pub(super) from: LogIndex,
    /// The last entry that added keys.
    pub(super) through: LogIndex,
    pub(super) ages: RunLog,
    chunks: Vec<Vec<KeyItem>>,
    len: u32,
    /// The number of keys that were evicted before the table was sealed. They are not written to the index.
    evicted: u32,
    /// The link of each item, chunked like the items.
    links: Vec<Vec<Link>>,
}

impl fmt::Debug for KeyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyTable({} keys of {}..={})", self.len, self.from, self.through)
    }
}

impl KeyTable {
    pub(super) fn new(seed: u64, first: u64) -> Self {
        let (from, through) = (LogIndex::ZERO, LogIndex::ZERO);
        Self {
            seed,
            first,
            from,
            through,
            ages: RunLog::default(),
            chunks: Vec::new(),
            len: 0,
            evicted: 0,
            links: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Number after that of the last key.
    pub(super) fn end(&self) -> u64 {
        self.first + u64::from(self.len)
    }

    fn item(&self, at: u32) -> &KeyItem {
        &self.chunks[at as usize / CHUNK_ITEMS][at as usize % CHUNK_ITEMS]
    }

    /// Replaces the link of every key, in order, by the result of `link` for the key and its number.
    pub(super) fn relink(&mut self, mut link: impl FnMut(KeyHash, u64) -> Link) {
        let all = self.chunks.iter().flatten().zip(self.links.iter_mut().flatten());
        all.zip(self.first..).for_each(|((item, stored), number)| *stored = link(item.key, number));
    }

    /// The number of the first key to be written to the index.
    pub(super) fn start(&self) -> u64 {
        self.first + u64::from(self.evicted)
    }

    /// The keys to be written to the index, in order.
    pub(super) fn items(&self) -> impl Iterator<Item = &KeyItem> {
        (0..self.count()).map(|number| self.item_for_index(number))
    }

    /// One of [`Self::items`].
    pub(super) fn item_for_index(&self, number: u32) -> &KeyItem {
        self.item(self.evicted + number)
    }

    /// The number of [`Self::items`].
    pub(super) fn count(&self) -> u32 {
        self.len - self.evicted
    }

    /// Excludes the runs before `oldest`, whose first key has the number `start`. The cursor must be just after
    /// `oldest`.
    pub(super) fn begin_at(&mut self, oldest: RunInfo, start: u64, cursor: &mut RunCursor) {
        if start == self.start() {
            return;
        }
        let (mut ages, mut new_cursor) = (RunLog::default(), RunCursor::default());
        ages.push(oldest);
        ages.next(&mut new_cursor);
        while let Some(age) = self.ages.next(cursor) {
            ages.push(age);
        }
        self.evicted = u32::try_from(start - self.first).expect("a table's key count fits in its integer type");
        (self.from, self.ages, *cursor) = (oldest.index, ages, new_cursor);
    }

    /// The key with this number, if it is here.
    pub(super) fn get(&self, number: u64) -> Option<(&KeyItem, Link)> {
        let at = number.checked_sub(self.first)? as usize;
        Some((
            self.chunks.get(at / CHUNK_ITEMS)?.get(at % CHUNK_ITEMS)?,
            self.links[at / CHUNK_ITEMS][at % CHUNK_ITEMS],
        ))
    }

    /// Adds a key. Any earlier copy in this table has been evicted.
    pub(super) fn insert(&mut self, item: &KeyItem, link: Link) {
        let chunk = self.len() / CHUNK_ITEMS;
        if chunk == self.chunks.len() {
            // Preallocate only the later chunks, so that small tables stay small.
            let capacity = if chunk == 0 { 0 } else { CHUNK_ITEMS };
            self.chunks.push(Vec::with_capacity(capacity));
            self.links.push(Vec::with_capacity(capacity));
        }
        self.chunks[chunk].push(*item);
        self.links[chunk].push(link);
        self.len += 1;
    }

    /// Removes the last `count` keys.
    pub(super) fn roll_back(&mut self, count: usize) {
        for _ in 0..count {
            self.len -= 1;
            let chunk = self.len() / CHUNK_ITEMS;
            self.chunks[chunk].pop();
            self.links[chunk].pop();
        }
    }

    /// Finishes an entry that added the last `age.keys` keys.
    pub(super) fn close_run(&mut self, age: RunInfo) {
        if self.through == LogIndex::ZERO {
            self.from = age.index;
        }
        self.through = age.index;
        self.ages.push(age);
    }
}
