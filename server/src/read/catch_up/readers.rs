//! Tracks each catch-up reader's position and read-ahead. Fetches have no session: a fetch at the offset where a reader
//! stopped continues that reader.

use std::collections::btree_set::Range;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::time::BootTime;

use super::cache::BlockCache;
use crate::storage::{Block, BlockId, SegmentView};

/// The initial read-ahead.
const MIN_READ_AHEAD: u64 = 512 << 10;
/// The largest read-ahead. It doubles whenever the reader has to wait.
const MAX_READ_AHEAD: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct ReaderId(u64);

/// Stored batches in order, as slices of the buffers that they were read into.
#[derive(Clone, Debug, Default)]
pub struct BatchRead {
    /// The batches.
    pub buffers: Vec<Bytes>,
    /// Their total size in bytes.
    pub length: usize,
    /// The offset after the last batch.
    pub next: Offset,
}

/// The size limit of a read, in bytes. A read returns at least one batch.
///
/// A slice pins its whole block. So the current block is returned to its end whatever the reservation, and further
/// blocks entirely or not at all. Nothing then stays cached between fetches, unless the client asks for less than a
/// block.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimit {
    /// The client's limit.
    pub requested: usize,
    /// The memory that the node has reserved.
    pub reserved: usize,
}

impl From<usize> for ReadLimit {
    /// A limit for which all memory is reserved.
    fn from(bytes: usize) -> Self {
        Self { requested: bytes, reserved: bytes }
    }
}

/// What a reader needs before it can continue.
#[derive(Debug)]
pub(super) enum Need {
    /// The segment that holds this offset.
    Segment(Offset),
    /// A block that the caller must now read.
    Block(Arc<SegmentView>, BlockId),
    /// A block that another thread is reading.
    InFlight,
}

/// One block that a reader will read.
#[derive(Clone, Debug)]
struct PlannedBlock {
    segment: Arc<SegmentView>,
    number: usize,
    id: BlockId,
    /// This reader claims the block in the cache.
    claimed: bool,
}

impl PlannedBlock {
    fn new(segment: &Arc<SegmentView>, number: usize) -> Option<Self> {
        segment.block(number).map(|id| Self { segment: Arc::clone(segment), number, id, claimed: false })
    }

    fn claim(&mut self, cache: &mut BlockCache<BlockId, Arc<Block>>) {
        if !std::mem::replace(&mut self.claimed, true) {
            cache.claim(self.id);
        }
    }
}

#[derive(Debug)]
struct Reader {
    group: RaftGroupId,
    /// The current block, followed by the read-ahead.
    plan: VecDeque<PlannedBlock>,
    /// The segment after the last planned block.
    next_segment: Option<Arc<SegmentView>>,
    /// How often the reader had to wait for a block. Its first fetch does not count, because it may be the only one.
    misses: u32,
    /// A read-ahead job is queued.
    queued: bool,
    last_seen: BootTime,
}

impl Reader {
    fn read_ahead_limit(&self) -> u64 {
        self.misses.checked_sub(1).map_or(0, |doubled| (MIN_READ_AHEAD << doubled.min(10)).min(MAX_READ_AHEAD))
    }

    fn read_ahead_bytes(&self) -> u64 {
        self.plan.iter().skip(1).map(|step| step.id.length()).sum()
    }

    fn after(&self, last: &PlannedBlock) -> Option<PlannedBlock> {
        let cached = PlannedBlock::new(&last.segment, last.number + 1);
        let there =
            || self.next_segment.as_ref().filter(|next| last.segment.closed && next.begins_at(last.segment.end));
        cached.or_else(|| PlannedBlock::new(there()?, 0))
    }
}

/// All readers of a node, and the blocks that are held for them.
#[derive(Debug)]
pub(super) struct Readers {
    cache: BlockCache<BlockId, Arc<Block>>,
    readers: HashMap<ReaderId, Reader>,
    /// Readers between two fetches, by the offset at which they will continue.
    parked: BTreeSet<(RaftGroupId, Offset, ReaderId)>,
    loading: HashSet<BlockId>,
    last_id: u64,
}

impl Readers {
    pub fn new(cache_bytes: u64) -> Self {
        Self {
            cache: BlockCache::new(cache_bytes),
            readers: HashMap::new(),
            parked: BTreeSet::new(),
            loading: HashSet::new(),
            last_id: 0,
        }
    }

    /// The cache, which remote readers use too.
    pub fn cache(&mut self) -> &mut BlockCache<BlockId, Arc<Block>> {
        &mut self.cache
    }

    pub fn cached_bytes(&self) -> u64 {
        self.cache.used()
    }

    /// Bytes of claimed blocks that were evicted since the start.
    pub fn evicted_bytes(&self) -> u64 {
        self.cache.evicted()
    }

    pub fn count(&self) -> usize {
        self.readers.len()
    }

    /// The readers parked at this offset, oldest first.
    fn parked_at(&self, group: RaftGroupId, offset: Offset) -> Range<'_, (RaftGroupId, Offset, ReaderId)> {
        self.parked.range((group, offset, ReaderId(0))..=(group, offset, ReaderId(u64::MAX)))
    }

    fn first_parked_at(&self, group: RaftGroupId, offset: Offset) -> Option<(RaftGroupId, Offset, ReaderId)> {
        self.parked_at(group, offset).next().copied()
    }

    /// Serves the reader at this offset from the cache. Also returns its ID if it needs read-ahead.
    pub fn read_cached(
        &mut self,
        group: RaftGroupId,
        offset: Offset,
        max: ReadLimit,
        now: BootTime,
    ) -> Option<(BatchRead, Option<ReaderId>)> {
        let entry = self.first_parked_at(group, offset)?;
        let found = self.read(entry.2, offset, max, None)?;
        self.parked.remove(&entry);
        let wants_read_ahead = self.park(entry.2, found.next, now);
        Some((found, wants_read_ahead.then_some(entry.2)))
    }

    /// The next block of the reader parked at this offset, if known.
    pub fn next_block(&self, group: RaftGroupId, offset: Offset) -> Option<BlockId> {
        Some(self.readers.get(&self.first_parked_at(group, offset)?.2)?.plan.front()?.id)
    }

    /// Takes the reader that is parked at this offset, or creates one. The caller must park or remove it.
    pub fn resume_or_create(&mut self, group: RaftGroupId, offset: Offset, now: BootTime) -> ReaderId {
        if let Some(entry) = self.first_parked_at(group, offset) {
            self.parked.remove(&entry);
            return entry.2;
        }
        self.create(group, now)
    }

    /// Creates a reader. The caller must park or remove it.
    pub fn create(&mut self, group: RaftGroupId, now: BootTime) -> ReaderId {
        self.last_id += 1;
        let id = ReaderId(self.last_id);
        let reader =
            Reader { group, plan: VecDeque::new(), next_segment: None, misses: 0, queued: false, last_seen: now };
        self.readers.insert(id, reader);
        id
    }

    /// Parks a reader at `next`. Returns whether it needs read-ahead.
    pub fn park(&mut self, id: ReaderId, next: Offset, now: BootTime) -> bool {
        let Some(reader) = self.readers.get_mut(&id) else { return false };
        reader.last_seen = now;
        self.parked.insert((reader.group, next, id));
        let wants_read_ahead = !reader.queued && reader.read_ahead_bytes() < reader.read_ahead_limit();
        reader.queued |= wants_read_ahead;
        wants_read_ahead
    }

    /// Whether another reader is in the segment of `block`.
    pub fn is_shared(&self, id: ReaderId, block: BlockId) -> bool {
        let there = |reader: &Reader| reader.plan.front().is_some_and(|step| step.id.segment == block.segment);
        self.readers.iter().any(|(other, reader)| *other != id && there(reader))
    }

    /// Removes a reader.
    pub fn remove(&mut self, id: ReaderId) {
        self.clear_plan(id);
        self.readers.remove(&id);
    }

    /// Removes a reader whose response up to `next` was not sent. Among several it takes the newest, which has the
    /// least read-ahead.
    pub fn withdraw(&mut self, group: RaftGroupId, next: Offset) {
        if let Some(entry) = self.parked_at(group, next).next_back().copied() {
            self.parked.remove(&entry);
            self.remove(entry.2);
        }
    }

    /// Removes the parked readers that have not fetched since `before`.
    pub fn remove_idle(&mut self, before: BootTime) {
        let idle =
            |(_, _, id): &&(RaftGroupId, Offset, ReaderId)| self.readers.get(id).is_some_and(|r| r.last_seen < before);
        for entry in self.parked.iter().filter(idle).copied().collect::<Vec<_>>() {
            self.parked.remove(&entry);
            self.remove(entry.2);
        }
    }

    /// Releases the reader's planned blocks.
    fn clear_plan(&mut self, id: ReaderId) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        reader.next_segment = None;
        for step in reader.plan.drain(..) {
            self.cache.unwatch(step.id, step.claimed);
        }
    }

    /// Positions the reader at the block of `segment` that holds `offset`.
    pub fn seek(&mut self, id: ReaderId, segment: &Arc<SegmentView>, offset: Offset) {
        self.clear_plan(id);
        let (Some(reader), Some(step)) =
            (self.readers.get_mut(&id), PlannedBlock::new(segment, segment.block_of(offset)))
        else {
            return;
        };
        self.cache.watch(step.id);
        reader.plan.push_back(step);
    }

    /// Reads cached blocks from `offset` on. The last argument is the block that the reader waited for, which may not
    /// have fitted into the cache.
    pub fn read(
        &mut self,
        id: ReaderId,
        offset: Offset,
        max: ReadLimit,
        mut loaded_block: Option<Arc<Block>>,
    ) -> Option<BatchRead> {
        let mut found = BatchRead { next: offset, ..BatchRead::default() };
        while let Some(step) = self.readers.get(&id).and_then(|reader| reader.plan.front()) {
            if !step.segment.valid() {
                self.clear_plan(id);
                break;
            }
            if found.length > 0 && found.length as u64 + step.id.length() > max.reserved as u64 {
                break;
            }
            let Some(block) = loaded_block.take().or_else(|| self.cache.get(step.id).cloned()) else {
                break;
            };
            let remaining = max.requested.saturating_sub(found.length);
            if let Some((bytes, next)) = block.batches(found.next, remaining, found.buffers.is_empty()) {
                found.length += bytes.len();
                found.next = next;
                found.buffers.push(bytes);
            }
            if !block.ends_by(found.next) {
                self.claim_first(id);
                break;
            }
            self.advance(id);
        }
        (!found.buffers.is_empty()).then_some(found)
    }

    fn claim_first(&mut self, id: ReaderId) {
        if let Some(step) = self.readers.get_mut(&id).and_then(|reader| reader.plan.front_mut()) {
            step.claim(&mut self.cache);
        }
    }

    /// Moves the reader past its current block.
    fn advance(&mut self, id: ReaderId) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        let Some(passed) = reader.plan.pop_front() else { return };
        if reader.plan.is_empty() {
            if let Some(next) = reader.after(&passed) {
                self.cache.watch(next.id);
                reader.plan.push_back(next);
            }
        }
        self.cache.unwatch(passed.id, passed.claimed);
    }

    /// What the reader needs to continue at `offset`. After [`Need::Block`], the caller must call [`Self::loaded`].
    pub fn need(&mut self, id: ReaderId, offset: Offset) -> Need {
        self.claim_first(id);
        match self.readers.get(&id).and_then(|reader| reader.plan.front()) {
            None => Need::Segment(offset),
            Some(step) if !self.loading.insert(step.id) => Need::InFlight,
            Some(step) => Need::Block(Arc::clone(&step.segment), step.id),
        }
    }

    /// Records that the reader had to wait for a block, which doubles its read-ahead.
    pub fn record_miss(&mut self, id: ReaderId) {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.misses = reader.misses.saturating_add(1);
        }
    }

    /// The next thing to read ahead, into free cache space only. Call it again afterwards, or stop the read-ahead.
    pub fn next_read_ahead(&mut self, id: ReaderId) -> Option<(RaftGroupId, Need)> {
        let need = self.plan_read_ahead(id);
        let reader = self.readers.get_mut(&id)?;
        reader.queued = need.is_some();
        Some((reader.group, need?))
    }

    /// Stops the reader's read-ahead until its next fetch.
    pub fn stop_read_ahead(&mut self, id: ReaderId) {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.queued = false;
        }
    }

    fn plan_read_ahead(&mut self, id: ReaderId) -> Option<Need> {
        // If the reader has used up its cached blocks, load its current block first.
        let reader = self.readers.get(&id).filter(|reader| reader.read_ahead_limit() > 0)?;
        let first = reader.plan.front()?.clone();
        let missing = !self.cache.contains(first.id) && self.cache.has_free(first.id.length());
        if missing && first.segment.valid() && self.loading.insert(first.id) {
            self.claim_first(id);
            return Some(Need::Block(first.segment, first.id));
        }
        loop {
            let reader = self.readers.get_mut(&id)?;
            let last = reader.plan.back()?;
            if reader.read_ahead_bytes() >= reader.read_ahead_limit() || !last.segment.valid() {
                return None;
            }
            let Some(mut next) = reader.after(last) else {
                return last.segment.closed.then_some(Need::Segment(last.segment.end));
            };
            let cached = self.cache.contains(next.id);
            if !cached && !self.cache.has_free(next.id.length()) {
                return None;
            }
            self.cache.watch(next.id);
            if !cached {
                next.claim(&mut self.cache);
            }
            reader.plan.push_back(next.clone());
            if !cached && self.loading.insert(next.id) {
                return Some(Need::Block(next.segment, next.id));
            }
        }
    }

    /// Supplies the segment that the read-ahead needed. Returns false if it is no longer needed.
    pub fn set_next_segment(&mut self, id: ReaderId, segment: Arc<SegmentView>) -> bool {
        let Some(reader) = self.readers.get_mut(&id) else { return false };
        let fits = reader.plan.back().is_some_and(|last| segment.begins_at(last.segment.end));
        reader.next_segment = fits.then_some(segment);
        fits
    }

    /// Completes the read of a block. `None`: the read failed.
    pub fn loaded(&mut self, id: BlockId, block: Option<&Arc<Block>>, ahead: bool) {
        self.loading.remove(&id);
        if let Some(block) = block {
            self.cache.insert(id, Arc::clone(block), block.size(), ahead);
        }
    }
}
