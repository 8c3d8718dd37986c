//! A FIFO semaphore that counts bytes. It bounds the memory of queued publishes, large requests and oversize responses.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes per permit.
const UNIT: u64 = 1 << 10;

/// A budget of bytes. Waiters are served in order of arrival.
#[derive(Clone, Debug)]
pub struct ByteSemaphore {
    semaphore: Arc<Semaphore>,
    units: u32,
}

/// Bytes held from a [`ByteSemaphore`] until this is dropped.
#[derive(Debug)]
pub struct BytePermit(OwnedSemaphorePermit);

impl BytePermit {
    /// Releases everything beyond `bytes`. Returns false if the permit is smaller than that.
    pub(super) fn shrink_to(&mut self, bytes: u64, semaphore: &ByteSemaphore) -> bool {
        let spare = self.0.num_permits().checked_sub(semaphore.units(bytes) as usize);
        spare.map(|spare| self.0.split(spare)).is_some()
    }
}

impl ByteSemaphore {
    /// Creates a budget of `limit` bytes, rounded down to whole KiB.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        let units = u32::try_from(limit / UNIT).unwrap_or(u32::MAX).clamp(1, 1 << 28);
        Self { semaphore: Arc::new(Semaphore::new(units as usize)), units }
    }

    /// A request larger than the whole budget takes the whole budget.
    fn units(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).clamp(1, self.units)
    }

    /// Waits for `bytes`. Cancellation-safe, but the queue position is lost.
    pub async fn acquire(&self, bytes: u64) -> BytePermit {
        let permit = Arc::clone(&self.semaphore).acquire_many_owned(self.units(bytes)).await;
        BytePermit(permit.expect("the semaphore is never closed"))
    }

    /// Takes `bytes` if they are available and no other task is waiting.
    #[must_use]
    pub fn try_acquire(&self, bytes: u64) -> Option<BytePermit> {
        Arc::clone(&self.semaphore).try_acquire_many_owned(self.units(bytes)).ok().map(BytePermit)
    }

    /// The size of the budget.
    #[must_use]
    pub fn limit(&self) -> u64 {
        u64::from(self.units) * UNIT
    }

    /// The bytes available, approximately.
    #[must_use]
    pub fn available(&self) -> u64 {
        self.semaphore.available_permits() as u64 * UNIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_publish_is_not_overtaken_by_small_ones() {
        let semaphore = ByteSemaphore::new(10 * UNIT);
        let held: Vec<BytePermit> = (0..10).map(|_| semaphore.try_acquire(1).expect("within the budget")).collect();
        let mut large = std::pin::pin!(semaphore.acquire(99 * UNIT));
        assert!(futures::poll!(large.as_mut()).is_pending());
        let mut held = held.into_iter();
        drop(held.next());
        assert!(semaphore.try_acquire(1).is_none(), "the large request is first in the queue");
        drop(held);
        let all = large.await;
        assert_eq!(semaphore.available(), 0);
        drop(all);
        assert_eq!(semaphore.available(), 10 * UNIT);
    }
}
