//! Positions at which a consumer can start.

use quorate_proto::ids::Offset;
use quorate_proto::time::LogTime;

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartAt {
    /// The oldest retained record.
    Earliest,
    /// After the newest committed record.
    Latest,
    /// This offset, in each partition that is read.
    Offset(Offset),
    /// The first record appended at this log time or later.
    Time(LogTime),
    /// About this many stored bytes before the end of each partition.
    LastBytes(u64),
}
