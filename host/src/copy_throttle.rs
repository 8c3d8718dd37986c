//! Rate limit for re-replication. Snapshot transfers are the first traffic to be slowed when publishing falls behind.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Counts and rate-limits the bytes of all snapshot transfers of a node. The shell adjusts the rate.
#[derive(Debug)]
pub struct CopyThrottle {
    bytes_copied: AtomicU64,
    /// Combined limit of all transfers, in bytes per second.
    rate: AtomicU64,
    /// Limit of each transfer, in bytes per second. It protects publish latency (protocol M2).
    transfer_rate: AtomicU64,
    /// The time at which the bytes sent so far will have been paid for at that rate.
    next_free: Mutex<Instant>,
}

impl Default for CopyThrottle {
    fn default() -> Self {
        Self {
            bytes_copied: AtomicU64::new(0),
            rate: AtomicU64::new(u64::MAX),
            transfer_rate: AtomicU64::new(u64::MAX),
            next_free: Mutex::new(Instant::now()),
        }
    }
}

impl CopyThrottle {
    /// Bytes copied since the start.
    #[must_use]
    pub fn bytes_copied(&self) -> u64 {
        self.bytes_copied.load(Ordering::Relaxed)
    }

    /// Sets the combined limit of all transfers. `u64::MAX` leaves only the per-transfer limit.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.rate.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Sets the limit of each transfer, including those in progress.
    pub fn set_transfer_rate(&self, bytes_per_second: u64) {
        self.transfer_rate.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Accounts for `bytes` that one transfer sends now, and returns how long it must wait before sending more.
    pub fn reserve(&self, bytes: u64) -> Duration {
        self.bytes_copied.fetch_add(bytes, Ordering::Relaxed);
        let time_at = |rate: u64| Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        let now = Instant::now();
        let mut paid = self.next_free.lock();
        *paid = (*paid).max(now) + time_at(self.rate.load(Ordering::Relaxed));
        time_at(self.transfer_rate.load(Ordering::Relaxed)).max(*paid - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_of_the_shared_and_per_transfer_limits_applies() {
        let throttle = CopyThrottle::default();
        throttle.set_transfer_rate(1_000);
        let spend = |bytes| throttle.reserve(bytes).as_secs_f64().round();
        assert_eq!(spend(10_000), 10.0);
        assert_eq!(spend(10_000), 10.0, "the per-transfer limit is not shared");
        throttle.set_rate(100);
        assert_eq!(spend(10_000), 100.0);
        assert_eq!(spend(10_000), 200.0, "the combined limit is shared");
        assert_eq!(throttle.bytes_copied(), 40_000);
    }
}
