//! Catch-up reads: records that have left the tail cache are read from segments, on dedicated low-priority threads.
//!
//! ```text
//!   fetch ─► block cached? ─ yes ─► slices of the block ─────────────────► network rate limit ─► response
//!                  └─ no ─► reader thread: disk rate limit, read, verify ─► cache ─► every waiting fetch
//!                                          then read-ahead, into free cache space
//! ```
//! - `readers`: each reader's position and read-ahead window; `cache`: the block cache; `threads`: the reader threads;
//! - `rate_limiter`: enforces a rate; `throttle`: chooses the rate; `remote`: reads from the object store.
//!
//! Every block is verified when it is read from disk (protocol B6). Deleting or replacing a segment, or finding it
//! damaged, invalidates its [`SegmentView`](crate::storage::SegmentView). The reader then asks the storage again.

mod cache;
mod rate_limiter;
mod readers;
mod remote;
mod threads;
mod throttle;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use quorate_host::clock::Clock;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::time::BootTime;
use tokio::sync::oneshot;

pub use readers::{BatchRead, ReadLimit};
pub use remote::RemoteReader;
pub use throttle::{LatencySum, PublishLoad, ReadLimits, Throttle};

use crate::config::CatchUpSettings;
use crate::storage::{StorageError, StorageHandle};
use rate_limiter::{QueuePosition, RateLimiter};
use threads::{ReadRequest, Shared};

/// Blocks are rarely larger: one entry plus one index interval.
const LARGE_BLOCK_BYTES: usize = 1 << 20;

/// Reads records that have left the tail cache. Dropping it stops its threads.
pub struct CatchUpReader {
    shared: Arc<Shared>,
    clock: Arc<dyn Clock>,
}

impl CatchUpReader {
    /// Starts the reader threads.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(storage: StorageHandle, clock: Arc<dyn Clock>, settings: &CatchUpSettings) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::new(storage, Arc::clone(&clock), settings));
        let catch_up = Self { shared, clock };
        for _ in 0..settings.threads.max(1) {
            let shared = Arc::clone(&catch_up.shared);
            std::thread::Builder::new().name("catch-up".to_owned()).spawn(move || shared.work())?;
        }
        Ok(catch_up)
    }

    /// Reads stored batches, starting with the one that holds `offset`. `None`: there is none yet. This waits for the
    /// rate limit, so check the fence afterwards (protocol F2).
    ///
    /// # Errors
    /// `Corrupt`, `BelowFirst`, or an I/O error.
    pub async fn read(
        &self,
        group: RaftGroupId,
        offset: Offset,
        max: ReadLimit,
    ) -> Result<Option<BatchRead>, StorageError> {
        let max = ReadLimit { reserved: max.reserved.min(self.shared.network.burst(self.clock.now())), ..max };
        let mut found = self.shared.read_cached(group, offset, max);
        if found.is_none() {
            found = self.read_on_thread(group, offset, max, false).await?;
        }
        let Some(found) = found else { return Ok(None) };
        let unsent = self.unsent(group, &found);
        if self.wait_for_rate(found.length as u64).await {
            self.shared.metrics.throttled.increment(found.length as u64);
        }
        unsent.confirm(found.next);
        Ok(Some(found))
    }

    /// Guards the result of [`Self::read`] until it is certain to be sent.
    pub fn unsent(&self, group: RaftGroupId, found: &BatchRead) -> UnsentRead<'_> {
        UnsentRead { shared: &self.shared, group, next: Some(found.next) }
    }

    /// The number of readers being tracked.
    #[cfg(test)]
    pub(crate) fn readers(&self) -> usize {
        self.shared.readers().count()
    }

    /// The bytes that [`Self::read`] is expected to return however small the reservation is: one block.
    #[must_use]
    pub fn min_read_bytes(&self, group: RaftGroupId, offset: Offset) -> usize {
        self.shared.next_block(group, offset).and_then(|bytes| bytes.try_into().ok()).unwrap_or(LARGE_BLOCK_BYTES)
    }

    /// Waits for the network rate limit. Returns whether it had to wait.
    async fn wait_for_rate(&self, bytes: u64) -> bool {
        let (mut queued, mut waited) = (QueuedRequest::new(&self.shared.network, self.clock.as_ref(), bytes), false);
        while let Some(wait) = queued.delay() {
            waited = true;
            tokio::time::sleep(wait).await;
        }
        waited
    }

    /// Reads only the batch that holds `offset`, ahead of all other reads. Keeps no reader state.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_one(&self, group: RaftGroupId, offset: Offset) -> Result<Option<BatchRead>, StorageError> {
        self.read_on_thread(group, offset, 1.into(), true).await
    }

    async fn read_on_thread(
        &self,
        group: RaftGroupId,
        offset: Offset,
        max: ReadLimit,
        one_off: bool,
    ) -> Result<Option<BatchRead>, StorageError> {
        let (reply, answer) = oneshot::channel();
        self.shared.submit(ReadRequest { group, offset, max, one_off, reply });
        answer.await.unwrap_or(Err(StorageError::Stopped))
    }

    /// Bytes returned to readers since the start.
    #[cfg(test)]
    pub(crate) fn bytes_returned(&self) -> u64 {
        self.shared.network.requested()
    }

    /// Changes the rate limit.
    pub fn set_rate(&self, now: BootTime, bytes_per_second: u64) {
        self.shared.disk.set_rate(now, bytes_per_second);
        self.shared.network.set_rate(now, bytes_per_second);
    }
}

/// A response that may still be dropped or truncated. Its reader is then removed: a retry from an earlier offset counts
/// as a new reader, so the old one's read-ahead would be wasted.
#[must_use]
pub struct UnsentRead<'a> {
    shared: &'a Shared,
    group: RaftGroupId,
    next: Option<Offset>,
}

impl UnsentRead<'_> {
    /// Confirms that the response is sent, and that the client continues at `next`.
    pub fn confirm(mut self, next: Offset) {
        self.next.take_if(|read| *read == next);
    }
}

impl Drop for UnsentRead<'_> {
    fn drop(&mut self) {
        if let Some(next) = self.next {
            self.shared.withdraw(self.group, next);
        }
    }
}

/// A position in a rate limiter's queue. Dropping it early cancels the request.
struct QueuedRequest<'a> {
    limiter: &'a RateLimiter,
    clock: &'a dyn Clock,
    position: QueuePosition,
    bytes: u64,
    granted: bool,
}

impl<'a> QueuedRequest<'a> {
    fn new(limiter: &'a RateLimiter, clock: &'a dyn Clock, bytes: u64) -> Self {
        Self { limiter, clock, position: limiter.request(clock.now(), bytes), bytes, granted: false }
    }

    fn delay(&mut self) -> Option<Duration> {
        let wait = self.limiter.delay(self.clock.now(), self.position);
        self.granted = wait.is_none();
        wait
    }
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        if !self.granted {
            self.limiter.cancel(self.clock.now(), self.bytes);
        }
    }
}

impl Drop for CatchUpReader {
    fn drop(&mut self) {
        self.shared.stop();
    }
}
