//! Room for answers that nobody has taken yet: each gets a quarter of what is left, of the node's room and of its client's part of
//! it. So clients that stopped reading leave room for those that go on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use super::oversize::{OversizeBudget, OversizePermit};

/// Every answer gets so much room, however many wait. A batch that is longer than its share needs room of another kind.
const LEAST: u64 = 64 << 10;

/// Room for answers.
#[derive(Debug)]
pub struct ResponseBudget {
    limit: u64,
    used: AtomicU64,
    within: Option<Arc<ResponseBudget>>,
    /// For answers that do not fit into their share; of the whole node.
    pub oversize: Arc<OversizeBudget>,
}

impl ResponseBudget {
    /// Answers may take about `limit` bytes together, and those beyond their share as much again.
    #[must_use]
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicU64::new(0), within: None, oversize: Arc::new(OversizeBudget::new(limit)) })
    }

    /// A part of it for one client, of about `limit` bytes.
    #[must_use]
    pub fn part(self: &Arc<Self>, limit: u64) -> Arc<Self> {
        let oversize = Arc::clone(&self.oversize);
        Arc::new(Self { limit, used: AtomicU64::new(0), within: Some(Arc::clone(self)), oversize })
    }

    /// This room and those that it is a part of.
    fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |room| room.within.as_deref())
    }

    /// At most `wanted` bytes, and a quarter of what is left.
    #[must_use]
    pub fn share(self: &Arc<Self>, wanted: u64) -> ResponseReservation {
        let share = |room: &Self| (room.limit.saturating_sub(room.used()) / 4).max(LEAST);
        let bytes = self.all().map(share).fold(wanted, u64::min);
        for room in self.all() {
            room.used.fetch_add(bytes, Ordering::Relaxed);
        }
        ResponseReservation { room: Arc::clone(self), bytes, oversize: None }
    }

    /// Bytes in use.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }
}

/// Room of one answer until it is dropped.
#[derive(Debug)]
pub struct ResponseReservation {
    room: Arc<ResponseBudget>,
    bytes: u64,
    /// The answer did not fit.
    pub oversize: Option<Arc<OversizePermit>>,
}

impl ResponseReservation {
    /// How much.
    #[must_use]
    pub fn bytes(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// An answer of this length needs no other room.
    #[must_use]
    pub fn fits(&self, length: usize) -> bool {
        length as u64 <= self.bytes.max(LEAST)
    }

    /// The answer turned out to be this long.
    pub fn settle(&mut self, length: usize) {
        let length = length as u64;
        for room in self.room.all() {
            room.used.fetch_add(length, Ordering::Relaxed);
            room.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
        self.bytes = length;
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        for room in self.room.all() {
            room.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_stopped_reading_leave_room() {
        let room = ResponseBudget::new(64 << 20);
        let stuck: Vec<ResponseReservation> = (0..200).map(|_| room.share(4 << 20)).collect();
        assert!(room.used() <= (64 << 20) + 200 * LEAST, "{}", room.used());
        let mut next = room.share(4 << 20);
        assert!(next.bytes >= LEAST);
        next.settle(9 << 20);
        drop((stuck, next));
        assert_eq!(room.used(), 0);
        assert_eq!(room.share(4 << 20).bytes(), 4 << 20);
    }

    #[test]
    fn one_client_takes_no_more_than_its_part() {
        let room = ResponseBudget::new(64 << 20);
        let (greedy, modest) = (room.part(8 << 20), room.part(8 << 20));
        let stuck: Vec<ResponseReservation> = (0..50).map(|_| greedy.share(4 << 20)).collect();
        assert!((7 << 20..=(8 << 20) + 50 * LEAST).contains(&room.used()), "{}", room.used());
        assert_eq!(modest.share(2 << 20).bytes(), 2 << 20);
        drop(stuck);
        assert_eq!((greedy.used(), room.used()), (0, 0));
    }
}
