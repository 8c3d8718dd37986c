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

use super::expiry::ExpiryClock;
use super::PartitionLimits;
use ages::{RunCursor, RunInfo, RunLog};
pub use block::{BlockId, BlockName, IndexedKey, KeyBlock, KeyLocation, SortedKeys};
use filter::KeyFilter;
pub use table::KeyTable;
use table::Link;

/// A table is sealed at this many keys, so that sorting, writing and freeing it stay quick.
const TABLE_KEYS: usize = 1 << 19;

/// The state of a key in the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKey {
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

impl From<&KeyItem> for WindowKey {
    fn from(item: &KeyItem) -> Self {
        match item.offset {
            VOID => Self::Void,
            offset => Self::Committed { offset, payload: item.payload },
        }
    }
}

/// The results of reads from the key index.
pub type KeyIndexResults = BTreeMap<KeyLocation, IndexedKey>;

/// The keys of one entry or query that are in the window but not in memory.
#[derive(Clone, Debug, Default)]
pub struct SpilledKeys(BTreeMap<KeyHash, KeyItem>);

/// The keys of consecutive entries.
#[derive(Clone, Debug)]
enum Part {
    Indexed(Arc<KeyBlock>),
    Memory(Arc<KeyTable>),
}

impl Part {
    fn ages(&self) -> &RunLog {
        match self {
            Self::Indexed(block) => &block.ages,
            Self::Memory(table) => &table.ages,
        }
    }
}

/// The oldest run that still has a key in the window.
#[derive(Clone, Copy, Debug)]
struct OldestRun {
    age: RunInfo,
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
    filter: KeyFilter,
    oldest: Option<OldestRun>,
    /// The position after the oldest run, in the first part.
    cursor: RunCursor,
    /// Log time of the newest evicted key.
    evicted_through: LogTime,
}

/// The window's fields in a checkpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct SavedWindow {
    pub(super) count: u64,
    /// The number of keys ever applied.
    pub(super) applied: u64,
    pub(super) evicted_through: LogTime,
}

impl KeyWindow {
    pub(super) fn new(seed: u64) -> Self {
        Self::starting_at(seed, 0, LogTime::ZERO)
    }

    fn starting_at(seed: u64, first: u64, evicted_through: LogTime) -> Self {
        Self {
            seed,
            first,
            parts: VecDeque::new(),
            recent: KeyTable::new(seed, first),
            filter: KeyFilter::starting_at(seed, first, 0),
            oldest: None,
            cursor: RunCursor::default(),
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
        self.filter
            .search(key, |numbers, chain| self.search_chain(chain, key, numbers.start.max(self.first)..numbers.end))
    }

    /// Searches a hash chain for `key`, among the in-memory keys with these numbers.
    #[cold]
    fn search_chain(&self, mut link: Link, key: KeyHash, numbers: Range<u64>) -> Option<&KeyItem> {
        let mut number = self.next();
        loop {
            number = link.before(number).filter(|number| *number >= numbers.start)?;
            let older = || self.tables().find_map(|table| table.get(number));
            let (item, earlier) = self.recent.get(number).or_else(older)?;
            if number < numbers.end && item.key == key {
                return Some(item);
            }
            link = earlier;
        }
    }

    /// Looks a key up. `old` must hold the result of [`Self::lookup_indexed`] for it.
    pub(super) fn get(&self, key: KeyHash, old: &SpilledKeys) -> Option<WindowKey> {
        self.in_memory(key).or_else(|| old.0.get(&key)).map(WindowKey::from)
    }

    /// True if some keys are only in the index.
    pub(super) fn has_blocks(&self) -> bool {
        matches!(self.parts.front(), Some((_, Part::Indexed(_))))
    }

    /// Adds `key` to `old` if the results in `found` show it in the index. Appends the locations that must still be
    /// read to the last argument.
    pub(super) fn lookup_indexed(
        &self,
        key: KeyHash,
        found: &KeyIndexResults,
        old: &mut SpilledKeys,
        lookups: &mut Vec<KeyLocation>,
    ) {
        let before = lookups.len();
        let mut lookup = |numbers: Range<u64>| {
            let blocks = self.blocks().take_while(|(first, _)| *first < numbers.end);
            for (first, block) in blocks.filter(|(first, block)| first + u64::from(block.name().keys) > numbers.start) {
                for location in block.candidate_locations(key) {
                    match found.get(&location) {
                        None if !lookups[before..].contains(&location) => lookups.push(location),
                        Some(indexed_key)
                            if indexed_key.item.key == key && first + u64::from(indexed_key.number) >= self.first =>
                        {
                            old.0.insert(key, indexed_key.item);
                        }
                        _ => {}
                    }
                }
            }
        };
        // The filters do not cover the restored blocks.
        lookup(0..self.filter.from());
        self.filter.search(key, |numbers, _| {
            lookup(numbers);
            None::<()>
        });
        if lookups.len() > before && self.in_memory(key).is_some() {
            // The key is in memory, so any older copy has been evicted.
            lookups.truncate(before);
        }
    }

    /// Prefetches the filter buckets of these keys.
    pub(super) fn prefetch(&self, keys: &[KeyHash]) {
        self.filter.prefetch(keys);
    }

    /// Inserts a key that is not in the window. Its entry must be finished with [`Self::push_run`].
    pub(super) fn insert(&mut self, item: &KeyItem) {
        let link = self.filter.insert(item.key, self.next());
        self.recent.insert(item, link);
    }

    /// Removes the last `count` keys of the unfinished entry.
    pub(super) fn roll_back(&mut self, count: usize) {
        self.filter.roll_back(count);
        self.recent.roll_back(count);
    }

    /// Finishes an entry that inserted `keys` keys.
    pub(super) fn push_run(&mut self, index: LogIndex, log_time: LogTime, keys: usize) {
        if keys == 0 {
            return;
        }
        let keys = u32::try_from(keys).expect("an entry's key count fits in its integer type");
        self.recent.close_run(RunInfo { index, log_time, keys });
        self.filter.close(self.first, &mut self.recent);
        if self.oldest.is_none() {
            self.advance();
        }
        self.seal_at(TABLE_KEYS);
    }

    fn seal_at(&mut self, keys: usize) {
        if self.recent.len() < keys.max(1) {
            return;
        }
        let next = KeyTable::new(self.seed, self.next());
        let mut recent = std::mem::replace(&mut self.recent, next);
        if let (true, Some(OldestRun { age, end })) = (self.parts.is_empty(), self.oldest) {
            // Earlier key runs may be deleted already, and the block could not be rebuilt without them.
            recent.begin_at(age, end - u64::from(age.keys), &mut self.cursor);
        }
        self.parts.push_back((recent.start(), Part::Memory(Arc::new(recent))));
    }

    /// Evicts expired and excess keys. The result depends only on the applied keys and the expiry clock.
    pub(super) fn evict(&mut self, expiry: &ExpiryClock, limits: &PartitionLimits) {
        while let Some(OldestRun { age, end }) = self.oldest {
            let is_expired = expiry.age_origin(age.log_time).after(KEY_WINDOW) < expiry.now;
            let excess = if is_expired { self.len().saturating_sub(limits.keys_min) } else { 0 };
            let excess = excess.max(self.len().saturating_sub(limits.keys_max)) as u64;
            if excess == 0 {
                return;
            }
            self.first = end.min(self.first + excess);
            self.filter.evict_before(self.first);
            self.evicted_through = self.evicted_through.max(expiry.latest_creation(age.log_time));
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
            match ages.next(&mut self.cursor) {
                Some(age) => {
                    let end = before + u64::from(age.keys);
                    self.oldest = Some(OldestRun { age, end });
                    if end > self.first {
                        return;
                    }
                }
                None if self.parts.pop_front().is_some() => self.cursor = RunCursor::default(),
                None => {
                    // All keys are evicted, so free their memory.
                    self.recent = KeyTable::new(self.seed, self.next());
                    (self.oldest, self.cursor) = (None, RunCursor::default());
                    return;
                }
            }
        }
    }

    /// Records that the log has keys up to this time that were never in the window.
    pub(super) fn mark_evicted_through(&mut self, time: LogTime) {
        self.evicted_through = self.evicted_through.max(time);
    }

    /// True if a key created at this time may have been applied and evicted.
    pub(super) fn may_have_evicted(&self, created_at: LogTime) -> bool {
        created_at <= self.evicted_through
    }

    /// True if a key created at this time is older than the window guarantees, or older than what it still holds.
    pub(super) fn is_too_old(&self, created_at: LogTime, expiry: &ExpiryClock) -> bool {
        expiry.age_origin(created_at).after(KEY_WINDOW) < expiry.now || self.may_have_evicted(created_at)
    }

    /// A clock jump was accepted. Keys evicted during the pause may have been created at any time up to now.
    pub(super) fn on_jump_accepted(&mut self, expiry: &ExpiryClock) {
        if self.evicted_through > LogTime::ZERO {
            self.evicted_through = expiry.latest_creation(self.evicted_through);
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

    /// Whether a key has left this window. The keys that a recovery has left out were never in it (T6).
    pub(super) fn has_evicted_own_keys(&self) -> bool {
        self.first > 0
    }

    pub(super) fn evicted_through(&self) -> LogTime {
        self.evicted_through
    }

    /// The number of keys that are fully in memory.
    pub(super) fn in_memory_len(&self) -> usize {
        self.recent.len() + self.tables().map(|table| table.len()).sum::<usize>()
    }

    /// The oldest table, to be spilled to the index, if more keys than the limit are in memory. At least half the limit
    /// stays in memory, because most retries come soon.
    pub(super) fn table_to_spill(&mut self, max_keys: usize) -> Option<Arc<KeyTable>> {
        self.seal_at(max_keys / 2);
        (self.in_memory_len() > max_keys).then(|| self.tables().last().cloned()).flatten()
    }

    /// Replaces a table by its block in the index. Returns false if the window no longer has that table.
    pub(super) fn on_indexed(&mut self, block: Arc<KeyBlock>) -> bool {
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
    pub(super) fn block_names(&self) -> impl Iterator<Item = &BlockName> {
        self.blocks().map(|(_, block)| block.name())
    }

    /// Restores the window from its blocks and the runs after them. `None` if keys are missing or one occurs twice.
    pub(super) fn restore(seed: u64, saved: &SavedWindow, blocks: Vec<Arc<KeyBlock>>, runs: &[KeyRun]) -> Option<Self> {
        let covered = blocks.last().map_or(LogIndex::ZERO, |block| block.name().through);
        let runs = &runs[runs.partition_point(|run| run.index <= covered)..];
        let in_runs: u64 = runs.iter().map(|run| run.count() as u64).sum();
        let in_blocks: u64 = blocks.iter().map(|block| u64::from(block.name().keys)).sum();
        // An older version did not count them all.
        let next = saved.applied.max(in_runs + in_blocks);
        let first = next.checked_sub(saved.count)?;
        let mut number = next.checked_sub(in_runs + in_blocks).filter(|start| *start <= first)?;
        let mut window = Self::starting_at(seed, first, saved.evicted_through);
        for block in blocks {
            let keys = u64::from(block.name().keys);
            window.parts.push_back((number, Part::Indexed(block)));
            number += keys;
        }
        (window.recent, window.filter) =
            (KeyTable::new(seed, number), KeyFilter::starting_at(seed, number, saved.count as usize));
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
        if window.oldest.is_none() && saved.count > 0 {
            window.advance();
        }
        Some(window)
    }
}
