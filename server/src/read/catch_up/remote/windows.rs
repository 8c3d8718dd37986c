//! Tracks each remote reader's window: the range that it is in, and those that are read ahead for it.
//!
//! Fetches have no session. One that starts within a reader's last response, or at its end, continues that reader. So
//! a response that was cut short, or a fetch that timed out, does not cost another request to the store.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::time::BootTime;

use crate::read::catch_up::cache::BlockCache;
use crate::storage::{Block, BlockId, ObjectRange};

/// The ranges that are read ahead from a reader's second fetch on. The number doubles whenever the reader has to wait.
const MIN_DEPTH: usize = 2;
const MAX_DEPTH: usize = 16;
/// Beyond this many readers, the one that has been idle longest is removed.
const MAX_READERS: usize = 4_096;

pub(super) type Cache = BlockCache<BlockId, Arc<Block>>;
pub(super) type ReaderId = (RaftGroupId, u64);

struct Window {
    /// From the offset of the last fetch to the end of its response.
    served: RangeInclusive<Offset>,
    /// Consecutive ranges, each of which is claimed in the cache.
    ranges: VecDeque<ObjectRange>,
    depth: usize,
    /// A task is extending the window.
    extending: bool,
    last_seen: BootTime,
}

/// The windows of all remote readers of a node.
#[derive(Default)]
pub(super) struct Windows {
    readers: BTreeMap<ReaderId, Window>,
    last_id: u64,
}

impl Windows {
    /// Continues or creates the reader at `offset`, which is in `range`, and releases the ranges that it has passed.
    pub fn seek(
        &mut self,
        group: RaftGroupId,
        offset: Offset,
        range: ObjectRange,
        cache: &mut Cache,
        now: BootTime,
    ) -> ReaderId {
        let near =
            self.readers.range((group, 0)..=(group, u64::MAX)).filter(|(_, window)| window.served.contains(&offset));
        let known = near.min_by_key(|(_, window)| *window.served.end()).map(|(id, _)| *id);
        let id = known.unwrap_or_else(|| self.create(group, offset, cache, now));
        let window = self.readers.get_mut(&id).expect("it was found or created above");
        while let Some(passed) = window.ranges.pop_front_if(|first| !first.offsets().contains(&offset)) {
            cache.unwatch(passed.block_id(group), true);
        }
        if window.ranges.is_empty() {
            window.push(group, range, cache);
        }
        if offset > *window.served.start() {
            let factor = if cache.contains(range.block_id(group)) { 1 } else { 2 };
            window.depth = (window.depth * factor).clamp(MIN_DEPTH, MAX_DEPTH);
        }
        (window.served, window.last_seen) = (offset..=offset, now);
        id
    }

    fn create(&mut self, group: RaftGroupId, offset: Offset, cache: &mut Cache, now: BootTime) -> ReaderId {
        if self.readers.len() >= MAX_READERS {
            self.remove_idle(self.readers.values().map(|window| window.last_seen).min().unwrap_or(now), cache);
        }
        self.last_id += 1;
        let window =
            Window { served: offset..=offset, ranges: VecDeque::new(), depth: 0, extending: false, last_seen: now };
        self.readers.insert((group, self.last_id), window);
        (group, self.last_id)
    }

    /// The reader's response ends at `next`.
    pub fn on_served(&mut self, id: ReaderId, next: Offset) {
        if let Some(window) = self.readers.get_mut(&id) {
            window.served = *window.served.start()..=next.max(*window.served.end());
        }
    }

    /// Marks whether a task is extending the window. Returns whether that is a change.
    pub fn set_extending(&mut self, id: ReaderId, extending: bool) -> bool {
        self.readers.get_mut(&id).is_some_and(|window| std::mem::replace(&mut window.extending, extending) != extending)
    }

    /// The offset after the window, if the reader wants more read-ahead.
    pub fn wanted(&self, id: ReaderId) -> Option<Offset> {
        let window = self.readers.get(&id).filter(|window| window.ranges.len() <= window.depth)?;
        Some(window.ranges.back()?.offsets().end)
    }

    /// Adds a range to the window. Returns false if the reader has moved or gone meanwhile.
    pub fn extend(&mut self, id: ReaderId, range: ObjectRange, cache: &mut Cache) -> bool {
        let follows = self.wanted(id) == Some(range.offsets().start);
        if let Some(window) = self.readers.get_mut(&id).filter(|_| follows) {
            window.push(id.0, range, cache);
        }
        follows
    }

    /// Removes the readers that have not fetched after this time.
    pub fn remove_idle(&mut self, since: BootTime, cache: &mut Cache) {
        for ((group, _), window) in self.readers.extract_if(.., |_, window| window.last_seen <= since) {
            window.ranges.iter().for_each(|range| cache.unwatch(range.block_id(group), true));
        }
    }
}

impl Window {
    fn push(&mut self, group: RaftGroupId, range: ObjectRange, cache: &mut Cache) {
        cache.watch(range.block_id(group));
        cache.claim(range.block_id(group));
        self.ranges.push_back(range);
    }
}
