//! The clock by which keys and producers expire (protocol W5).
//!
//! It follows log time, but pauses after a clock jump until an operator accepts the new time.

use quorate_proto::time::LogTime;

/// The time up to which things have expired, and the last accepted clock jump.
///
/// ```text
///   log time   ───────── paused ─ ─ ─ ─ ─ ─ restarted ──────────────── now
///                           │ clock jump      │ accepted: anything older counts as new
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpiryClock {
    pub(super) now: LogTime,
    pub(super) paused_at: LogTime,
    pub(super) restarted_at: LogTime,
}

impl ExpiryClock {
    /// Accepts log time `at`. Of several jumps the first pause is kept, so a key can seem younger than it is, but never
    /// older.
    pub(super) fn accept_jump(&mut self, at: LogTime) {
        if self.restarted_at == LogTime::ZERO {
            self.paused_at = self.now;
        }
        self.restarted_at = at;
    }

    /// The time from which the age of something that dates from `at` is counted.
    pub(super) fn age_origin(&self, at: LogTime) -> LogTime {
        at.max(self.restarted_at)
    }

    /// The latest possible creation time of something that was applied at `at`. Its creator may already have used the
    /// time that was accepted later.
    pub(super) fn latest_creation(&self, at: LogTime) -> LogTime {
        if at >= self.paused_at {
            at.max(self.restarted_at)
        } else {
            at
        }
    }
}
