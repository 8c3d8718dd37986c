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
pub(super) struct Ageing {
    pub(super) now: LogTime,
    pub(super) doubted: LogTime,
    pub(super) from: LogTime,
}

impl Ageing {
    /// Accepts log time `at`. Of several jumps the first pause is kept, so a key can seem younger than it is, but never
    /// older.
    pub(super) fn accept(&mut self, at: LogTime) {
        if self.from == LogTime::ZERO {
            self.doubted = self.now;
        }
        self.from = at;
    }

    /// The time from which the age of something that dates from `at` is counted.
    pub(super) fn since(&self, at: LogTime) -> LogTime {
        at.max(self.from)
    }

    /// The latest possible creation time of something that was applied at `at`. Its creator may already have used the
    /// time that was accepted later.
    pub(super) fn made_by(&self, at: LogTime) -> LogTime {
        if at >= self.doubted {
            at.max(self.from)
        } else {
            at
        }
    }
}
