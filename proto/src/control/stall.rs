//! Periods in which a leader acknowledged nothing although publishes were waiting.

use crate::enums::FailoverCause;
use crate::ids::Term;
use crate::time::BootTime;

/// Why publishes were not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallCause {
    /// They were admitted, and their entries did not commit.
    Commit,
    /// They were refused because queues were full or the log was behind.
    Overloaded,
    /// They were refused because the leader had no quorum contact or no lease.
    Fenced,
    /// They were refused because disks were full.
    StorageFull,
}

impl StallCause {
    /// Every cause, in the order of its number on the wire.
    pub const ALL: [Self; 4] = [Self::Commit, Self::Overloaded, Self::Fenced, Self::StorageFull];

    /// The cause in outage records.
    #[must_use]
    pub const fn recorded(self) -> FailoverCause {
        match self {
            Self::Commit => FailoverCause::CommitStall,
            Self::Overloaded => FailoverCause::Overloaded,
            Self::Fenced => FailoverCause::Fenced,
            Self::StorageFull => FailoverCause::StorageFull,
        }
    }
}

/// One stall of one leader. Times are on the clock of the leader's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The leader's term.
    pub term: Term,
    /// The last acknowledgement, or the arrival of the first waiting publish if that was later.
    pub since: BootTime,
    /// When it ended; `None` while it lasts.
    pub until: Option<BootTime>,
    /// It ended only because the replica stopped leading, so the outage went on.
    pub interrupted: bool,
    /// The first cause that was seen.
    pub cause: StallCause,
}
