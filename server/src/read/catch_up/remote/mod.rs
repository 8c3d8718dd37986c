//! Reads of records that are only in the object store. They share the block cache and the rate limit of local
//! catch-up reads, but not their threads, which a slow store would block.
//!
//! ```text
//!   fetch ─► remote log ─► page ─► index ─► range of 2 MiB ─► cached? ─ no ─► request, verify ─► cache ─► response
//!                                                └─► read-ahead: up to 16 further ranges in parallel
//! ```
//! `objects` finds and reads ranges, and `windows` tracks the readers.

mod objects;
mod windows;

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_bucket::BucketError;
use quorate_node_core::partition::RemoteLog;
use quorate_proto::control::Assignment;
use quorate_proto::ids::Offset;
use quorate_proto::time::{BootTime, LogTime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::threads::{IDLE_TIMEOUT, SWEEP_INTERVAL};
use super::{BatchRead, CatchUpReader};
use crate::object_store::ObjectStore;
use crate::storage::{Block, BlockId, ObjectRange, BLOCK_BYTES};
use objects::{MetadataCache, Objects, SharedRead};
use windows::{Cache, ReaderId, Windows};

/// Adjacent blocks are merged into one request of this size. S3 charges per request, and takes about as long for the
/// first byte as for 2 MiB.
const REQUEST_BYTES: u64 = 2 << 20;
/// Requests for records in flight. Read-ahead leaves [`RESERVED_REQUESTS`] of them to fetches that are waiting.
const MAX_REQUESTS: usize = 64;
const RESERVED_REQUESTS: usize = 16;
/// A fetch waits this long. Its request goes on, so a retry succeeds even if the store is slower than this.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// For [`SLOW_PERIOD`] after a failure, fetches wait only this long. A Kafka fetch covers many partitions, and those
/// that are read locally must not wait for the others.
const SLOW_FETCH_TIMEOUT: Duration = Duration::from_millis(10);
const SLOW_PERIOD: Duration = Duration::from_secs(10);
/// The time allowed for a lookup by time, or of one batch.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    windows: Windows,
    in_flight: HashMap<BlockId, SharedRead<Block>>,
    /// The store counts as slow before this time.
    slow_until: BootTime,
    /// The task that removes idle readers has been started.
    sweeping: bool,
}

/// Reads from the object store. All methods return `None` if `log` does not have the record, and fail with
/// `Unavailable` after their timeout. They take time, so check the fence afterwards (protocol F2).
pub struct RemoteReader {
    store: ObjectStore,
    local: Arc<CatchUpReader>,
    metadata: Arc<MetadataCache>,
    requests: Arc<Semaphore>,
    state: Mutex<State>,
}

impl RemoteReader {
    /// `local` has the block cache and the rate limit.
    #[must_use]
    pub fn new(store: ObjectStore, local: Arc<CatchUpReader>) -> Arc<Self> {
        let requests = Arc::new(Semaphore::new(MAX_REQUESTS));
        Arc::new(Self { store, local, metadata: Arc::default(), requests, state: Mutex::default() })
    }

    /// Reads up to `max_bytes` of stored batches, but at least the one that holds `offset`.
    pub async fn read(
        self: &Arc<Self>,
        partition: &Assignment,
        log: &RemoteLog,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<Option<BatchRead>, BucketError> {
        let found = self.spawn(partition, log, move |reader, objects| async move {
            let is_slow = reader.lock(|state, _| reader.now() < state.slow_until);
            let limit = if is_slow { SLOW_FETCH_TIMEOUT } else { FETCH_TIMEOUT };
            let result = within(limit, reader.fetch(&objects, offset, max_bytes)).await;
            if matches!(result, Err(BucketError::Unavailable(_))) {
                reader.lock(|state, _| state.slow_until = reader.now() + SLOW_PERIOD);
            }
            result
        });
        let found = found.await?;
        self.local.wait_for_rate(found.as_ref().map_or(0, |found| found.length as u64)).await;
        Ok(found)
    }

    /// Reads only the batch that holds `offset`, with a small request. Keeps no reader state.
    pub async fn read_one(
        self: &Arc<Self>,
        partition: &Assignment,
        log: &RemoteLog,
        offset: Offset,
    ) -> Result<Option<BatchRead>, BucketError> {
        self.spawn(partition, log, move |reader, objects| {
            within(LOOKUP_TIMEOUT, async move {
                let _permit = reader.requests.acquire().await;
                let Some(range) = objects.range_at(offset, BLOCK_BYTES).await? else { return Ok(None) };
                Ok(batches(&objects.read(range).await?, offset, 1))
            })
        })
        .await
    }

    /// The first offset at this log time or later.
    pub async fn offset_at(
        self: &Arc<Self>,
        partition: &Assignment,
        log: &RemoteLog,
        time: LogTime,
    ) -> Result<Option<Offset>, BucketError> {
        self.spawn(partition, log, move |reader, objects| {
            within(LOOKUP_TIMEOUT, async move {
                let _permit = reader.requests.acquire().await;
                objects.offset_at(time).await
            })
        })
        .await
    }

    /// Runs `work` on the object store's runtime.
    async fn spawn<T: Send + 'static, F>(
        self: &Arc<Self>,
        partition: &Assignment,
        log: &RemoteLog,
        work: impl FnOnce(Arc<Self>, Objects) -> F,
    ) -> Result<T, BucketError>
    where
        F: Future<Output = Result<T, BucketError>> + Send + 'static,
    {
        let (folder, runtime) = self.store.partition(partition)?;
        let objects =
            Objects { group: partition.group, log: log.clone(), folder, metadata: Arc::clone(&self.metadata) };
        // Dropping the set cancels the work if the client goes away.
        let mut task = tokio::task::JoinSet::new();
        task.spawn_on(work(Arc::clone(self), objects), runtime);
        task.join_next().await.and_then(Result::ok).unwrap_or_else(|| Err(stopping()))
    }

    fn now(&self) -> BootTime {
        self.local.clock.now()
    }

    fn lock<T>(&self, change: impl FnOnce(&mut State, &mut Cache) -> T) -> T {
        let mut state = self.state.lock();
        change(&mut state, self.local.shared.readers().cache())
    }

    async fn fetch(
        self: &Arc<Self>,
        objects: &Objects,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<Option<BatchRead>, BucketError> {
        let Some(range) = objects.range_at(offset, REQUEST_BYTES).await? else { return Ok(None) };
        let (id, cached) = self.lock(|state, cache| {
            if !std::mem::replace(&mut state.sweeping, true) {
                tokio::spawn(remove_idle_readers(Arc::downgrade(self)));
            }
            let id = state.windows.seek(objects.group, offset, range, cache, self.now());
            if state.windows.wanted(id).is_some() && state.windows.set_extending(id, true) {
                tokio::spawn(Arc::clone(self).read_ahead(objects.clone(), id));
            }
            (id, cache.get(range.block_id(objects.group)).cloned())
        });
        let metrics = &self.local.shared.metrics;
        let counter = if cached.is_some() { &metrics.hits } else { &metrics.misses };
        counter.increment(1);
        let block = match cached {
            Some(block) => block,
            None => {
                let permit = Arc::clone(&self.requests).acquire_owned().await.map_err(|_| stopping())?;
                self.load(objects, range, permit, false).await?
            }
        };
        let found = batches(&block, offset, max_bytes);
        let found = found.ok_or_else(|| objects.folder.corrupt(range.name, format!("it lacks {offset}")))?;
        self.lock(|state, _| state.windows.on_served(id, found.next));
        Ok(Some(found))
    }

    /// Starts the requests that fill a reader's window, as far as the cache has free space.
    async fn read_ahead(self: Arc<Self>, objects: Objects, id: ReaderId) {
        while let Some(offset) = self.lock(|state, _| state.windows.wanted(id)) {
            if offset >= objects.log.local_start() || self.requests.available_permits() <= RESERVED_REQUESTS {
                break;
            }
            let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() else { break };
            // A fetch that reaches an unreadable range gets the error itself.
            let Ok(Some(range)) = objects.range_at(offset, REQUEST_BYTES).await else { break };
            let bytes = range.block_id(objects.group).length();
            let fits = self.lock(|state, cache| {
                let arriving: u64 = state.in_flight.keys().map(BlockId::length).sum();
                cache.has_free(arriving + bytes) && state.windows.extend(id, range, cache)
            });
            if !fits {
                break;
            }
            self.local.shared.metrics.read_ahead.increment(bytes);
            drop(self.load(&objects, range, permit, true));
        }
        self.lock(|state, _| state.windows.set_extending(id, false));
    }

    /// Requests a range for the cache, unless it is there or in flight. The request outlives the returned future.
    fn load(
        self: &Arc<Self>,
        objects: &Objects,
        range: ObjectRange,
        permit: OwnedSemaphorePermit,
        ahead: bool,
    ) -> SharedRead<Block> {
        let (reader, objects, id, started) =
            (Arc::clone(self), objects.clone(), range.block_id(objects.group), self.now());
        let request = async move {
            let result = objects.read(range).await.map(Arc::new);
            reader.lock(|state, cache| {
                state.in_flight.remove(&id);
                if let Ok(block) = &result {
                    cache.insert(id, Arc::clone(block), block.size(), ahead);
                }
                let has_answered = result.as_ref().err().is_none_or(BucketError::is_damage);
                if has_answered && reader.now().since(started) < FETCH_TIMEOUT {
                    state.slow_until = BootTime::ZERO;
                }
            });
            drop(permit);
            result
        };
        self.lock(|state, cache| match cache.get(id).cloned() {
            Some(block) => std::future::ready(Ok(block)).boxed().shared(),
            None => {
                let start =
                    || tokio::spawn(request).map(|joined| joined.unwrap_or_else(|_| Err(stopping()))).boxed().shared();
                state.in_flight.entry(id).or_insert_with(start).clone()
            }
        })
    }
}

fn batches(block: &Block, offset: Offset, max_bytes: usize) -> Option<BatchRead> {
    let (slice, next) = block.batches(offset, max_bytes, true)?;
    // A slice pins its whole block, but the response's budget counts only the slice.
    let bytes = if slice.len() as u64 * 2 < block.size() { Bytes::copy_from_slice(&slice) } else { slice };
    Some(BatchRead { length: bytes.len(), buffers: vec![bytes], next })
}

async fn remove_idle_readers(reader: Weak<RemoteReader>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(reader) = reader.upgrade() else { return };
        reader.lock(|state, cache| state.windows.remove_idle(reader.now() - IDLE_TIMEOUT, cache));
    }
}

async fn within<T>(limit: Duration, read: impl Future<Output = Result<T, BucketError>>) -> Result<T, BucketError> {
    let timed_out = |_| Err(BucketError::Unavailable("the object store does not answer in time".to_owned()));
    tokio::time::timeout(limit, read).await.unwrap_or_else(timed_out)
}

fn stopping() -> BucketError {
    BucketError::Unavailable("the node is stopping".to_owned())
}
