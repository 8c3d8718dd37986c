//! Detects a hung storage disk by timing the storage thread's current command (protocol B4). The WAL may be on another,
//! healthy disk, so its own check is not enough.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A large flush on a busy disk can take seconds. Only a command that takes longer than this counts as hung.
const HANG_THRESHOLD: Duration = Duration::from_secs(10);

/// Written by the storage thread, read by others.
#[derive(Debug)]
pub(super) struct HangDetector {
    base: Instant,
    /// Start of the current command in milliseconds after `base`, plus one. Zero while idle.
    since: AtomicU64,
}

impl HangDetector {
    pub fn new() -> Self {
        Self { base: Instant::now(), since: AtomicU64::new(0) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.base.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Marks the start of a command, or of its retry after a full disk.
    pub fn begin(&self) {
        self.since.store(self.now(), Ordering::Relaxed);
    }

    /// Marks the end of a command, or the start of a wait for disk space.
    pub fn end(&self) {
        self.since.store(0, Ordering::Relaxed);
    }

    /// How long the disk has hung, or zero.
    pub fn hung_for(&self) -> Duration {
        self.hung_at(self.now())
    }

    fn hung_at(&self, now: u64) -> Duration {
        let since = Some(self.since.load(Ordering::Relaxed)).filter(|since| *since > 0);
        let elapsed = since.map_or(Duration::ZERO, |since| Duration::from_millis(now.saturating_sub(since)));
        if elapsed > HANG_THRESHOLD {
            elapsed
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_beyond_the_threshold_counts_as_hung() {
        let detector = HangDetector::new();
        assert_eq!(detector.hung_at(1_000_000), Duration::ZERO, "idle");
        detector.since.store(5_000, Ordering::Relaxed);
        assert_eq!(detector.hung_at(15_000), Duration::ZERO);
        assert_eq!(detector.hung_at(15_001), Duration::from_millis(10_001));
        detector.end();
        assert_eq!(detector.hung_at(99_000), Duration::ZERO);
        detector.begin();
        assert_eq!(detector.hung_for(), Duration::ZERO);
    }
}
