//! The key window (protocol I7): the recently applied idempotency keys, each with its payload hash and offset.
//!
//! All keys ever applied are numbered consecutively, and the window is always a suffix of that sequence. Eviction only
//! raises the first number, and deletes nothing.
//!
//! ```text
//!   numbers    ─── evicted ───│ first ─────────────── the window ─────────────── next
//!   parts                [ block ][ block ][ block ] [ table ] [ recent ]
//!                          in the key index on disk      in memory
//! ```
//!
//! Each replica decides for itself how much stays in memory. The answers do not depend on that.
//!
//! - `table`: keys in memory.
//! - `block`: keys in the on-disk index, with a small summary in memory.
//! - `filter`: a Bloom filter with hash chains, which recognises nearly every new key in one memory access.
//! - `ages`: when the keys were applied.

mod ages;
mod block;
mod filter;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use quorate_proto::hash::{KeyHash, PayloadHash};
use quorate_proto::ids::{LogIndex, Offset};
use quorate_proto::key_run::{KeyItem, KeyRun, VOID};
use quorate_proto::limits::KEY_WINDOW;
use quorate_proto::time::LogTime;

use super::expiry::Ageing;
use super::PartitionLimits;
use ages::{Age, Ages, Reading};
pub use block::{BlockId, BlockName, IndexedKey, KeyBlock, KeyPlace, SortedKeys};
use filter::Seen;
pub use table::KeyTable;
use table::Link;

/// A table is sealed at this many keys, so that sorting, writing and freeing it stay quick.
const TABLE_KEYS: usize = 1 << 19;

/// The state of a key in the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownKey {
    /// A record with this key is committed.
    Committed {
        /// The record's offset.
        offset: Offset,
        /// The hash of its payload.
        payload: PayloadHash,
    },
    /// It can never be applied (I8).
    Void,
}

impl From<&KeyItem> for KnownKey {
    fn from(item: &KeyItem) -> Self {
        match item.offset {
            VOID => Self::Void,
            offset => Self::Committed { offset, payload: item.payload },
        }
    }
}

/// The results of reads from the key index.
pub type KeysFound = BTreeMap<KeyPlace, IndexedKey>;

/// The keys of one entry or query that are in the window but not in memory.
#[derive(Clone, Debug, Default)]
pub struct OldKeys(BTreeMap<KeyHash, KeyItem>);

/// The keys of consecutive entries.
#[derive(Clone, Debug)]
enum Part {
    Indexed(Arc<KeyBlock>),
    Memory(Arc<KeyTable>),
}

impl Part {
    fn ages(&self) -> &Ages {
        match self {
            Self::Indexed(block) => &block.ages,
            Self::Memory(table) => &table.ages,
        }
    }
}

/// The oldest run that still has a key in the window.
#[derive(Clone, Copy, Debug)]
struct Oldest {
    age: Age,
    /// Number after its last key.
    end: u64,
}

#[derive(Clone, Debug)]
pub(super) struct KeyWindow {
    seed: u64,
    /// Number of the oldest key.
    first: u64,
    /// Sealed parts, each with the number of its first key: first those in the index, then those in memory.
    parts: VecDeque<(u64, Part)>,
    recent: KeyTable,
    /// Covers all keys in memory and those spilled from it, but not the blocks that the window was restored from.
    seen: Seen,
    oldest: Option<Oldest>,
    /// The position after the oldest run, in the first part.
    reading: Reading,
    /// Log time of the newest evicted key.
    evicted_through: LogTime,
}

/// The window's fields in a checkpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kept {
    pub(super) count: u64,
    /// The number of keys ever applied.
    pub(super) applied: u64,
    pub(super) evicted_through: LogTime,
}

impl KeyWindow {
    pub(super) fn new(seed: u64) -> Self {
        Self::starting(seed, 0, LogTime::ZERO)
    }

    fn starting(seed: u64, first: u64, evicted_through: LogTime) -> Self {
        Self {
            seed,
            first,
            parts: VecDeque::new(),
            recent: KeyTable::new(seed, first),
            seen: Seen::starting(seed, first, 0),
            oldest: None,
            reading: Reading::default(),
            evicted_through,
        }
    }

    /// The number of the next key, which equals the number of keys ever applied.
    pub(super) fn next(&self) -> u64 {
        self.recent.end()
    }

    pub(super) fn len(&self) -> usize {
        (self.next() - self.first) as usize
    }

    fn tables(&self) -> impl Iterator<Item = &Arc<KeyTable>> {
        self.parts.iter().rev().map_while(|(_, part)| match part {
            Part::Memory(table) => Some(table),
            Part::Indexed(_) => None,
        })
    }

    fn blocks(&self) -> impl Iterator<Item = (u64, &Arc<KeyBlock>)> {
        self.parts.iter().map_while(|(first, part)| match part {
            Part::Indexed(block) => Some((*first, block)),
            Part::Memory(_) => None,
        })
    }

    fn in_memory(&self, key: KeyHash) -> Option<&KeyItem> {
        self.seen.search(key, |among, chain| self.follow(chain, key, among.start.max(self.first)..among.end))
    }

    /// Searches a hash chain for `key`, among the in-memory keys with these numbers.
    #[cold]
    fn follow(&self, mut link: Link, key: KeyHash, among: Range<u64>) -> Option<&KeyItem> {
        let mut number = self.next();
        loop {
            number = link.before(number).filter(|number| *number >= among.start)?;
            let older = || self.tables().find_map(|table| table.numbered(number));
            let (item, earlier) = self.recent.numbered(number).or_else(older)?;
            if number < among.end && item.key == key {
                return Some(item);
            }
            link = earlier;
        }
    }

    /// Looks a key up. `old` must hold the result of [`Self::recall`] for it.
    pub(super) fn get(&self, key: KeyHash, old: &OldKeys) -> Option<KnownKey> {
        self.in_memory(key).or_else(|| old.0.get(&key)).map(KnownKey::from)
    }

    /// True if some keys are only in the index.
    pub(super) fn has_blocks(&self) -> bool {
        matches!(self.parts.front(), Some((_, Part::Indexed(_))))
    }

    /// Adds `key` to `old` if the results in `found` show it in the index. Appends the locations that must still be
    /// read to the last argument.
    pub(super) fn recall(&self, key: KeyHash, found: &KeysFound, old: &mut OldKeys, asks: &mut Vec<KeyPlace>) {
        let before = asks.len();
        let mut ask = |among: Range<u64>| {
            let blocks = self.blocks().take_while(|(first, _)| *first < among.end);
            for (first, block) in blocks.filter(|(first, block)| first + u64::from(block.name().keys) > among.start) {
                for place in block.places(key) {
                    match found.get(&place) {
                        None if !asks[before..].contains(&place) => asks.push(place),
                        Some(there) if there.item.key == key && first + u64::from(there.number) >= self.first => {
                            old.0.insert(key, there.item);
                        }
                        _ => {}
                    }
                }
            }
        };
        // The filters do not cover the restored blocks.
        ask(0..self.seen.from());
        self.seen.search(key, |among, _| {
            ask(among);
            None::<()>
        });
        if asks.len() > before && self.in_memory(key).is_some() {
            // The key is in memory, so any older copy has been evicted.
            asks.truncate(before);
        }
    }

    /// Prefetches the filter buckets of these keys.
    pub(super) fn touch(&self, keys: &[KeyHash]) {
        self.seen.touch(keys);
    }

    /// Inserts a key that is not in the window. Its entry must be finished with [`Self::push_run`].
    pub(super) fn insert(&mut self, item: &KeyItem) {
        let link = self.seen.insert(item.key, self.next());
        self.recent.insert(item, link);
    }

    /// Removes the last `count` keys of the unfinished entry.
    pub(super) fn take_back(&mut self, count: usize) {
        self.seen.take_back(count);
        self.recent.take_back(count);
    }

    /// Finishes an entry that inserted `keys` keys.
    pub(super) fn push_run(&mut self, index: LogIndex, log_time: LogTime, keys: usize) {
        if keys == 0 {
            return;
        }
        let keys = u32::try_from(keys).expect("an entry has fewer keys");
        self.recent.close_run(Age { index, log_time, keys });
        self.seen.close(self.first, &mut self.recent);
        if self.oldest.is_none() {
            self.advance();
        }
        self.close_at(TABLE_KEYS);
    }

    fn close_at(&mut self, keys: usize) {
        if self.recent.len() < keys.max(1) {
            return;
        }
        let next = KeyTable::new(self.seed, self.next());
        let mut recent = std::mem::replace(&mut self.recent, next);
        if let (true, Some(Oldest { age, end })) = (self.parts.is_empty(), self.oldest) {
            // Earlier key runs may be deleted already, and the block could not be rebuilt without them.
            recent.begin_at(age, end - u64::from(age.keys), &mut self.reading);
        }
        self.parts.push_back((recent.start(), Part::Memory(Arc::new(recent))));
    }

    /// Evicts expired and excess keys. The result depends only on the applied keys and the expiry clock.
    pub(super) fn evict(&mut self, ageing: &Ageing, limits: &PartitionLimits) {
        while let Some(Oldest { age, end }) = self.oldest {
            let aged = ageing.since(age.log_time).after(KEY_WINDOW) < ageing.now;
            let surplus = if aged { self.len().saturating_sub(limits.keys_min) } else { 0 };
            let surplus = surplus.max(self.len().saturating_sub(limits.keys_max)) as u64;
            if surplus == 0 {
                return;
            }
            self.first = end.min(self.first + surplus);
            self.seen.forget_before(self.first);
            self.evicted_through = self.evicted_through.max(ageing.made_by(age.log_time));
            if self.first == end {
                self.advance();
            }
        }
    }

    /// Advances to the run that holds the window's first key, and drops the parts before it.
    fn advance(&mut self) {
        loop {
            let (start, ages) = match self.parts.front() {
                Some((first, part)) => (*first, part.ages()),
                None => (self.recent.first, &self.recent.ages),
            };
            let before = self.oldest.map_or(start, |oldest| oldest.end);
            match ages.next(&mut self.reading) {
                Some(age) => {
                    let end = before + u64::from(age.keys);
                    self.oldest = Some(Oldest { age, end });
                    if end > self.first {
                        return;
                    }
                }
                None if self.parts.pop_front().is_some() => self.reading = Reading::default(),
                None => {
                    // All keys are evicted, so free their memory.
                    self.recent = KeyTable::new(self.seed, self.next());
                    (self.oldest, self.reading) = (None, Reading::default());
                    return;
                }
            }
        }
    }

    /// True if a key created at this time may have been applied and evicted.
    pub(super) fn may_have_forgotten(&self, made: LogTime) -> bool {
        made <= self.evicted_through
    }

    /// True if a key created at this time is older than the window guarantees, or older than what it still holds.
    pub(super) fn is_beyond(&self, made: LogTime, ageing: &Ageing) -> bool {
        ageing.since(made).after(KEY_WINDOW) < ageing.now || self.may_have_forgotten(made)
    }

    /// A clock jump was accepted. Keys evicted during the pause may have been created at any time up to now.
    pub(super) fn accepted(&mut self, ageing: &Ageing) {
        if self.evicted_through > LogTime::ZERO {
            self.evicted_through = ageing.made_by(self.evicted_through);
        }
    }

    /// The first entry whose key run is still needed. Rebuilding a sealed part needs all its runs, even evicted ones.
    pub(super) fn oldest_run(&self) -> Option<LogIndex> {
        let oldest = self.oldest?;
        Some(match self.parts.front() {
            Some((_, Part::Indexed(block))) => block.name().from,
            Some((_, Part::Memory(table))) => table.from,
            None => oldest.age.index,
        })
    }

    pub(super) fn evicted_through(&self) -> LogTime {
        self.evicted_through
    }

    /// The number of keys that are fully in memory.
    pub(super) fn held(&self) -> usize {
        self.recent.len() + self.tables().map(|table| table.len()).sum::<usize>()
    }

    /// The oldest table, to be spilled to the index, if more keys than the limit are in memory. At least half the limit
    /// stays in memory, because most retries come soon.
    pub(super) fn surplus(&mut self, most: usize) -> Option<Arc<KeyTable>> {
        self.close_at(most / 2);
        (self.held() > most).then(|| self.tables().last().cloned()).flatten()
    }

    /// Replaces a table by its block in the index. Returns false if the window no longer has that table.
    pub(super) fn indexed(&mut self, block: Arc<KeyBlock>) -> bool {
        let name = *block.name();
        let blocks = self.blocks().count();
        match self.parts.get_mut(blocks) {
            Some((_, part @ Part::Memory(_))) => {
                let Part::Memory(table) = &*part else { return false };
                let same = (table.from, table.through, table.count()) == (name.from, name.through, name.keys);
                if same {
                    *part = Part::Indexed(block);
                }
                same
            }
            _ => false,
        }
    }

    /// Parts that are in the index, oldest first.
    pub(super) fn names(&self) -> impl Iterator<Item = &BlockName> {
        self.blocks().map(|(_, block)| block.name())
    }

    /// Restores the window from its blocks and the runs after them. `None` if keys are missing or one occurs twice.
    pub(super) fn restore(seed: u64, kept: &Kept, blocks: Vec<Arc<KeyBlock>>, runs: &[KeyRun]) -> Option<Self> {
        let covered = blocks.last().map_or(LogIndex::ZERO, |block| block.name().through);
        let runs = &runs[runs.partition_point(|run| run.index <= covered)..];
        let in_runs: u64 = runs.iter().map(|run| run.count() as u64).sum();
        let in_blocks: u64 = blocks.iter().map(|block| u64::from(block.name().keys)).sum();
        // An older version did not count them all.
        let next = kept.applied.max(in_runs + in_blocks);
        let first = next.checked_sub(kept.count)?;
        let mut number = next.checked_sub(in_runs + in_blocks).filter(|start| *start <= first)?;
        let mut window = Self::starting(seed, first, kept.evicted_through);
        for block in blocks {
            let keys = u64::from(block.name().keys);
            window.parts.push_back((number, Part::Indexed(block)));
            number += keys;
        }
        (window.recent, window.seen) = (KeyTable::new(seed, number), Seen::starting(seed, number, kept.count as usize));
        for run in runs {
            number += run.count() as u64;
            if number <= first {
                window.recent = KeyTable::new(seed, number);
                continue;
            }
            for item in run.items() {
                if window.next() >= first && window.in_memory(item.key).is_some() {
                    return None;
                }
                window.insert(&item);
            }
            window.push_run(run.index, run.log_time, run.count());
        }
        if window.oldest.is_none() && kept.count > 0 {
            window.advance();
        }
        Some(window)
    }
}
