//! The clocks of a node, and the host's boot ID.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use quorate_proto::time::{BootTime, LogTime};
use rustix::time::{clock_gettime, ClockId};

/// The clocks of a node. Read them again for every event; never reuse a reading (protocol V2).
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time for leases, fences and timeouts: `CLOCK_BOOTTIME`, which includes suspend and never steps.
    fn now(&self) -> BootTime;
    /// Wall-clock time. Only observers read it; the median of their readings is cluster time (W5).
    fn wall(&self) -> LogTime;
}

/// The kernel's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> BootTime {
        let at = clock_gettime(ClockId::Boottime);
        // Time since boot is never negative and cannot overflow a `u64`.
        let seconds = u64::try_from(at.tv_sec).unwrap_or(0);
        let nanos = u64::try_from(at.tv_nsec).unwrap_or(0);
        BootTime(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
    }

    fn wall(&self) -> LogTime {
        let at = clock_gettime(ClockId::Realtime);
        LogTime(at.tv_sec.saturating_mul(1_000_000).saturating_add(at.tv_nsec / 1_000))
    }
}

/// The kernel's clocks, with an offset from a file added to the wall clock. Drills use it to simulate a clock jump
/// without changing the host's clock.
#[derive(Clone, Debug)]
pub struct OffsetClock {
    file: PathBuf,
}

impl OffsetClock {
    /// `file` holds the offset in seconds and is read on every call. A missing or invalid file means no offset.
    #[must_use]
    pub fn new(file: PathBuf) -> Self {
        Self { file }
    }
}

impl Clock for OffsetClock {
    fn now(&self) -> BootTime {
        SystemClock.now()
    }

    fn wall(&self) -> LogTime {
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        let seconds: i64 = text.trim().parse().unwrap_or(0);
        LogTime(SystemClock.wall().0.saturating_add(seconds.saturating_mul(1_000_000)))
    }
}

/// A clock for tests that advances only through [`Self::advance`].
#[derive(Debug)]
pub struct ManualClock {
    now: AtomicU64,
    wall: AtomicI64,
}

impl ManualClock {
    /// Starts at the given times.
    #[must_use]
    pub fn new(now: BootTime, wall: LogTime) -> Self {
        Self { now: AtomicU64::new(now.0), wall: AtomicI64::new(wall.0) }
    }

    /// Moves both clocks forward.
    pub fn advance(&self, duration: Duration) {
        self.now.fetch_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
        self.wall.fetch_add(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> BootTime {
        BootTime(self.now.load(Ordering::SeqCst))
    }

    fn wall(&self) -> LogTime {
        LogTime(self.wall.load(Ordering::SeqCst))
    }
}

/// The file in which Linux exposes the ID of the current boot.
pub const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// The ID of the host's current boot. The page cache survives a process restart, but not a reboot (B2, S2).
///
/// # Errors
/// [`BOOT_ID_FILE`] cannot be read.
pub fn boot_id() -> io::Result<String> {
    boot_id_from(Path::new(BOOT_ID_FILE))
}

/// Reads a boot ID from `file`, so that a power-loss drill can simulate a reboot (B2).
///
/// # Errors
/// The file cannot be read.
pub fn boot_id_from(file: &Path) -> io::Result<String> {
    Ok(std::fs::read_to_string(file)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_time_never_goes_backwards() {
        let clock = SystemClock;
        let mut last = clock.now();
        for _ in 0..1_000 {
            let now = clock.now();
            assert!(now >= last);
            last = now;
        }
        assert!(last > BootTime::ZERO);
    }

    #[test]
    fn the_boot_id_is_the_same_for_the_whole_boot() {
        let first = boot_id().unwrap();
        assert_eq!(first, boot_id().unwrap());
        assert_eq!(first.len(), 36);
    }

    #[test]
    fn a_manual_clock_moves_only_when_advanced() {
        let clock = ManualClock::new(BootTime(5), LogTime(7));
        assert_eq!(clock.now(), BootTime(5));
        clock.advance(Duration::from_micros(3));
        assert_eq!((clock.now(), clock.wall()), (BootTime(3_005), LogTime(10)));
    }
}
