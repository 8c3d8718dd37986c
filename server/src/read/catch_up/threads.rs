//! The threads that read segments. Waiting fetches come first, then read-ahead.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{counter, gauge, Counter, Gauge};
use quorate_host::clock::Clock;
use quorate_proto::ids::{GroupId, Offset};
use quorate_proto::time::BootTime;
use tokio::sync::oneshot;

use super::rate_limiter::Budget;
use super::readers::{Found, Length, Need, ReaderId, Readers};
use super::CatchUpSettings;
use crate::storage::{Block, BlockId, Buffers, SegmentView, StorageError, StorageHandle};

/// A reader that is idle for this long is removed, with its cached blocks.
const IDLE: Duration = Duration::from_secs(30);
/// Idle readers are looked for this often.
const SWEEP: Duration = Duration::from_secs(10);

/// Under CPU contention, these threads get a tenth of a normal thread's share.
const NICE: i32 = 10;

/// A read that a fetch waits for. It is skipped if the caller has gone away.
pub(super) struct Demand {
    pub group: GroupId,
    pub offset: Offset,
    pub max: Length,
    /// The caller will not continue from there.
    pub once: bool,
    pub reply: oneshot::Sender<Result<Option<Found>, StorageError>>,
}

enum Job {
    Answer(Demand),
    Ahead(ReaderId),
    Withdraw(GroupId, Offset),
}

#[derive(Default)]
struct Jobs {
    demands: VecDeque<Demand>,
    /// Each reader once at most.
    ahead: VecDeque<ReaderId>,
    /// End offsets of responses that were not sent. They are handled first, so the list stays short.
    withdrawn: Vec<(GroupId, Offset)>,
    sweep_at: BootTime,
    stop: bool,
}

/// Handles of the catch-up metrics.
pub(super) struct Counts {
    hits: Counter,
    misses: Counter,
    ahead: Counter,
    evicted: Counter,
    pub paced: Counter,
    cached: Gauge,
    readers: Gauge,
}

/// What the threads and the services share.
pub(super) struct Shared {
    readers: Mutex<Readers>,
    loaded: Condvar,
    jobs: Mutex<Jobs>,
    work: Condvar,
    storage: StorageHandle,
    buffers: Buffers,
    clock: Arc<dyn Clock>,
    pub disk: Budget,
    pub network: Budget,
    pub counts: Counts,
}

impl Shared {
    pub fn new(storage: StorageHandle, clock: Arc<dyn Clock>, settings: &CatchUpSettings) -> Self {
        let counts = Counts {
            hits: counter!("quorate_catch_up_hits_total"),
            misses: counter!("quorate_catch_up_misses_total"),
            ahead: counter!("quorate_catch_up_ahead_bytes_total"),
            evicted: counter!("quorate_catch_up_evicted_bytes_total"),
            paced: counter!("quorate_catch_up_paced_bytes_total"),
            cached: gauge!("quorate_catch_up_cache_bytes"),
            readers: gauge!("quorate_catch_up_readers"),
        };
        Self {
            readers: Mutex::new(Readers::new(settings.cache_bytes)),
            loaded: Condvar::new(),
            jobs: Mutex::default(),
            work: Condvar::new(),
            storage,
            buffers: Buffers::default(),
            clock,
            disk: Budget::new(settings.bytes_per_second),
            network: Budget::new(settings.bytes_per_second),
            counts,
        }
    }

    pub fn readers(&self) -> MutexGuard<'_, Readers> {
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads from the cache. Runs on a client thread, so it never waits for the lock.
    pub fn at_hand(&self, group: GroupId, offset: Offset, max: Length) -> Option<Found> {
        let (found, ahead) = self.readers.try_lock().ok()?.at_hand(group, offset, max, self.clock.now())?;
        self.counts.hits.increment(1);
        self.read_ahead(ahead);
        Some(found)
    }

    /// Length of the block that a read would begin with, if that is known. It never waits for the threads, either.
    pub fn next_block(&self, group: GroupId, offset: Offset) -> Option<u64> {
        Some(self.readers.try_lock().ok()?.next_block(group, offset)?.length())
    }

    pub fn demand(&self, demand: Demand) {
        let mut jobs = self.jobs();
        // A one-off read is short, and a client waits for it to learn the outcome of a key.
        if demand.once {
            jobs.demands.push_front(demand);
        } else {
            jobs.demands.push_back(demand);
        }
        drop(jobs);
        self.work.notify_one();
    }

    fn read_ahead(&self, reader: Option<ReaderId>) {
        if let Some(reader) = reader {
            self.jobs().ahead.push_back(reader);
            self.work.notify_one();
        }
    }

    /// Deferred to the reader threads, so that a client thread does not wait for the readers' lock.
    pub fn withdraw(&self, group: GroupId, next: Offset) {
        self.jobs().withdrawn.push((group, next));
        self.work.notify_one();
    }

    pub fn stop(&self) {
        self.jobs().stop = true;
        self.work.notify_all();
    }

    /// The body of a reader thread.
    pub fn work(&self) {
        // On Linux this affects only the calling thread. If it fails, the rate limit still applies.
        let _ = rustix::process::nice(NICE);
        while let Some(job) = self.next_job() {
            match job {
                Job::Answer(demand) => {
                    let found = self.answer(&demand);
                    // The caller may have given up.
                    if let (Err(Ok(Some(found))), false) = (demand.reply.send(found), demand.once) {
                        self.withdraw(demand.group, found.next);
                    }
                }
                Job::Ahead(reader) => self.load_ahead(reader),
                Job::Withdraw(group, next) => self.readers().withdraw(group, next),
            }
        }
    }

    /// `None`: stop.
    fn next_job(&self) -> Option<Job> {
        let mut jobs = self.jobs();
        loop {
            if jobs.stop {
                return None;
            }
            // Also while there is always work: readers come and go.
            let now = self.clock.now();
            if now >= jobs.sweep_at {
                jobs.sweep_at = now + SWEEP;
                drop(jobs);
                self.sweep();
                jobs = self.jobs();
                continue;
            }
            if let Some((group, next)) = jobs.withdrawn.pop() {
                return Some(Job::Withdraw(group, next));
            }
            while let Some(demand) = jobs.demands.pop_front() {
                if !demand.reply.is_closed() {
                    return Some(Job::Answer(demand));
                }
            }
            if let Some(reader) = jobs.ahead.pop_front() {
                return Some(Job::Ahead(reader));
            }
            jobs = self.work.wait_timeout(jobs, SWEEP).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn sweep(&self) {
        let mut readers = self.readers();
        readers.forget(self.clock.now() - IDLE);
        self.counts.cached.set(readers.cached_bytes() as f64);
        self.counts.readers.set(readers.count() as f64);
        if readers.count() == 0 {
            self.buffers.clear();
        }
    }

    fn answer(&self, demand: &Demand) -> Result<Option<Found>, StorageError> {
        let (group, now) = (demand.group, self.clock.now());
        let id = match demand.once {
            true => self.readers().enter(group, now),
            false => self.readers().come(group, demand.offset, now),
        };
        let found = self.find(id, demand);
        let mut readers = self.readers();
        let (Ok(Some(stopped)), false) = (&found, demand.once) else {
            readers.gone(id);
            return found;
        };
        self.leave(readers, id, stopped.next);
        found
    }

    /// The reader will be back for `next`.
    fn leave(&self, mut readers: MutexGuard<'_, Readers>, id: ReaderId, next: Offset) {
        let hungry = readers.stay(id, next, self.clock.now());
        self.counts.evicted.absolute(readers.evicted_bytes());
        self.counts.cached.set(readers.cached_bytes() as f64);
        self.counts.readers.set(readers.count() as f64);
        drop(readers);
        self.read_ahead(hungry.then_some(id));
    }

    /// Reads what the demand needs, and answers it from that.
    fn find(&self, id: ReaderId, demand: &Demand) -> Result<Option<Found>, StorageError> {
        let (mut at_hand, mut waited) = (None, false);
        let mut readers = self.readers();
        loop {
            if let Some(found) = readers.read(id, demand.offset, demand.max, at_hand.take()) {
                if !waited {
                    self.counts.hits.increment(1);
                }
                return Ok(Some(found));
            }
            let need = readers.need(id, demand.offset);
            if !std::mem::replace(&mut waited, true) {
                self.counts.misses.increment(1);
                // A reader that the page cache keeps up with waits at the beginning of each segment, and needs no
                // read-ahead.
                if !matches!(need, Need::Segment(_)) {
                    readers.missed(id);
                }
            }
            match need {
                Need::Patience => readers = self.loaded.wait(readers).unwrap_or_else(PoisonError::into_inner),
                Need::Segment(offset) => {
                    drop(readers);
                    let Some(segment) = self.storage.segment(demand.group, offset)? else { return Ok(None) };
                    readers = self.readers();
                    readers.set_out(id, &Arc::new(segment), offset);
                }
                Need::Block(segment, block) => {
                    drop(readers);
                    self.pay(block, demand.once);
                    at_hand = self.load(demand.group, &segment, block, false)?;
                    self.passed(id, &segment, block);
                    readers = self.readers();
                }
            }
        }
    }

    /// Waits for the disk rate limit. An `urgent` read is charged but does not wait.
    fn pay(&self, block: BlockId, urgent: bool) {
        let turn = self.disk.ask(self.clock.now(), block.length());
        while let Some(wait) = self.disk.wait(self.clock.now(), turn).filter(|_| !urgent) {
            std::thread::sleep(wait);
        }
    }

    /// Reads a block. `None`: its segment has become invalid, and the storage must be asked again.
    fn load(
        &self,
        group: GroupId,
        segment: &SegmentView,
        id: BlockId,
        ahead: bool,
    ) -> Result<Option<Arc<Block>>, StorageError> {
        let block = segment.read(id, &self.buffers).map(Arc::new);
        if let Err(error) = &block {
            self.look_into(group, segment, error);
        }
        let good = segment.valid();
        self.readers().loaded(id, block.as_ref().ok().filter(|_| good), ahead);
        self.loaded.notify_all();
        if good {
            block.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Drops what was read from the page cache, unless another reader is in the same segment.
    fn passed(&self, reader: ReaderId, segment: &SegmentView, block: BlockId) {
        segment.passed(block, || self.readers().is_shared(reader, block));
    }

    /// Reports damage (protocol B6), unless the segment was being deleted. Each round trip to the storage thread is a
    /// barrier: no client sees the error while cached blocks of the damaged files are still served.
    fn look_into(&self, group: GroupId, segment: &SegmentView, error: &StorageError) {
        let _ = self.storage.segment(group, segment.end);
        if segment.valid() && (matches!(error, StorageError::Corrupt { .. }) || error.is_missing()) {
            self.storage.damaged(group, error.to_string());
            let _ = self.storage.segment(group, segment.end);
        }
    }

    /// Reads one block ahead, and queues the reader again.
    fn load_ahead(&self, id: ReaderId) {
        let Some((group, need)) = self.readers().need_ahead(id) else { return };
        let on = match need {
            Need::Block(segment, block) => {
                self.counts.ahead.increment(block.length());
                self.pay(block, false);
                // A fetch that reaches an unreadable block gets the error itself.
                self.load(group, &segment, block, true).inspect(|_| self.passed(id, &segment, block)).is_ok()
            }
            Need::Segment(offset) => match self.storage.segment(group, offset) {
                Ok(Some(segment)) => self.readers().goes_on(id, Arc::new(segment)),
                _ => false,
            },
            Need::Patience => false,
        };
        if on {
            self.read_ahead(Some(id));
        } else {
            self.readers().rest(id);
        }
    }
}
