//! The clock of session and revoke timeouts.

use std::time::Duration;

use quorate_proto::time::BootTime;

/// The leader reads the clock in every round. A gap this long therefore means that the observer did not run.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// For this long after a pause, a closed stream may be the result of that pause.
const RESUME_GRACE: Duration = Duration::from_millis(500);

/// A monotonic clock that stands still while this observer is paused. Members cannot be heard during a pause, so it
/// must not count as their silence.
#[derive(Debug, Default)]
pub(super) struct SessionClock {
    last_read: Option<BootTime>,
    paused: Duration,
    grace_until: BootTime,
}

impl SessionClock {
    /// Notes that the observer runs at `now`, and returns the time on this clock.
    pub fn advance(&mut self, now: BootTime) -> BootTime {
        let gap = now.since(self.last_read.replace(now).unwrap_or(now));
        if gap >= MIN_PAUSE {
            self.paused += gap;
            self.grace_until = now + RESUME_GRACE;
        }
        self.read(now)
    }

    pub fn read(&self, now: BootTime) -> BootTime {
        now - self.paused
    }

    /// Whether the latest [`Self::advance`] was shortly after a pause.
    pub fn has_just_resumed(&self) -> bool {
        self.last_read.is_some_and(|now| now < self.grace_until)
    }
}
