//! Degraded mode: a leader whose log is behind sheds load, lowest priority first.
//!
//! The measure is the lag: how long the oldest entry has waited for the WAL window, the local flush or a majority.
//!
//! ```text
//!   None ──(threshold)──► Low ──(2 ×)──► Normal ──(4 ×)──► Core       a level ends below half of its threshold
//! ```
//! No timer is needed to recover: without new publishes the waiting entries commit, and the lag drops to zero.

use std::time::Duration;

use quorate_consensus::effect::Note;
use quorate_proto::control::OverloadLevel;

use crate::node::context::Context;
use crate::node::local::LocalReplica;

/// Each level and the multiple of the threshold at which it begins, highest first.
const LEVELS: [(OverloadLevel, u32); 3] =
    [(OverloadLevel::Core, 4), (OverloadLevel::Normal, 2), (OverloadLevel::Low, 1)];

fn next_level(current: OverloadLevel, lag: Duration, threshold: Duration) -> OverloadLevel {
    let reached = LEVELS.iter().find(|(_, times)| lag >= threshold * *times);
    let kept = LEVELS.iter().find(|(level, times)| *level <= current && lag * 2 >= threshold * *times);
    reached.max(kept).map_or(OverloadLevel::None, |(level, _)| *level)
}

/// The priorities that one leader currently refuses.
#[derive(Debug, Default)]
pub(super) struct LoadShedder {
    level: OverloadLevel,
    lag: Duration,
}

impl LoadShedder {
    pub(super) fn level(&self) -> OverloadLevel {
        self.level
    }

    /// The lag at the last update.
    pub(super) fn lag(&self) -> Duration {
        self.lag
    }

    pub(super) fn update(&mut self, lag: Duration, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        self.lag = lag;
        let level = next_level(self.level, lag, ctx.config.limits.degraded_after);
        if level != self.level {
            self.level = level;
            local.request_report();
            // A replica that stepped down has not caught up, so it does not announce a recovery.
            if local.is_leader() {
                ctx.note(local.group(), Note::OverloadChanged(level));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_priority_is_shed_first_and_readmitted_last() {
        let threshold = Duration::from_millis(500);
        let mut level = OverloadLevel::None;
        let waited = [0, 499, 500, 999, 1_000, 1_999, 2_000, 1_000, 999, 500, 499, 250, 249, 0];
        let levels = waited.map(|ms| {
            level = next_level(level, Duration::from_millis(ms), threshold);
            level.number()
        });
        assert_eq!(levels, [0, 0, 1, 1, 2, 2, 3, 3, 2, 2, 1, 1, 0, 0]);
        assert_eq!(
            next_level(OverloadLevel::Core, Duration::ZERO, threshold),
            OverloadLevel::None,
            "an empty queue ends all levels at once"
        );
    }
}
