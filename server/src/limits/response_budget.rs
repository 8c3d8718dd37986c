//! Memory for unsent fetch responses. Each response may reserve a quarter of the free bytes, of both the node's budget
//! and its connection's. Clients that stop reading therefore leave memory for the others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use super::oversize::{OversizeBudget, OversizePermit};

/// Every response gets at least this much. A batch larger than its reservation uses the oversize budget.
const MIN_RESERVATION: u64 = 64 << 10;

/// The response budget of the node or of one connection.
#[derive(Debug)]
pub struct ResponseBudget {
    limit: u64,
    used: AtomicU64,
    parent: Option<Arc<ResponseBudget>>,
    /// The node's budget for responses that exceed their reservation.
    pub oversize: Arc<OversizeBudget>,
}

impl ResponseBudget {
    /// Responses may use about `limit` bytes together, and oversize responses as much again.
    #[must_use]
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicU64::new(0), parent: None, oversize: Arc::new(OversizeBudget::new(limit)) })
    }

    /// Creates one connection's budget within this one.
    #[must_use]
    pub fn child(self: &Arc<Self>, limit: u64) -> Arc<Self> {
        let oversize = Arc::clone(&self.oversize);
        Arc::new(Self { limit, used: AtomicU64::new(0), parent: Some(Arc::clone(self)), oversize })
    }

    /// This budget and the budgets that contain it.
    fn with_ancestors(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |budget| budget.parent.as_deref())
    }

    /// Reserves at most `wanted` bytes, and at most a quarter of the free bytes.
    #[must_use]
    pub fn reserve(self: &Arc<Self>, wanted: u64) -> ResponseReservation {
        let share = |budget: &Self| (budget.limit.saturating_sub(budget.used()) / 4).max(MIN_RESERVATION);
        let bytes = self.with_ancestors().map(share).fold(wanted, u64::min);
        for budget in self.with_ancestors() {
            budget.used.fetch_add(bytes, Ordering::Relaxed);
        }
        ResponseReservation { budget: Arc::clone(self), bytes, oversize: None }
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
    budget: Arc<ResponseBudget>,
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
        length as u64 <= self.bytes.max(MIN_RESERVATION)
    }

    /// Adjusts the reservation to the response's actual length.
    pub fn resize(&mut self, length: usize) {
        let length = length as u64;
        for budget in self.budget.with_ancestors() {
            budget.used.fetch_add(length, Ordering::Relaxed);
            budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
        self.bytes = length;
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        for budget in self.budget.with_ancestors() {
            budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_clients_leave_memory_for_the_others() {
        let budget = ResponseBudget::new(64 << 20);
        let stuck: Vec<ResponseReservation> = (0..200).map(|_| budget.reserve(4 << 20)).collect();
        assert!(budget.used() <= (64 << 20) + 200 * MIN_RESERVATION, "{}", budget.used());
        let mut next = budget.reserve(4 << 20);
        assert!(next.bytes >= MIN_RESERVATION);
        next.resize(9 << 20);
        drop((stuck, next));
        assert_eq!(budget.used(), 0);
        assert_eq!(budget.reserve(4 << 20).bytes(), 4 << 20);
    }

    #[test]
    fn a_connection_stays_within_its_own_budget() {
        let budget = ResponseBudget::new(64 << 20);
        let (greedy, modest) = (budget.child(8 << 20), budget.child(8 << 20));
        let stuck: Vec<ResponseReservation> = (0..50).map(|_| greedy.reserve(4 << 20)).collect();
        assert!((7 << 20..=(8 << 20) + 50 * MIN_RESERVATION).contains(&budget.used()), "{}", budget.used());
        assert_eq!(modest.reserve(2 << 20).bytes(), 2 << 20);
        drop(stuck);
        assert_eq!((greedy.used(), budget.used()), (0, 0));
    }
}
