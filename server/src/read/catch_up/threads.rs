//! The threads that read segments. Waiting fetches come first, then read-ahead.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use metrics::{counter, gauge, Counter, Gauge};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_host::clock::Clock;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::time::BootTime;
use tokio::sync::oneshot;

use super::rate_limiter::RateLimiter;
use super::readers::{BatchRead, Need, ReadLimit, ReaderId, Readers};
use crate::config::CatchUpSettings;
use crate::storage::{Block, BlockId, BufferPool, SegmentView, StorageError, StorageHandle};

/// A reader that is idle for this long is removed, with its cached blocks.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Idle readers are looked for this often.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Under CPU contention, these threads get a tenth of a normal thread's share.
const NICE: i32 = 10;

/// A read that a fetch waits for. It is skipped if the caller has gone away.
pub(super) struct ReadRequest {
    pub group: RaftGroupId,
    pub offset: Offset,
    pub max: ReadLimit,
    /// The caller will not continue from there.
    pub one_off: bool,
    pub reply: oneshot::Sender<Result<Option<BatchRead>, StorageError>>,
}

enum Job {
    Read(ReadRequest),
    ReadAhead(ReaderId),
    Withdraw(RaftGroupId, Offset),
}

#[derive(Default)]
struct Jobs {
    requests: VecDeque<ReadRequest>,
    /// Readers that need read-ahead. Each is queued at most once.
    ahead: VecDeque<ReaderId>,
    /// End offsets of responses that were not sent. They are handled first, so the list stays short.
    withdrawn: Vec<(RaftGroupId, Offset)>,
    sweep_at: BootTime,
    stop: bool,
}

/// Handles of the catch-up metrics.
pub(super) struct CatchUpMetrics {
    pub hits: Counter,
    pub misses: Counter,
    pub read_ahead: Counter,
    evicted: Counter,
    pub throttled: Counter,
    cached: Gauge,
    readers: Gauge,
}

/// The state shared by the reader threads and the client threads.
pub(super) struct Shared {
    readers: Mutex<Readers>,
    loaded: Condvar,
    jobs: Mutex<Jobs>,
    work: Condvar,
    storage: StorageHandle,
    buffers: BufferPool,
    clock: Arc<dyn Clock>,
    pub disk: RateLimiter,
    pub network: RateLimiter,
    pub metrics: CatchUpMetrics,
}

impl Shared {
    pub fn new(storage: StorageHandle, clock: Arc<dyn Clock>, settings: &CatchUpSettings) -> Self {
        let counts = CatchUpMetrics {
            hits: counter!("quorate_catch_up_hits_total"),
            misses: counter!("quorate_catch_up_misses_total"),
            read_ahead: counter!("quorate_catch_up_read_ahead_bytes_total"),
            evicted: counter!("quorate_catch_up_evicted_bytes_total"),
            throttled: counter!("quorate_catch_up_throttled_bytes_total"),
            cached: gauge!("quorate_catch_up_cache_bytes"),
            readers: gauge!("quorate_catch_up_readers"),
        };
        Self {
            readers: Mutex::new(Readers::new(settings.cache_bytes)),
            loaded: Condvar::new(),
            jobs: Mutex::default(),
            work: Condvar::new(),
            storage,
            buffers: BufferPool::default(),
            clock,
            disk: RateLimiter::new(settings.bytes_per_second),
            network: RateLimiter::new(settings.bytes_per_second),
            metrics: counts,
        }
    }

    pub fn readers(&self) -> MutexGuard<'_, Readers> {
        self.readers.lock()
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock()
    }

    /// Reads from the cache. Runs on a client thread, so it never waits for the lock.
    pub fn read_cached(&self, group: RaftGroupId, offset: Offset, max: ReadLimit) -> Option<BatchRead> {
        let (found, ahead) = self.readers.try_lock()?.read_cached(group, offset, max, self.clock.now())?;
        self.metrics.hits.increment(1);
        self.read_ahead(ahead);
        Some(found)
    }

    /// The length of the first block that a read would return, if known. Never waits for the lock.
    pub fn next_block(&self, group: RaftGroupId, offset: Offset) -> Option<u64> {
        Some(self.readers.try_lock()?.next_block(group, offset)?.length())
    }

    pub fn submit(&self, request: ReadRequest) {
        let mut jobs = self.jobs();
        // A one-off read is short, and a client waits for it to learn the outcome of a key.
        if request.one_off {
            jobs.requests.push_front(request);
        } else {
            jobs.requests.push_back(request);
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
    pub fn withdraw(&self, group: RaftGroupId, next: Offset) {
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
                Job::Read(request) => {
                    let found = self.serve(&request);
                    // The caller may have gone away.
                    if let (Err(Ok(Some(found))), false) = (request.reply.send(found), request.one_off) {
                        self.withdraw(request.group, found.next);
                    }
                }
                Job::ReadAhead(reader) => self.load_ahead(reader),
                Job::Withdraw(group, next) => self.readers().withdraw(group, next),
            }
        }
    }

    /// Waits for the next job. Returns `None` when the thread should stop.
    fn next_job(&self) -> Option<Job> {
        let mut jobs = self.jobs();
        loop {
            if jobs.stop {
                return None;
            }
            // Sweep under constant load too, because readers come and go.
            let now = self.clock.now();
            if now >= jobs.sweep_at {
                jobs.sweep_at = now + SWEEP_INTERVAL;
                drop(jobs);
                self.sweep();
                jobs = self.jobs();
                continue;
            }
            if let Some((group, next)) = jobs.withdrawn.pop() {
                return Some(Job::Withdraw(group, next));
            }
            while let Some(request) = jobs.requests.pop_front() {
                if !request.reply.is_closed() {
                    return Some(Job::Read(request));
                }
            }
            if let Some(reader) = jobs.ahead.pop_front() {
                return Some(Job::ReadAhead(reader));
            }
            self.work.wait_for(&mut jobs, SWEEP_INTERVAL);
        }
    }

    fn sweep(&self) {
        let mut readers = self.readers();
        readers.remove_idle(self.clock.now() - IDLE_TIMEOUT);
        self.metrics.cached.set(readers.cached_bytes() as f64);
        self.metrics.readers.set(readers.count() as f64);
        if readers.count() == 0 {
            self.buffers.clear();
        }
    }

    fn serve(&self, request: &ReadRequest) -> Result<Option<BatchRead>, StorageError> {
        let (group, now) = (request.group, self.clock.now());
        let id = match request.one_off {
            true => self.readers().create(group, now),
            false => self.readers().resume_or_create(group, request.offset, now),
        };
        let found = self.find(id, request);
        let mut readers = self.readers();
        let (Ok(Some(stopped)), false) = (&found, request.one_off) else {
            readers.remove(id);
            return found;
        };
        self.park(readers, id, stopped.next);
        found
    }

    /// Parks the reader at `next`, and queues its read-ahead.
    fn park(&self, mut readers: MutexGuard<'_, Readers>, id: ReaderId, next: Offset) {
        let wants_read_ahead = readers.park(id, next, self.clock.now());
        self.metrics.evicted.absolute(readers.evicted_bytes());
        self.metrics.cached.set(readers.cached_bytes() as f64);
        self.metrics.readers.set(readers.count() as f64);
        drop(readers);
        self.read_ahead(wants_read_ahead.then_some(id));
    }

    /// Loads the segment and the block that a request needs, and serves the request from them.
    fn find(&self, id: ReaderId, request: &ReadRequest) -> Result<Option<BatchRead>, StorageError> {
        let (mut loaded_block, mut waited) = (None, false);
        let mut readers = self.readers();
        loop {
            if let Some(found) = readers.read(id, request.offset, request.max, loaded_block.take()) {
                if !waited {
                    self.metrics.hits.increment(1);
                }
                return Ok(Some(found));
            }
            let need = readers.need(id, request.offset);
            if !std::mem::replace(&mut waited, true) {
                self.metrics.misses.increment(1);
                // A segment lookup is not a miss. Every reader waits for one, even if the page cache keeps up with it.
                if !matches!(need, Need::Segment(_)) {
                    readers.record_miss(id);
                }
            }
            match need {
                Need::InFlight => self.loaded.wait(&mut readers),
                Need::Segment(offset) => {
                    drop(readers);
                    let Some(segment) = self.storage.segment(request.group, offset)? else { return Ok(None) };
                    readers = self.readers();
                    readers.seek(id, &Arc::new(segment), offset);
                }
                Need::Block(segment, block) => {
                    drop(readers);
                    self.wait_for_disk_rate(block, request.one_off);
                    loaded_block = self.load(request.group, &segment, block, false)?;
                    self.drop_behind(id, &segment, block);
                    readers = self.readers();
                }
            }
        }
    }

    /// Waits for the disk rate limit. An `urgent` read is charged but does not wait.
    fn wait_for_disk_rate(&self, block: BlockId, urgent: bool) {
        let position = self.disk.request(self.clock.now(), block.length());
        while let Some(wait) = self.disk.delay(self.clock.now(), position).filter(|_| !urgent) {
            std::thread::sleep(wait);
        }
    }

    /// Reads a block. `None`: its segment has become invalid, and the storage must be asked again.
    fn load(
        &self,
        group: RaftGroupId,
        segment: &SegmentView,
        id: BlockId,
        ahead: bool,
    ) -> Result<Option<Arc<Block>>, StorageError> {
        let block = segment.read(id, &self.buffers).map(Arc::new);
        if let Err(error) = &block {
            self.report_damage(group, segment, error);
        }
        let valid = segment.valid();
        self.readers().loaded(id, block.as_ref().ok().filter(|_| valid), ahead);
        self.loaded.notify_all();
        if valid {
            block.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Drops what was read from the page cache, unless another reader is in the same segment.
    fn drop_behind(&self, reader: ReaderId, segment: &SegmentView, block: BlockId) {
        segment.drop_behind(block, || self.readers().is_shared(reader, block));
    }

    /// Reports damage (protocol B6), unless the segment was being deleted. Each round trip to the storage thread is a
    /// barrier: no client sees the error while cached blocks of the damaged files are still served.
    fn report_damage(&self, group: RaftGroupId, segment: &SegmentView, error: &StorageError) {
        let _ = self.storage.segment(group, segment.end);
        if segment.valid() && (matches!(error, StorageError::Corrupt { .. }) || error.is_missing()) {
            self.storage.report_damage(group, error.to_string());
            let _ = self.storage.segment(group, segment.end);
        }
    }

    /// Reads one block ahead, and queues the reader again.
    fn load_ahead(&self, id: ReaderId) {
        let Some((group, need)) = self.readers().next_read_ahead(id) else { return };
        let more = match need {
            Need::Block(segment, block) => {
                self.metrics.read_ahead.increment(block.length());
                self.wait_for_disk_rate(block, false);
                // A fetch that reaches an unreadable block gets the error itself.
                self.load(group, &segment, block, true).inspect(|_| self.drop_behind(id, &segment, block)).is_ok()
            }
            Need::Segment(offset) => match self.storage.segment(group, offset) {
                Ok(Some(segment)) => self.readers().set_next_segment(id, Arc::new(segment)),
                _ => false,
            },
            Need::InFlight => false,
        };
        if more {
            self.read_ahead(Some(id));
        } else {
            self.readers().stop_read_ahead(id);
        }
    }
}
