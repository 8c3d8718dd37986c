//! How things age (W5): in log time, which stands still for them after a leap of cluster time until an operator accepts it.

use quorate_proto::time::LogTime;

/// Up to when things have aged, and what the time that was accepted last means for what was there.
///
/// ```text
///   log time   ───────── doubted ─ ─ ─ ─ ─ ─ from ──────────────── now
///                           │ clocks were set │ accepted: whatever is older counts as new
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ageing {
    pub(super) now: LogTime,
    pub(super) doubted: LogTime,
    pub(super) from: LogTime,
}

impl Ageing {
    /// Log time `at` is accepted. Of several doubts the first one counts: that may say of a key that it is younger than it is, never older.
    pub(super) fn accept(&mut self, at: LogTime) {
        if self.from == LogTime::ZERO {
            self.doubted = self.now;
        }
        self.from = at;
    }

    /// From when on something ages that is of `at`.
    pub(super) fn since(&self, at: LogTime) -> LogTime {
        at.max(self.from)
    }

    /// When something was made at the latest that was applied at `at`: whoever made it may have gone by the time that was accepted
    /// afterwards.
    pub(super) fn made_by(&self, at: LogTime) -> LogTime {
        if at >= self.doubted {
            at.max(self.from)
        } else {
            at
        }
    }
}
