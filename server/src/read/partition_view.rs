//! What readers need of a partition, outside the core: its watermarks and role, its fence (protocol F1), and on a
//! leader the tail cache.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use quorate_node_core::node::effect::{AppliedEntry, StoredBatch, View};
use quorate_node_core::partition::RemoteLog;
use quorate_proto::control::{Assignment, Role};
use quorate_proto::ids::{Offset, RaftGroupId, Term};
use quorate_proto::time::BootTime;
use tokio::sync::Notify;

/// A led partition's tail cache holds at most this much; all caches together hold `memory.tail_cache_bytes`.
const PARTITION_TAIL_BYTES: u64 = 16 << 20;

/// One hosted partition as readers see it.
#[derive(Debug)]
pub struct PartitionView {
    /// The replica's assignment, which names its topic, partition and group.
    pub assignment: Assignment,
    /// The storage ID of its files.
    pub storage_id: RaftGroupId,
    /// Notified on new records, a role change, or the end of serving. Long polls wait here.
    pub changed: Notify,
    /// Bytes of this partition that wait for the storage thread.
    pub storage_queue_bytes: Arc<AtomicU64>,
    serve_until: AtomicU64,
    state: Arc<Mutex<State>>,
    budget: Arc<TailCacheBudget>,
}

#[derive(Debug, Default)]
struct State {
    view: View,
    remote: RemoteLog,
    tail: VecDeque<CachedBatch>,
    tail_bytes: u64,
}

#[derive(Debug)]
struct CachedBatch {
    /// Bytes that all partitions had cached before this batch.
    position: u64,
    batch: StoredBatch,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock()
}

/// The size limit of all tail caches together. The oldest batches are evicted first, whichever partition they belong
/// to.
#[derive(Debug)]
pub struct TailCacheBudget {
    used: AtomicU64,
    limit: u64,
    /// Bytes cached since the start.
    total_appended: AtomicU64,
    tails: Mutex<Vec<Weak<Mutex<State>>>>,
}

impl TailCacheBudget {
    /// An empty budget.
    #[must_use]
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { used: AtomicU64::new(0), limit, total_appended: AtomicU64::new(0), tails: Mutex::default() })
    }

    /// Bytes held now.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    fn tails(&self) -> MutexGuard<'_, Vec<Weak<Mutex<State>>>> {
        self.tails.lock()
    }

    /// Frees at least a sixteenth, so that not every append scans all partitions. Call it without holding their locks.
    fn evict(&self) {
        let (cached, target) = (self.total_appended.load(Ordering::Relaxed), self.limit - self.limit / 16);
        let mut tails = self.tails();
        tails.retain(|tail| tail.strong_count() > 0);
        // Much of the recent data may be evicted already, so start with a wide window and narrow it.
        for window in [64, 16, 4, 1].map(|times| target.saturating_mul(times)) {
            for tail in tails.iter().filter_map(Weak::upgrade) {
                let mut state = lock(&tail);
                while state.tail.front().is_some_and(|oldest| oldest.position < cached.saturating_sub(window)) {
                    state.drop_oldest(self);
                }
            }
            if self.used() <= target {
                return;
            }
        }
    }
}

impl State {
    fn drop_oldest(&mut self, budget: &TailCacheBudget) {
        if let Some(oldest) = self.tail.pop_front() {
            self.tail_bytes -= size(&oldest.batch);
            budget.used.fetch_sub(size(&oldest.batch), Ordering::Relaxed);
        }
    }
}

/// The result of a tail cache lookup.
#[derive(Debug)]
pub enum TailRead {
    /// Consecutive stored batches, and the offset after them.
    Hit(Bytes, Offset),
    /// The offset is at the high watermark, or too few bytes follow it.
    Empty,
    /// The offset is older than the cache. Read the segments instead.
    Miss,
}

impl PartitionView {
    /// Creates the view of a partition that is not serving yet. `key` is its storage ID.
    #[must_use]
    pub fn new(assignment: Assignment, key: RaftGroupId, budget: Arc<TailCacheBudget>) -> Self {
        let state = Arc::default();
        budget.tails().push(Arc::downgrade(&state));
        Self {
            assignment,
            storage_id: key,
            changed: Notify::new(),
            storage_queue_bytes: Arc::new(AtomicU64::new(0)),
            serve_until: AtomicU64::new(0),
            state,
            budget,
        }
    }

    /// `topic/partition (group)`, for error messages.
    #[must_use]
    pub fn subject(&self) -> String {
        format!("{}/{} ({})", self.assignment.topic, self.assignment.partition.get(), self.assignment.group)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The partition may be served before this instant (protocol F1).
    #[must_use]
    pub fn serve_until(&self) -> BootTime {
        BootTime(self.serve_until.load(Ordering::Acquire))
    }

    /// Moves the fence. Zero wakes the long polls, which then refuse.
    pub fn set_serve_until(&self, until: BootTime) {
        self.serve_until.store(until.0, Ordering::Release);
        if until == BootTime::ZERO {
            self.changed.notify_waiters();
        }
    }

    /// The newest view.
    #[must_use]
    pub fn view(&self) -> View {
        self.state().view
    }

    /// Publishes a new view. Call it after appending the entries that the view covers.
    pub fn set_view(&self, view: View) {
        let mut state = self.state();
        if view.role != Role::Leader {
            self.clear(&mut state);
        }
        state.view = view;
        drop(state);
        self.changed.notify_waiters();
    }

    /// The records that are in the object store.
    #[must_use]
    pub fn remote(&self) -> RemoteLog {
        self.state().remote.clone()
    }

    /// Publishes a new remote log. Call it before any segment that it replaces is deleted (protocol T3).
    pub fn set_remote(&self, remote: RemoteLog) {
        self.state().remote = remote;
    }

    /// The first offset that the segments must hold.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        let state = self.state();
        state.remote.local_start().max(state.view.low_watermark)
    }

    /// Caches applied entries. Only leaders cache, because followers serve no reads.
    pub fn append(&self, entries: &[AppliedEntry]) {
        let mut state = self.state();
        if state.view.role != Role::Leader {
            return;
        }
        for batch in entries.iter().flat_map(|e| &e.batches) {
            let bytes = size(batch);
            state.tail_bytes += bytes;
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
            let at = self.budget.total_appended.fetch_add(bytes, Ordering::Relaxed);
            state.tail.push_back(CachedBatch { position: at, batch: batch.clone() });
        }
        while state.tail_bytes > PARTITION_TAIL_BYTES {
            state.drop_oldest(&self.budget);
        }
        drop(state);
        if self.budget.used() > self.budget.limit {
            self.budget.evict();
        }
    }

    /// Empties the tail cache, because the files were replaced.
    pub fn clear_tail_cache(&self) {
        let mut state = self.state();
        self.clear(&mut state);
    }

    fn clear(&self, state: &mut State) {
        self.budget.used.fetch_sub(state.tail_bytes, Ordering::Relaxed);
        state.tail_bytes = 0;
        state.tail = VecDeque::new();
    }

    /// Reads about `max` bytes from `offset`, at least one batch, together with the matching view. A read that reaches
    /// the high watermark with fewer than `min` bytes is empty.
    #[must_use]
    pub fn read(&self, offset: Offset, max: usize, min: usize) -> (View, TailRead) {
        let state = self.state();
        let view = state.view;
        if offset >= view.high_watermark {
            return (view, TailRead::Empty);
        }
        let first = state.tail.partition_point(|cached| cached.batch.end_offset <= offset);
        let Some(begin) = state.tail.get(first).map(|cached| &cached.batch) else { return (view, TailRead::Miss) };
        if begin.base_offset > offset {
            return (view, TailRead::Miss);
        }
        let mut count = 0_usize;
        let mut bytes = 0;
        for CachedBatch { batch, .. } in state.tail.range(first..) {
            // A batch that the view does not cover yet is not served.
            let more = batch.prefix.len() + batch.body.len();
            if batch.end_offset > view.high_watermark || (count > 0 && bytes + more > max) {
                break;
            }
            count += 1;
            bytes += more;
        }
        let last = count.checked_sub(1).and_then(|last| state.tail.get(first + last));
        if bytes < min && last.is_none_or(|last| last.batch.end_offset >= view.high_watermark) {
            return (view, TailRead::Empty);
        }
        let Some(next) = last.map(|last| last.batch.end_offset) else { return (view, TailRead::Empty) };
        let batches = state.tail.range(first..first + count);
        let pieces: Vec<Bytes> =
            batches.flat_map(|CachedBatch { batch, .. }| [&batch.prefix, &batch.body]).cloned().collect();
        // Copy without the lock, so that the event loop does not wait.
        drop(state);
        (view, TailRead::Hit(pieces.concat().into(), next))
    }

    /// Whether a read made in `term` may be answered now (protocol F1, F2).
    #[must_use]
    pub fn serves(&self, now: BootTime, term: Term) -> bool {
        let view = self.view();
        view.role == Role::Leader && view.term == term && !view.deleted && !view.recovering && now < self.serve_until()
    }
}

fn size(batch: &StoredBatch) -> u64 {
    (batch.prefix.len() + batch.body.len()) as u64
}

/// All hosted partitions, by name.
#[derive(Debug, Default)]
pub struct PartitionViews {
    by_name: RwLock<BTreeMap<String, BTreeMap<u32, ViewsByGroup>>>,
}

/// The partitions with one topic name and number. A deleted topic and its successor may both be here for a while,
/// because their shards learn of the change at different times. The newer one has the higher group ID.
type ViewsByGroup = BTreeMap<RaftGroupId, Arc<PartitionView>>;

impl PartitionViews {
    /// Adds a partition, in place of any other replica of its group.
    pub fn insert(&self, view: &Arc<PartitionView>) {
        let mut names = self.by_name.write();
        let topic = names.entry(view.assignment.topic.clone()).or_default();
        topic.entry(view.assignment.partition.get()).or_default().insert(view.assignment.group, Arc::clone(view));
    }

    /// Removes a partition, unless another replica has replaced this one.
    pub fn remove(&self, view: &Arc<PartitionView>) {
        let mut names = self.by_name.write();
        let Some(topic) = names.get_mut(&view.assignment.topic) else { return };
        let number = view.assignment.partition.get();
        let Some(by_group) = topic.get_mut(&number) else { return };
        by_group.retain(|_, known| !Arc::ptr_eq(known, view));
        if by_group.is_empty() {
            topic.remove(&number);
        }
    }

    /// Looks up a partition by its full topic name and its number.
    ///
    /// # Errors
    /// `Err(true)` if only the partition is unknown, `Err(false)` if the topic is.
    pub fn find(&self, topic: &str, partition: u32) -> Result<Arc<PartitionView>, bool> {
        let names = self.by_name.read();
        let topic = names.get(topic).ok_or(false)?;
        topic.get(&partition).and_then(|by_group| by_group.values().next_back()).cloned().ok_or(true)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{LogIndex, PartitionNo, ReplicaId, TopicId};
    use quorate_proto::time::LogTime;

    use super::*;

    fn view_of(limit: u64) -> PartitionView {
        view_in(&TailCacheBudget::new(limit))
    }

    fn view_in(budget: &Arc<TailCacheBudget>) -> PartitionView {
        let assignment = Assignment {
            partition_count: 1,
            partitioner: quorate_proto::slot::Partitioner::Xxh3,
            recovered_from: None,
            lost_through: Default::default(),
            group: RaftGroupId(7),
            replica: ReplicaId(1),
            topic: "default/t".into(),
            topic_id: TopicId(1),
            partition: PartitionNo(0),
            members: Vec::new(),
            config_version: Default::default(),
            change: None,
            retention: Default::default(),
            deleted: false,
            consumer_groups: Vec::new(),
        };
        PartitionView::new(assignment, RaftGroupId(7), Arc::clone(budget))
    }

    #[test]
    fn a_deleted_topic_that_is_opened_late_does_not_hide_its_successor() {
        let (views, budget, old) = (PartitionViews::default(), TailCacheBudget::new(0), Arc::new(view_of(0)));
        let assignment = Assignment { group: RaftGroupId(8), ..old.assignment.clone() };
        let new = Arc::new(PartitionView::new(assignment, RaftGroupId(8), budget));
        let found = || views.find("default/t", 0).ok().map(|view| view.assignment.group.get());
        views.insert(&new);
        views.insert(&old);
        assert_eq!(found(), Some(8));
        views.remove(&old);
        assert_eq!(found(), Some(8));
        // The old topic is restored before the other shard has seen the deletion of the new one.
        views.insert(&old);
        views.remove(&new);
        assert_eq!(found(), Some(7));
    }

    fn entry(base: u64, end: u64, bytes: usize) -> AppliedEntry {
        AppliedEntry {
            index: LogIndex(base),
            term: Term(1),
            log_time: LogTime(1),
            batches: vec![StoredBatch {
                base_offset: Offset(base),
                end_offset: Offset(end),
                prefix: Bytes::from_static(b"p"),
                body: Bytes::from(vec![7; bytes]),
            }],
            keys: Bytes::new(),
            digest: Default::default(),
        }
    }

    fn leading(high: u64) -> View {
        View { high_watermark: Offset(high), term: Term(1), role: Role::Leader, ..View::default() }
    }

    #[test]
    fn a_read_returns_whole_batches_up_to_the_high_watermark() {
        let view = view_of(1 << 20);
        view.set_view(leading(0));
        view.append(&[entry(0, 3, 10), entry(3, 5, 10), entry(5, 6, 10)]);
        view.set_view(leading(5));
        let (_, TailRead::Hit(bytes, next)) = view.read(Offset(1), 1000, 0) else { panic!("cached") };
        assert_eq!((bytes.len(), next), (22, Offset(5)), "the third batch is beyond the view");
        let (_, TailRead::Hit(bytes, next)) = view.read(Offset(4), 1, 0) else { panic!("cached") };
        assert_eq!((bytes.len(), next), (11, Offset(5)), "at least one batch");
        assert!(matches!(view.read(Offset(5), 1000, 0).1, TailRead::Empty));
        assert!(matches!(view.read(Offset(1), 1000, 23).1, TailRead::Empty), "only 22 bytes are available");
        assert!(
            matches!(view.read(Offset(1), 11, 12).1, TailRead::Hit(..)),
            "the read is limited by `max`, not by the log"
        );
    }

    #[test]
    fn the_cache_stays_within_its_budget_and_evicted_offsets_miss() {
        let view = view_of(25);
        view.set_view(leading(0));
        view.append(&[entry(0, 1, 10), entry(1, 2, 10), entry(2, 3, 10)]);
        view.set_view(leading(3));
        assert!(view.budget.used() <= 25);
        assert!(matches!(view.read(Offset(0), 1000, 0).1, TailRead::Miss));
        assert!(matches!(view.read(Offset(1), 1000, 0).1, TailRead::Hit(..)));
    }

    #[test]
    fn an_idle_partition_is_evicted_before_a_busy_one() {
        let budget = TailCacheBudget::new(100);
        let (idle, busy) = (view_in(&budget), view_in(&budget));
        for view in [&idle, &busy] {
            view.set_view(leading(0));
        }
        idle.append(&(0..8).map(|n| entry(n, n + 1, 10)).collect::<Vec<_>>());
        (0..8).for_each(|n| busy.append(&[entry(n, n + 1, 10)]));
        for view in [&idle, &busy] {
            view.set_view(leading(8));
        }
        assert!(budget.used() <= 100);
        assert!(matches!(busy.read(Offset(0), 10, 0).1, TailRead::Hit(..)), "the newest batches stay cached");
        assert!(matches!(idle.read(Offset(0), 10, 0).1, TailRead::Miss));
    }

    #[test]
    fn a_follower_caches_nothing_and_a_deposed_leader_clears_its_cache() {
        let view = view_of(1 << 20);
        view.append(&[entry(0, 1, 10)]);
        assert_eq!(view.budget.used(), 0);
        view.set_view(leading(1));
        assert!(matches!(view.read(Offset(0), 10, 0).1, TailRead::Miss));
        view.append(&[entry(1, 2, 10)]);
        view.set_view(View { role: Role::Follower, ..leading(2) });
        assert_eq!(view.budget.used(), 0);
    }

    #[test]
    fn a_read_is_refused_in_another_term_or_after_fencing() {
        let view = view_of(1 << 20);
        view.set_view(leading(1));
        view.set_serve_until(BootTime(100));
        assert!(view.serves(BootTime(99), Term(1)));
        assert!(!view.serves(BootTime(100), Term(1)));
        assert!(!view.serves(BootTime(99), Term(2)));
        view.set_serve_until(BootTime::ZERO);
        assert!(!view.serves(BootTime(1), Term(1)));
    }
}
