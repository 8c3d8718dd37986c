//! raft-rs's `Storage`: an entry cache and the term of every index in the log, without IO.
//!
//! ```text
//!   start                 floor                                 last
//!     │  only in the WAL    │  cache: all unapplied entries,      │
//!     │                     │  and the newest applied ones        │
//!     └ term runs: one (first index, term) per change of term ────┘
//! ```
//!
//! - Appended entries are readable *before* they are flushed. raft-rs sends and commits from here, and `become_leader`
//!   asserts that `last_index` and `term` reflect all appends.
//! - An entry is evicted only after both the owner and raft-rs have applied it, so only an append to a lagging follower
//!   can miss the cache. That returns `LogTemporarilyUnavailable` and records a fetch request. The owner reads the WAL
//!   and passes the entries to `put_fetched`.
//! - A snapshot for a follower that is behind the start of the log is requested in the same way.
//!
//! The requests are in a `RefCell` because `raft::Storage` takes `&self`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

/// Maximum number of raft-rs requests that share one fetch. Others are dropped until the next heartbeat.
const MAX_CONTEXTS_PER_FETCH: usize = 8;
/// Maximum number of fetches in flight. Others are dropped until the next heartbeat.
const MAX_FETCHES: usize = 8;
/// Bytes that an entry counts in addition to its data.
const ENTRY_OVERHEAD: usize = 32;

/// A range of entries to read from the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    pub from: u64,
    pub to: u64,
    pub max_bytes: u64,
}

#[derive(Default)]
struct Requests {
    /// Fetches in flight, by first index.
    fetching: BTreeMap<u64, Vec<GetEntriesContext>>,
    /// Fetches that were not passed to the owner yet.
    new_fetches: Vec<FetchRequest>,
    /// Results, kept while raft-rs reads them. `None` means compacted.
    fetched: BTreeMap<u64, Option<Vec<Entry>>>,
    /// Followers that need a snapshot and were not passed to the owner yet.
    new_snapshots: Vec<u64>,
    /// Followers whose snapshot is being built.
    building: BTreeSet<u64>,
    /// Requests that were already in flight at the last timeout check.
    old_fetches: BTreeSet<u64>,
    old_building: BTreeSet<u64>,
    /// Ready to be sent.
    built: BTreeMap<u64, Snapshot>,
}

/// The log as raft-rs sees it.
pub struct LogStore {
    hard_state: HardState,
    conf_state: ConfState,
    start: (u64, u64),
    term_runs: VecDeque<(u64, u64)>,
    last: u64,
    cache: VecDeque<Entry>,
    bytes: usize,
    budget: usize,
    requests: RefCell<Requests>,
}

fn cached_size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + ENTRY_OVERHEAD
}

/// Clones entries up to `max` bytes, and always at least one.
fn clone_up_to<'a>(entries: impl Iterator<Item = &'a Entry>, max: Option<u64>) -> Vec<Entry> {
    let max = max.unwrap_or(u64::MAX);
    let mut size = 0_u64;
    let mut taken = Vec::new();
    for entry in entries {
        size = size.saturating_add(cached_size(entry) as u64);
        if size > max && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

impl LogStore {
    pub fn new(hard_state: HardState, conf_state: ConfState, start: (u64, u64), budget: usize) -> Self {
        Self {
            hard_state,
            conf_state,
            start,
            term_runs: VecDeque::new(),
            last: start.0,
            cache: VecDeque::new(),
            bytes: 0,
            budget,
            requests: RefCell::default(),
        }
    }

    pub fn start(&self) -> (u64, u64) {
        self.start
    }

    fn cache_first(&self) -> u64 {
        self.last + 1 - self.cache.len() as u64
    }

    /// Appends; an overlap replaces the old suffix.
    ///
    /// # Panics
    /// On a gap, or if the overlap reaches into the compacted part: the log would be wrong.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().map(|e| e.index) else { return };
        assert!(
            first > self.start.0 && first <= self.last + 1,
            "append at {first} to a log of {:?}..={}",
            self.start,
            self.last
        );
        self.truncate(first);
        for entry in entries {
            assert_eq!(entry.index, self.last + 1, "entries are contiguous");
            if self.term_runs.back().is_none_or(|&(_, term)| term != entry.term) {
                self.term_runs.push_back((entry.index, entry.term));
            }
            self.bytes += cached_size(entry);
            self.last = entry.index;
            self.cache.push_back(entry.clone());
        }
    }

    fn truncate(&mut self, first: u64) {
        while self.last >= first {
            if let Some(old) = self.cache.pop_back() {
                self.bytes -= cached_size(&old);
            }
            self.last -= 1;
        }
        while self.term_runs.back().is_some_and(|&(from, _)| from >= first) {
            self.term_runs.pop_back();
        }
    }

    /// Bytes of the cached entries.
    pub fn cached_bytes(&self) -> usize {
        self.bytes
    }

    /// Evicts entries up to `floor` while the cache exceeds its budget.
    pub fn evict(&mut self, floor: u64) {
        self.shrink(floor, self.budget);
    }

    /// Evicts entries up to `floor` until at most `max_bytes` remain.
    pub fn shrink(&mut self, floor: u64, max_bytes: usize) {
        while self.bytes > max_bytes && self.cache.front().is_some_and(|e| e.index <= floor) {
            if let Some(old) = self.cache.pop_front() {
                self.bytes -= cached_size(&old);
            }
        }
    }

    /// Drops the entries up to `index`, which must be in the log.
    pub fn compact(&mut self, index: u64) {
        if index <= self.start.0 {
            return;
        }
        let term = self.term(index).expect("only applied entries are compacted, and they are in the log");
        self.start = (index, term);
        while self.term_runs.len() >= 2 && self.term_runs[1].0 <= index + 1 {
            self.term_runs.pop_front();
        }
        if index == self.last {
            self.term_runs.clear();
        } else if let Some(run) = self.term_runs.front_mut() {
            run.0 = run.0.max(index + 1);
        }
        while self.cache.front().is_some_and(|e| e.index <= index) {
            if let Some(old) = self.cache.pop_front() {
                self.bytes -= cached_size(&old);
            }
        }
        self.requests.get_mut().built.retain(|_, s| s.get_metadata().index >= index);
    }

    /// Replaces the whole log by a snapshot.
    pub fn reset_to(&mut self, index: u64, term: u64) {
        let (budget, conf_state, hard_state) =
            (self.budget, std::mem::take(&mut self.conf_state), std::mem::take(&mut self.hard_state));
        *self = Self::new(hard_state, conf_state, (index, term), budget);
    }

    /// Cached entries in `low..=high`, up to `max` bytes, and always at least one.
    ///
    /// # Panics
    /// If the range begins before the cache: the floor of [`Self::evict`] was too high.
    pub fn cached(&self, low: u64, high: u64, max: u64) -> Vec<Entry> {
        let first = self.cache_first();
        assert!(low >= first && high <= self.last, "{low}..={high} is not in the cache {first}..={}", self.last);
        clone_up_to(self.cache.range((low - first) as usize..=(high - first) as usize), Some(max))
    }

    /// Fetches to start now.
    pub fn take_fetch_requests(&mut self) -> Vec<FetchRequest> {
        std::mem::take(&mut self.requests.get_mut().new_fetches)
    }

    /// Stores the result of a fetch, and returns the raft-rs requests that wait for it.
    pub fn put_fetched(&mut self, from: u64, entries: Option<Vec<Entry>>) -> Vec<GetEntriesContext> {
        let in_order = |entries: &Vec<Entry>| {
            !entries.is_empty() && entries.iter().zip(from..).all(|(e, i)| e.index == i && self.term(i) == Ok(e.term))
        };
        let entries = entries.filter(in_order);
        let requests = self.requests.get_mut();
        let contexts = requests.fetching.remove(&from).unwrap_or_default();
        if !contexts.is_empty() {
            requests.fetched.insert(from, entries);
        }
        contexts
    }

    /// Drops the results of [`Self::put_fetched`] after raft-rs has read them.
    pub fn drop_fetched(&mut self) {
        self.requests.get_mut().fetched.clear();
    }

    /// Drops the requests that were already in flight at the last call, so that raft-rs repeats them.
    pub fn forget_overdue(&mut self) {
        let requests = self.requests.get_mut();
        requests.fetching.retain(|from, _| !requests.old_fetches.contains(from));
        requests.building.retain(|to| !requests.old_building.contains(to));
        requests.old_fetches = requests.fetching.keys().copied().collect();
        requests.old_building = requests.building.clone();
    }

    /// Snapshots to build now.
    pub fn take_snapshot_requests(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.requests.get_mut().new_snapshots)
    }

    /// Stores the snapshot for `to`. `None` means that it could not be built.
    pub fn put_snapshot(&mut self, to: u64, snapshot: Option<Snapshot>) {
        let oldest = self.start.0;
        let requests = self.requests.get_mut();
        requests.building.remove(&to);
        if let Some(snapshot) = snapshot.filter(|s| s.get_metadata().index >= oldest) {
            requests.built.insert(to, snapshot);
        }
    }

    /// The log must be kept from this index for snapshots that are not sent yet.
    pub fn snapshot_floor(&self) -> Option<u64> {
        let requests = self.requests.borrow();
        let built = requests.built.values().map(|s| s.get_metadata().index).min();
        // The index of a snapshot is unknown while it is built, so compact nothing.
        if requests.building.is_empty() {
            built
        } else {
            Some(self.start.0)
        }
    }

    /// True if a snapshot is being built or waits to be sent.
    pub fn has_snapshots(&self) -> bool {
        let requests = self.requests.borrow();
        !requests.building.is_empty() || !requests.built.is_empty()
    }

    /// Drops the snapshots that will never be sent, because they would block compaction.
    pub fn retain_snapshots(&mut self, keep: impl Fn(u64) -> bool) {
        let requests = self.requests.get_mut();
        requests.building.retain(|to| keep(*to));
        requests.built.retain(|to, _| keep(*to));
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let max = max_size.into();
        if low <= self.start.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last + 1, "raft-rs reads {low}..{high} of a log up to {}", self.last);
        let first = self.cache_first();
        if low >= first {
            return Ok(clone_up_to(self.cache.range((low - first) as usize..(high - first) as usize), max));
        }
        if !context.can_async() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let mut requests = self.requests.borrow_mut();
        match requests.fetched.get(&low) {
            Some(Some(entries)) => return Ok(clone_up_to(entries.iter().take_while(|e| e.index < high), max)),
            Some(None) => return Err(Error::Store(StorageError::Compacted)),
            None => {}
        }
        if let Some(contexts) = requests.fetching.get_mut(&low) {
            if contexts.len() < MAX_CONTEXTS_PER_FETCH {
                contexts.push(context);
            }
        } else if requests.fetching.len() < MAX_FETCHES {
            requests.fetching.insert(low, vec![context]);
            requests.new_fetches.push(FetchRequest {
                from: low,
                to: high.min(first),
                max_bytes: max.unwrap_or(u64::MAX),
            });
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start.0 {
            return Ok(self.start.1);
        }
        if index < self.start.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if index > self.last {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let after = self.term_runs.partition_point(|&(from, _)| from <= index);
        Ok(self.term_runs[after - 1].1)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mut requests = self.requests.borrow_mut();
        if requests.built.get(&to).is_some_and(|s| s.get_metadata().index >= request_index) {
            return Ok(requests.built.remove(&to).expect("it was just found"));
        }
        requests.built.remove(&to);
        if requests.building.insert(to) {
            requests.new_snapshots.push(to);
        }
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(index: u64, term: u64, size: usize) -> Entry {
        Entry { index, term, data: vec![0_u8; size].into(), ..Default::default() }
    }

    fn store(budget: usize) -> LogStore {
        LogStore::new(HardState::default(), ConfState::default(), (5, 1), budget)
    }

    proptest! {
        #[test]
        fn the_log_matches_a_vector_model_under_appends_and_compactions(
            steps in proptest::collection::vec((0_u8..4, 0_u64..12, 1_u64..6, 0_u64..3), 1..60),
        ) {
            let mut log = store(400);
            let mut model: Vec<(u64, u64)> = vec![(5, 1)];
            let mut term = 1;
            for (kind, back, count, raise) in steps {
                let (first, last) = (model[0].0, model[model.len() - 1].0);
                match kind {
                    0..=1 => {
                        term += raise;
                        let from = (last + 1).saturating_sub(back).max(first + 1);
                        let entries: Vec<_> = (from..from + count).map(|i| entry(i, term, 40)).collect();
                        log.append(&entries);
                        model.retain(|&(i, _)| i < from);
                        model.extend((from..from + count).map(|i| (i, term)));
                    }
                    2 => {
                        let to = (first + back).min(last);
                        log.compact(to);
                        model.retain(|&(i, _)| i >= to);
                    }
                    _ => log.evict(first + back),
                }
                prop_assert_eq!(log.first_index().unwrap(), model[0].0 + 1);
                prop_assert_eq!(log.last_index().unwrap(), model[model.len() - 1].0);
                for &(index, term) in &model {
                    prop_assert_eq!(log.term(index).unwrap(), term);
                }
                let cached = log.cache_first();
                for &(index, term) in model.iter().filter(|&&(i, _)| i >= cached.max(model[0].0 + 1)) {
                    let read = log.entries(index, index + 1, None, GetEntriesContext::empty(false)).unwrap();
                    prop_assert_eq!((read[0].index, read[0].term), (index, term));
                }
            }
        }
    }

    #[test]
    fn a_range_before_the_cache_is_fetched_once_and_then_read() {
        let mut log = store(0);
        log.append(&(6..=20).map(|i| entry(i, 2, 10)).collect::<Vec<_>>());
        log.evict(12);
        let ask = |log: &LogStore| log.entries(8, 21, Some(100), GetEntriesContext::empty(true));
        assert!(matches!(ask(&log), Err(Error::Store(StorageError::LogTemporarilyUnavailable))));
        assert!(matches!(ask(&log), Err(Error::Store(StorageError::LogTemporarilyUnavailable))));
        assert_eq!(log.take_fetch_requests(), vec![FetchRequest { from: 8, to: 13, max_bytes: 100 }]);
        let contexts = log.put_fetched(8, Some((8..=12).map(|i| entry(i, 2, 10)).collect()));
        assert_eq!(contexts.len(), 2);
        assert_eq!(ask(&log).unwrap().iter().map(|e| e.index).collect::<Vec<_>>(), vec![8, 9]);
        log.drop_fetched();
    }

    #[test]
    fn fetched_entries_with_the_wrong_term_are_rejected() {
        let mut log = store(0);
        log.append(&(6..=20).map(|i| entry(i, 2, 10)).collect::<Vec<_>>());
        log.evict(12);
        let _ = log.entries(8, 21, None, GetEntriesContext::empty(true));
        let contexts = log.put_fetched(8, Some(vec![entry(8, 1, 10)]));
        assert_eq!(contexts.len(), 1);
        let read = log.entries(8, 21, None, GetEntriesContext::empty(true));
        assert!(matches!(read, Err(Error::Store(StorageError::Compacted))));
    }

    #[test]
    fn a_snapshot_is_requested_once_and_blocks_compaction_until_sent() {
        let mut log = store(1000);
        log.append(&(6..=20).map(|i| entry(i, 2, 10)).collect::<Vec<_>>());
        assert!(log.snapshot(0, 3).is_err());
        assert!(log.snapshot(0, 3).is_err());
        assert_eq!(log.take_snapshot_requests(), vec![3]);
        assert_eq!(log.snapshot_floor(), Some(5));
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = 9;
        log.put_snapshot(3, Some(snapshot));
        assert_eq!(log.snapshot_floor(), Some(9));
        assert_eq!(log.snapshot(0, 3).unwrap().get_metadata().index, 9);
        assert_eq!(log.snapshot_floor(), None);
    }
}
