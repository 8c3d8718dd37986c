//! Publishes between their sockets and the core, of all connections together (Q29). Whatever clients do, the core goes on and takes
//! them; so whoever waits here gets its turn, in the order in which they came. Long requests and long answers wait in
//! rooms of the same kind (`services/intake.rs`, `oversize.rs`).

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Room is counted in these.
const UNIT: u64 = 1 << 10;

/// Bytes that may wait for the core.
#[derive(Clone, Debug)]
pub struct ByteSemaphore {
    room: Arc<Semaphore>,
    units: u32,
}

/// A publish that the core has not taken yet; its room is free again when this is dropped.
#[derive(Debug)]
pub struct BytePermit(OwnedSemaphorePermit);

impl BytePermit {
    /// Gives back what is beyond `bytes`. False: it has fewer.
    pub(super) fn cut(&mut self, bytes: u64, of: &ByteSemaphore) -> bool {
        let spare = self.0.num_permits().checked_sub(of.units(bytes) as usize);
        spare.map(|spare| self.0.split(spare)).is_some()
    }
}

impl ByteSemaphore {
    /// About `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        let units = u32::try_from(limit / UNIT).unwrap_or(u32::MAX).clamp(1, 1 << 28);
        Self { room: Arc::new(Semaphore::new(units as usize)), units }
    }

    /// One that is larger than all the room takes all of it.
    fn units(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).clamp(1, self.units)
    }

    /// Waits for its turn.
    ///
    /// Cancellation: safe, and the turn is lost.
    pub async fn wait(&self, bytes: u64) -> BytePermit {
        let room = Arc::clone(&self.room).acquire_many_owned(self.units(bytes)).await;
        BytePermit(room.expect("nobody closes it"))
    }

    /// Takes room if there is some now, and nobody waits.
    #[must_use]
    pub fn take(&self, bytes: u64) -> Option<BytePermit> {
        Arc::clone(&self.room).try_acquire_many_owned(self.units(bytes)).ok().map(BytePermit)
    }

    /// Bytes that it holds.
    #[must_use]
    pub fn limit(&self) -> u64 {
        u64::from(self.units) * UNIT
    }

    /// Bytes that are left, about.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.room.available_permits() as u64 * UNIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_publish_is_not_overtaken_by_small_ones() {
        let arriving = ByteSemaphore::new(10 * UNIT);
        let held: Vec<BytePermit> = (0..10).map(|_| arriving.take(1).expect("room")).collect();
        let mut large = std::pin::pin!(arriving.wait(99 * UNIT));
        assert!(futures::poll!(large.as_mut()).is_pending());
        let mut held = held.into_iter();
        drop(held.next());
        assert!(arriving.take(1).is_none(), "somebody waits");
        drop(held);
        let all = large.await;
        assert_eq!(arriving.left(), 0);
        drop(all);
        assert_eq!(arriving.left(), 10 * UNIT);
    }
}
