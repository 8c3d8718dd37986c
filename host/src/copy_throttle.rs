//! Copies for other nodes are the first to yield when publishing needs the machine (mission, Q29).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How much was copied, and how fast it may go on. Shared by all who copy, and by whoever sets their pace.
#[derive(Debug)]
pub struct Copies {
    moved: AtomicU64,
    /// Bytes a second of all together.
    pace: AtomicU64,
    /// When what went out so far has had its time.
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

    /// So many bytes a second from now on, all copies together; `u64::MAX` = no bound but each copy's own.
    pub fn set_pace(&self, bytes_per_second: u64) {
        self.pace.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// One copy sends so much now: how long until it may go on. `most` is its own bound, bytes a second.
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
    fn the_slower_of_both_bounds_holds_and_one_of_them_is_shared() {
        let copies = Copies::default();
        let spend = |bytes| copies.spend(bytes, 1_000).as_secs_f64().round();
        assert_eq!(spend(10_000), 10.0);
        assert_eq!(spend(10_000), 10.0, "another one");
        copies.set_pace(100);
        assert_eq!(spend(10_000), 100.0);
        assert_eq!(spend(10_000), 200.0, "behind the first");
        assert_eq!(copies.moved(), 40_000);
    }
}
