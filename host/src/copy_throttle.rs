//! Rate limit for re-replication. Snapshot transfers are the first traffic to be slowed when publishing falls behind.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Counts and rate-limits the bytes of all snapshot transfers of a node. The shell adjusts the rate.
#[derive(Debug)]
pub struct Copies {
    moved: AtomicU64,
    /// Combined limit of all transfers, in bytes per second.
    pace: AtomicU64,
    /// The time at which the bytes sent so far will have been paid for at that rate.
    paid: Mutex<Instant>,
}

impl Default for Copies {
    fn default() -> Self {
        Self { moved: AtomicU64::new(0), pace: AtomicU64::new(u64::MAX), paid: Mutex::new(Instant::now()) }
    }
}

impl Copies {
    /// Bytes copied since the start.
    #[must_use]
    pub fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// Sets the combined limit of all transfers. `u64::MAX` leaves only the per-transfer limit.
    pub fn set_pace(&self, bytes_per_second: u64) {
        self.pace.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Accounts for `bytes` that one transfer sends now, and returns how long it must wait before sending more.
    /// `max_rate` is that transfer's own limit, in bytes per second.
    pub fn spend(&self, bytes: u64, most: u64) -> Duration {
        self.moved.fetch_add(bytes, Ordering::Relaxed);
        let time_at = |pace: u64| Duration::from_secs_f64(bytes as f64 / pace.max(1) as f64);
        let now = Instant::now();
        let mut paid = self.paid.lock().unwrap_or_else(PoisonError::into_inner);
        *paid = (*paid).max(now) + time_at(self.pace.load(Ordering::Relaxed));
        time_at(most).max(*paid - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_of_the_shared_and_per_transfer_limits_applies() {
        let copies = Copies::default();
        let spend = |bytes| copies.spend(bytes, 1_000).as_secs_f64().round();
        assert_eq!(spend(10_000), 10.0);
        assert_eq!(spend(10_000), 10.0, "the per-transfer limit is not shared");
        copies.set_pace(100);
        assert_eq!(spend(10_000), 100.0);
        assert_eq!(spend(10_000), 200.0, "the combined limit is shared");
        assert_eq!(copies.moved(), 40_000);
    }
}
