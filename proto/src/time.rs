//! The two kinds of time, which cannot be mixed. [`BootTime`] is for leases, fences and timeouts. [`LogTime`] is for
//! retention and expiry (protocol W5).

use std::fmt;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

use crate::limits::CLOCK_JUMP_THRESHOLD;

/// An instant on one node's `CLOCK_BOOTTIME`, in nanoseconds since boot. It includes suspend and never steps. Other
/// nodes can only echo it back (C1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub u64);

impl BootTime {
    /// The earliest instant. It also means "never".
    pub const ZERO: Self = Self(0);
    /// The latest instant.
    pub const MAX: Self = Self(u64::MAX);

    /// Time since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Microseconds after `other`, or negative if before it.
    #[must_use]
    pub fn micros_after(self, other: Self) -> i64 {
        let micros = |duration: Duration| i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
        micros(self.since(other)) - micros(other.since(self))
    }

    /// Adds a signed number of microseconds, saturating.
    #[must_use]
    pub fn shifted_us(self, micros: i64) -> Self {
        let duration = Duration::from_micros(micros.unsigned_abs());
        if micros < 0 {
            self - duration
        } else {
            self + duration
        }
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl AddAssign<Duration> for BootTime {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for BootTime {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for BootTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} s", self.0 / 1_000_000_000, self.0 / 1_000 % 1_000_000)
    }
}

/// Microseconds since the Unix epoch, either as stored in the log (W5) or as *cluster time*, the median of the
/// observers' wall clocks. Data nodes never use their own wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogTime(pub i64);

impl LogTime {
    /// Means "none" in fields that say so.
    pub const ZERO: Self = Self(0);

    /// Adds a duration, saturating.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)))
    }

    /// Time since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }

    /// Whether this is more than [`CLOCK_JUMP_THRESHOLD`] before or after `other` (W5).
    #[must_use]
    #[doc(hidden)]
    pub fn is_clock_jump_from(self, other: Self) -> bool {
        self.since(other).max(other.since(self)) > CLOCK_JUMP_THRESHOLD
    }

    /// Whether this is less than [`CLOCK_JUMP_THRESHOLD`] after `earlier`. False if `earlier` is [`Self::ZERO`].
    #[must_use]
    #[doc(hidden)]
    pub fn is_just_after(self, earlier: Self) -> bool {
        earlier != Self::ZERO && self >= earlier && self.since(earlier) < CLOCK_JUMP_THRESHOLD
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} µs", self.0)
    }
}
/// Formats a duration for humans: `240 ms`, `3.2 s`, `45 s`, `12 min`, `3.5 h`, `2.0 d`.
#[must_use]
pub fn human_duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        1..10 => format!("{seconds:.1} s"),
        10..120 => format!("{} s", duration.as_secs()),
        120..7_200 => format!("{} min", duration.as_secs() / 60),
        7_200..172_800 => format!("{:.1} h", seconds / 3_600.0),
        _ => format!("{:.1} d", seconds / 86_400.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_in_a_suitable_unit() {
        for (millis, text) in [(240, "240 ms"), (3_240, "3.2 s"), (45_000, "45 s"), (12_600_000, "3.5 h")] {
            assert_eq!(human_duration(Duration::from_millis(millis)), text);
        }
    }
}
