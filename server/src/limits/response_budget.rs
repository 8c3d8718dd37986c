//! Memory for unsent fetch responses. Each response may reserve a quarter of the free bytes, of both the node's budget
//! and its connection's. Clients that stop reading therefore leave memory for the others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use super::oversize::{OversizeBudget, OversizePermit};

/// Every response gets at least this much. A batch larger than its reservation uses the oversize budget.
const LEAST: u64 = 64 << 10;

/// The response budget of the node or of one connection.
#[derive(Debug)]
pub struct ResponseBudget {
    limit: u64,
    used: AtomicU64,
    within: Option<Arc<ResponseBudget>>,
    /// The node's budget for responses that exceed their reservation.
    pub oversize: Arc<OversizeBudget>,
}

impl ResponseBudget {
    /// Responses may use about `limit` bytes together, and oversize responses as much again.
    #[must_use]
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicU64::new(0), within: None, oversize: Arc::new(OversizeBudget::new(limit)) })
    }

    /// Creates one connection's budget within this one.
    #[must_use]
    pub fn part(self: &Arc<Self>, limit: u64) -> Arc<Self> {
        let oversize = Arc::clone(&self.oversize);
        Arc::new(Self { limit, used: AtomicU64::new(0), within: Some(Arc::clone(self)), oversize })
    }

    /// This budget and the budgets that contain it.
    fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |room| room.within.as_deref())
    }

    /// Reserves at most `wanted` bytes, and at most a quarter of the free bytes.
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

/// The memory of one response, until this is dropped.
#[derive(Debug)]
pub struct ResponseReservation {
    room: Arc<ResponseBudget>,
    bytes: u64,
    /// Set if the response exceeds the reservation.
    pub oversize: Option<Arc<OversizePermit>>,
}

impl ResponseReservation {
    /// The reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// Whether a response of this length needs no oversize memory.
    #[must_use]
    pub fn fits(&self, length: usize) -> bool {
        length as u64 <= self.bytes.max(LEAST)
    }

    /// Adjusts the reservation to the response's actual length.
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
