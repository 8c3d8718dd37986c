//! Tracks each catch-up reader's position and read-ahead. Fetches have no session: a fetch at the offset where a reader
//! stopped continues that reader.

use std::collections::btree_set::Range;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::ids::{GroupId, Offset};
use quorate_proto::time::BootTime;

use super::cache::Cache;
use crate::storage::{Block, BlockId, SegmentView};

/// The initial read-ahead.
const WINDOW: u64 = 512 << 10;
/// The largest read-ahead. It doubles whenever the reader has to wait.
const WINDOW_MAX: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct ReaderId(u64);

/// Stored batches in order, as slices of the buffers that they were read into.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The batches.
    pub pieces: Vec<Bytes>,
    /// Bytes in them.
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
pub struct Length {
    /// The client's limit.
    pub asked: usize,
    /// The memory that the node has reserved.
    pub room: usize,
}

impl From<usize> for Length {
    /// A limit for which all memory is reserved.
    fn from(asked: usize) -> Self {
        Self { asked, room: asked }
    }
}

/// What a reader needs before it can go on.
#[derive(Debug)]
pub(super) enum Need {
    /// The segment that holds this offset.
    Segment(Offset),
    /// A block that the caller must now read.
    Block(Arc<SegmentView>, BlockId),
    /// A block that another thread is reading.
    Patience,
}

/// One block that a reader will read.
#[derive(Clone, Debug)]
struct Step {
    segment: Arc<SegmentView>,
    number: usize,
    id: BlockId,
    /// This reader claims the block in the cache.
    claimed: bool,
}

impl Step {
    fn new(segment: &Arc<SegmentView>, number: usize) -> Option<Self> {
        segment.block(number).map(|id| Self { segment: Arc::clone(segment), number, id, claimed: false })
    }

    fn claim(&mut self, cache: &mut Cache<BlockId, Arc<Block>>) {
        if !std::mem::replace(&mut self.claimed, true) {
            cache.claim(self.id);
        }
    }
}

#[derive(Debug)]
struct Reader {
    group: GroupId,
    /// The current block, followed by the read-ahead.
    way: VecDeque<Step>,
    /// The segment after the last planned block.
    following: Option<Arc<SegmentView>>,
    /// How often it had to wait for a block. Its first fetch does not count: that may be the only one.
    misses: u32,
    /// A read-ahead job is queued.
    queued: bool,
    seen: BootTime,
}

impl Reader {
    fn window(&self) -> u64 {
        self.misses.checked_sub(1).map_or(0, |doubled| (WINDOW << doubled.min(10)).min(WINDOW_MAX))
    }

    fn ahead(&self) -> u64 {
        self.way.iter().skip(1).map(|step| step.id.length()).sum()
    }

    fn after(&self, last: &Step) -> Option<Step> {
        let here = Step::new(&last.segment, last.number + 1);
        let there = || self.following.as_ref().filter(|next| last.segment.closed && next.begins_at(last.segment.end));
        here.or_else(|| Step::new(there()?, 0))
    }
}

/// All readers of a node, and the blocks that are held for them.
#[derive(Debug)]
pub(super) struct Readers {
    cache: Cache<BlockId, Arc<Block>>,
    readers: HashMap<ReaderId, Reader>,
    /// Readers between two fetches, by the offset at which they will continue.
    places: BTreeSet<(GroupId, Offset, ReaderId)>,
    loading: HashSet<BlockId>,
    last: u64,
}

impl Readers {
    pub fn new(cache_bytes: u64) -> Self {
        Self {
            cache: Cache::new(cache_bytes),
            readers: HashMap::new(),
            places: BTreeSet::new(),
            loading: HashSet::new(),
            last: 0,
        }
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

    /// Those that stopped here, the oldest first.
    fn all_at(&self, group: GroupId, offset: Offset) -> Range<'_, (GroupId, Offset, ReaderId)> {
        self.places.range((group, offset, ReaderId(0))..=(group, offset, ReaderId(u64::MAX)))
    }

    fn place(&self, group: GroupId, offset: Offset) -> Option<(GroupId, Offset, ReaderId)> {
        self.all_at(group, offset).next().copied()
    }

    /// Serves the reader at this offset from the cache. Also returns its ID if it needs read-ahead.
    pub fn at_hand(
        &mut self,
        group: GroupId,
        offset: Offset,
        max: Length,
        now: BootTime,
    ) -> Option<(Found, Option<ReaderId>)> {
        let place = self.place(group, offset)?;
        let found = self.read(place.2, offset, max, None)?;
        self.places.remove(&place);
        let hungry = self.stay(place.2, found.next, now);
        Some((found, hungry.then_some(place.2)))
    }

    /// The block that the reader that stopped here needs next, if that is known.
    pub fn next_block(&self, group: GroupId, offset: Offset) -> Option<BlockId> {
        Some(self.readers.get(&self.place(group, offset)?.2)?.way.front()?.id)
    }

    /// Takes the reader that is parked at this offset, or creates one. The caller must park or remove it.
    pub fn come(&mut self, group: GroupId, offset: Offset, now: BootTime) -> ReaderId {
        if let Some(place) = self.place(group, offset) {
            self.places.remove(&place);
            return place.2;
        }
        self.enter(group, now)
    }

    /// A new reader.
    pub fn enter(&mut self, group: GroupId, now: BootTime) -> ReaderId {
        self.last += 1;
        let id = ReaderId(self.last);
        let reader = Reader { group, way: VecDeque::new(), following: None, misses: 0, queued: false, seen: now };
        self.readers.insert(id, reader);
        id
    }

    /// Parks a reader at `next`. Returns whether it needs read-ahead.
    pub fn stay(&mut self, id: ReaderId, next: Offset, now: BootTime) -> bool {
        let Some(reader) = self.readers.get_mut(&id) else { return false };
        reader.seen = now;
        self.places.insert((reader.group, next, id));
        let hungry = !reader.queued && reader.ahead() < reader.window();
        reader.queued |= hungry;
        hungry
    }

    /// Whether another reader is in the segment of `block`.
    pub fn is_shared(&self, id: ReaderId, block: BlockId) -> bool {
        let there = |reader: &Reader| reader.way.front().is_some_and(|step| step.id.segment == block.segment);
        self.readers.iter().any(|(other, reader)| *other != id && there(reader))
    }

    /// Removes a reader.
    pub fn gone(&mut self, id: ReaderId) {
        self.stray(id);
        self.readers.remove(&id);
    }

    /// Removes a reader whose response up to `next` was not sent. Among several it takes the newest, which has the
    /// least read-ahead.
    pub fn withdraw(&mut self, group: GroupId, next: Offset) {
        if let Some(place) = self.all_at(group, next).next_back().copied() {
            self.places.remove(&place);
            self.gone(place.2);
        }
    }

    /// Forgets those that have not been seen since `before`.
    pub fn forget(&mut self, before: BootTime) {
        let idle = |(_, _, id): &&(GroupId, Offset, ReaderId)| self.readers.get(id).is_some_and(|r| r.seen < before);
        for place in self.places.iter().filter(idle).copied().collect::<Vec<_>>() {
            self.places.remove(&place);
            self.gone(place.2);
        }
    }

    /// Releases the reader's planned blocks.
    fn stray(&mut self, id: ReaderId) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        reader.following = None;
        for step in reader.way.drain(..) {
            self.cache.pass(step.id, step.claimed);
        }
    }

    /// Positions the reader at the block of `segment` that holds `offset`.
    pub fn set_out(&mut self, id: ReaderId, segment: &Arc<SegmentView>, offset: Offset) {
        self.stray(id);
        let (Some(reader), Some(step)) = (self.readers.get_mut(&id), Step::new(segment, segment.block_of(offset)))
        else {
            return;
        };
        self.cache.watch(step.id);
        reader.way.push_back(step);
    }

    /// Reads cached blocks from `offset` on. The last argument is the block that the reader waited for, which may not
    /// have fitted into the cache.
    pub fn read(
        &mut self,
        id: ReaderId,
        offset: Offset,
        max: Length,
        mut at_hand: Option<Arc<Block>>,
    ) -> Option<Found> {
        let mut found = Found { next: offset, ..Found::default() };
        while let Some(step) = self.readers.get(&id).and_then(|reader| reader.way.front()) {
            if !step.segment.valid() {
                self.stray(id);
                break;
            }
            if found.length > 0 && found.length as u64 + step.id.length() > max.room as u64 {
                break;
            }
            let Some(block) = at_hand.take().or_else(|| self.cache.get(step.id).cloned()) else {
                break;
            };
            let room = max.asked.saturating_sub(found.length);
            if let Some((bytes, next)) = block.batches(found.next, room, found.pieces.is_empty()) {
                found.length += bytes.len();
                found.next = next;
                found.pieces.push(bytes);
            }
            if !block.is_passed(found.next) {
                self.claim_first(id);
                break;
            }
            self.advance(id);
        }
        (!found.pieces.is_empty()).then_some(found)
    }

    fn claim_first(&mut self, id: ReaderId) {
        if let Some(step) = self.readers.get_mut(&id).and_then(|reader| reader.way.front_mut()) {
            step.claim(&mut self.cache);
        }
    }

    /// It has read its block to the end.
    fn advance(&mut self, id: ReaderId) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        let Some(passed) = reader.way.pop_front() else { return };
        if reader.way.is_empty() {
            if let Some(next) = reader.after(&passed) {
                self.cache.watch(next.id);
                reader.way.push_back(next);
            }
        }
        self.cache.pass(passed.id, passed.claimed);
    }

    /// What it waits for at `offset`.
    pub fn need(&mut self, id: ReaderId, offset: Offset) -> Need {
        self.claim_first(id);
        match self.readers.get(&id).and_then(|reader| reader.way.front()) {
            None => Need::Segment(offset),
            Some(step) if !self.loading.insert(step.id) => Need::Patience,
            Some(step) => Need::Block(Arc::clone(&step.segment), step.id),
        }
    }

    /// It had to wait.
    pub fn missed(&mut self, id: ReaderId) {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.misses = reader.misses.saturating_add(1);
        }
    }

    /// The next thing to read ahead, into free cache space only. Call it again afterwards, or stop the read-ahead.
    pub fn need_ahead(&mut self, id: ReaderId) -> Option<(GroupId, Need)> {
        let need = self.next_ahead(id);
        let reader = self.readers.get_mut(&id)?;
        reader.queued = need.is_some();
        Some((reader.group, need?))
    }

    /// Nothing more is read ahead for it until it comes again.
    pub fn rest(&mut self, id: ReaderId) {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.queued = false;
        }
    }

    fn next_ahead(&mut self, id: ReaderId) -> Option<Need> {
        // It has read everything that was there: its next block comes first.
        let reader = self.readers.get(&id).filter(|reader| reader.window() > 0)?;
        let first = reader.way.front()?.clone();
        let missing = !self.cache.holds(first.id) && self.cache.has_free(first.id.length());
        if missing && first.segment.valid() && self.loading.insert(first.id) {
            self.claim_first(id);
            return Some(Need::Block(first.segment, first.id));
        }
        loop {
            let reader = self.readers.get_mut(&id)?;
            let last = reader.way.back()?;
            if reader.ahead() >= reader.window() || !last.segment.valid() {
                return None;
            }
            let Some(mut next) = reader.after(last) else {
                return last.segment.closed.then_some(Need::Segment(last.segment.end));
            };
            let here = self.cache.holds(next.id);
            if !here && !self.cache.has_free(next.id.length()) {
                return None;
            }
            self.cache.watch(next.id);
            if !here {
                next.claim(&mut self.cache);
            }
            reader.way.push_back(next.clone());
            if !here && self.loading.insert(next.id) {
                return Some(Need::Block(next.segment, next.id));
            }
        }
    }

    /// Supplies the segment that the read-ahead needed. Returns false if it is no longer needed.
    pub fn goes_on(&mut self, id: ReaderId, segment: Arc<SegmentView>) -> bool {
        let Some(reader) = self.readers.get_mut(&id) else { return false };
        let fits = reader.way.back().is_some_and(|last| segment.begins_at(last.segment.end));
        reader.following = fits.then_some(segment);
        fits
    }

    /// Completes the read of a block. `None`: the read failed.
    pub fn loaded(&mut self, id: BlockId, block: Option<&Arc<Block>>, ahead: bool) {
        self.loading.remove(&id);
        if let Some(block) = block {
            self.cache.hold(id, Arc::clone(block), block.size(), ahead);
        }
    }
}
