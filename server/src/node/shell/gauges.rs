//! What a node looks at once a second: its gauges.

use std::time::Duration;

use super::Shell;
use crate::node::metrics::schedule::rounds;

/// From one round to the next.
const EVERY: Duration = Duration::from_secs(1);

impl Shell {
    pub(crate) fn refresh_metrics(&mut self) {
        let now = self.clock.now();
        if now < self.metrics_due {
            return;
        }
        self.metrics_due = now + EVERY;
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
            let _ = std::fs::remove_file(self.data_dir.join(crate::node::events::SUSPECT));
            std::mem::take(&mut self.lost_files).into_iter().for_each(|key| self.storage.remove(key));
        }
    }
}
