//! Invariant: log time never decreases along a log, whatever the wall clocks do (protocol W5).

use std::collections::BTreeMap;

use quorate_proto::ids::{LogIndex, RaftGroupId};
use quorate_proto::time::LogTime;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "log time is monotonic";

/// Log time by index.
#[derive(Debug, Default)]
pub struct LogTimes {
    seen: BTreeMap<(RaftGroupId, LogIndex), LogTime>,
}

impl LogTimes {
    /// Records the log time of an applied entry.
    ///
    /// # Errors
    /// An earlier entry has a later time, or a later entry has an earlier time.
    pub fn applied(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        index: LogIndex,
        time: LogTime,
    ) -> Result<(), Violation> {
        if self.seen.insert((group, index), time).is_some() {
            return Ok(());
        }
        let before = self.seen.range((group, LogIndex::ZERO)..(group, index)).next_back();
        let after = self.seen.range((group, index.next())..=(group, LogIndex(u64::MAX))).next();
        let back = before.is_some_and(|(_, at)| *at > time) || after.is_some_and(|(_, at)| *at < time);
        if back {
            let what = format!("{group} {index} has {time:?} between {before:?} and {after:?}");
            return Err(Violation::new(NAME, now, what));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decreasing_log_time_is_a_violation() {
        let mut times = LogTimes::default();
        let mut step = |index, time| times.applied(Instant(1), RaftGroupId(2), LogIndex(index), LogTime(time));
        assert!(step(6, 10).is_ok());
        assert!(step(8, 12).is_ok());
        assert!(step(7, 13).is_err());
        assert!(step(9, 11).is_err());
    }
}
