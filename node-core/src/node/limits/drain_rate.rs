//! Measures how fast publishes complete, to tell a refused client when to retry.

use std::time::Duration;

use quorate_proto::time::BootTime;

/// The range of the retry delay of `BUSY`.
const DELAY_MIN: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_secs(2);
/// The shortest interval over which the rate is measured.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A moving average of the bytes completed per second.
#[derive(Debug, Default)]
pub(crate) struct DrainRate {
    since: BootTime,
    bytes: u64,
    per_second: u64,
}

impl DrainRate {
    pub(crate) fn record(&mut self, bytes: u64, now: BootTime) {
        self.bytes += bytes;
        let interval = now.since(self.since);
        if interval < INTERVAL_MIN {
            return;
        }
        // An interval counts for at most 1 s, so that a pause between two bursts does not look like slowness.
        let millis = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).min(1_000);
        let rate = self.bytes * 1_000 / millis;
        self.per_second = if self.per_second == 0 { rate } else { (self.per_second * 3 + rate) / 4 };
        (self.since, self.bytes) = (now, 0);
    }

    /// The time to drain `bytes`, clamped to the range of a retry delay.
    pub(crate) fn time_for(&self, bytes: u64) -> Duration {
        match self.per_second {
            0 => DELAY_MIN * 5,
            rate => Duration::from_millis(bytes.saturating_mul(1_000) / rate).clamp(DELAY_MIN, DELAY_MAX),
        }
    }
}
