//! What a node looks at once a second: its gauges. Those of partitions at rest less often, where there are hundreds.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_consensus::node::effect::View;
use quorate_proto::entry::LINKS_LEVEL;

use super::shell::Shell;

/// From one round to the next.
const EVERY: Duration = Duration::from_secs(1);
/// So many partitions at rest are looked at in a round, in the mean, …
const AT_REST: usize = 200;
/// … but each within so many rounds: well within the 15 s from one scrape to the next.
const ROUNDS_MOST: usize = 5;

/// Rounds from one look at a partition at rest to the next, on a node with so many partitions.
fn rounds(partitions: usize) -> usize {
    partitions.div_ceil(AT_REST).min(ROUNDS_MOST)
}

/// What a partition's gauges were last refreshed for.
#[derive(Debug, Default)]
pub(super) struct Shown {
    /// Its view, and whether it served.
    state: Option<(View, bool)>,
    /// Rounds since.
    age: usize,
}

impl Shown {
    /// One more round: whether they are refreshed in it.
    fn is_due(&mut self, view: View, serves: bool, rounds: usize) -> bool {
        self.age += 1;
        let due = self.state != Some((view, serves)) || self.age >= rounds;
        if due {
            *self = Self { state: Some((view, serves)), age: 0 };
        }
        due
    }
}

impl Shell {
    pub(super) fn refresh_metrics(&mut self) {
        let now = self.clock.now();
        if now < self.metrics_due {
            return;
        }
        self.metrics_due = now + EVERY;
        // Never taken back.
        self.sharing.fetch_or(self.core.level() >= LINKS_LEVEL, Ordering::Relaxed);
        let rounds = rounds(self.hosted.len());
        for (group, hosted) in &mut self.hosted {
            let view = hosted.view.view();
            if !hosted.shown.is_due(view, now < hosted.view.serve_until(), rounds) {
                continue;
            }
            if let Some(status) = self.core.partition(*group, now) {
                let short = status.report.keys.short;
                if short && !hosted.keys_short {
                    tracing::warn!(
                        %group, keys = status.keys, window = ?status.key_age,
                        "idempotency keys younger than 24 h are forgotten: there are too many of them"
                    );
                }
                hosted.keys_short = short;
                // A deleted topic may have a namesake, whose metrics have the same labels.
                if !view.deleted {
                    hosted.metrics.refresh(&status, now, view);
                }
            }
        }
        self.metrics.refresh(
            &self.core.status(now),
            self.wal.queued_bytes(),
            self.storage.waiting(),
            self.budget.used(),
        );
        if self.suspect && self.core.trusts_its_log(now) {
            tracing::info!("every replica caught up: the log is not suspect any more");
            self.suspect = false;
            let _ = std::fs::remove_file(self.data_dir.join(super::inlets::SUSPECT));
            std::mem::take(&mut self.lost_files).into_iter().for_each(|key| self.storage.remove(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::Offset;

    use super::*;

    #[test]
    fn what_changes_is_shown_at_once_and_what_rests_within_five_rounds() {
        let looks = |partitions: usize| {
            let mut shown = Shown::default();
            let mut look = |(end, serves)| {
                let view = View { high_watermark: Offset(end), ..View::default() };
                if shown.is_due(view, serves, rounds(partitions)) {
                    'x'
                } else {
                    '.'
                }
            };
            [(0, true); 7].into_iter().chain([(1, true), (1, false), (1, false)]).map(&mut look).collect::<String>()
        };
        assert_eq!(looks(200), "xxxxxxxxxx");
        assert_eq!(looks(1_000), "x....x.xx.");
        assert_eq!(looks(10_000), looks(1_000));
    }
}
