//! Detects a hung storage disk by timing the storage thread's current command (protocol B4). The WAL may be on another,
//! healthy disk, so its own check is not enough.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A large flush on a busy disk can take seconds. Only a command that takes longer than this counts as hung.
const HANGS_AFTER: Duration = Duration::from_secs(10);

/// Written by the storage thread, read by others.
#[derive(Debug)]
pub(super) struct Busy {
    base: Instant,
    /// Start of the current command in milliseconds after `base`, plus one. Zero while idle.
    since: AtomicU64,
}

impl Busy {
    pub fn new() -> Self {
        Self { base: Instant::now(), since: AtomicU64::new(0) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.base.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// A command, or another attempt at one that had no room, begins.
    pub fn begin(&self) {
        self.since.store(self.now(), Ordering::Relaxed);
    }

    /// It is done, or waits for room.
    pub fn end(&self) {
        self.since.store(0, Ordering::Relaxed);
    }

    /// How long the disk has hung. Zero if it does not.
    pub fn hung(&self) -> Duration {
        self.hung_at(self.now())
    }

    fn hung_at(&self, now: u64) -> Duration {
        let since = Some(self.since.load(Ordering::Relaxed)).filter(|since| *since > 0);
        let span = since.map_or(Duration::ZERO, |since| Duration::from_millis(now.saturating_sub(since)));
        if span > HANGS_AFTER {
            span
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_lasts_for_long_is_a_disk_that_hangs() {
        let busy = Busy::new();
        assert_eq!(busy.hung_at(1_000_000), Duration::ZERO, "at rest");
        busy.since.store(5_000, Ordering::Relaxed);
        assert_eq!(busy.hung_at(15_000), Duration::ZERO);
        assert_eq!(busy.hung_at(15_001), Duration::from_millis(10_001));
        busy.end();
        assert_eq!(busy.hung_at(99_000), Duration::ZERO);
        busy.begin();
        assert_eq!(busy.hung(), Duration::ZERO);
    }
}
