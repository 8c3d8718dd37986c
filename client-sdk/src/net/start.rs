//! Where reading begins.

use std::time::Duration;

use quorate_proto::ids::Offset;
use quorate_proto::time::LogTime;

/// How long the start positions are looked for.
pub(crate) const START_LIMIT: Duration = Duration::from_secs(15);

/// A position to start from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartAt {
    /// The oldest record still kept.
    Earliest,
    /// After the newest committed record.
    Latest,
    /// This offset (in each partition that is read).
    Offset(Offset),
    /// The first record appended at this log time or later.
    Time(LogTime),
    /// Approximately the first record of the newest so many stored bytes (in each partition).
    LastBytes(u64),
}
