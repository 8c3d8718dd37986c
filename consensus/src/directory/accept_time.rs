//! Applies an operator's acceptance of a clock jump (protocol W5).

use quorate_proto::time::LogTime;

use super::outcome::Applied;
use super::Directory;

impl Directory {
    pub(super) fn accept_time(&mut self, at: LogTime, forward: bool) -> Applied {
        self.time_accepted = at;
        // After a backward jump, a future acceptance time must not apply to logs that begin from now on.
        self.clock_jump_accepted = if forward { at } else { self.clock_jump_accepted.min(at) };
        if forward {
            // Data nodes get a new copy, so that a rebuilt directory knows it too (M5).
            self.bump_topology();
        } else {
            self.bump_version();
        }
        Applied::TimeAccepted
    }
}
