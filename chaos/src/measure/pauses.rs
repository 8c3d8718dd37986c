//! The periods in which something waited too long, and a probe for the stalls of this process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Gap;

/// A record that waits longer than this marks a pause.
const PAUSE: Duration = Duration::from_millis(200);
/// Later pauses are dropped.
const PAUSES_MAX: usize = 10_000;

/// Keeps the waits that exceed a threshold (200 ms by default), and merges those that overlap.
#[derive(Clone, Debug)]
pub struct Pauses {
    threshold: Duration,
    all: Vec<Gap>,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { threshold: PAUSE, all: Vec::new() }
    }
}

impl Pauses {
    /// Adds one wait. Waits arrive roughly in the order of their ends.
    pub fn record(&mut self, mut wait: Gap) {
        if wait.length() <= self.threshold {
            return;
        }
        while let Some(last) = self.all.last().filter(|last| last.to >= wait.from) {
            wait = Gap { from: last.from.min(wait.from), to: last.to.max(wait.to) };
            self.all.pop();
        }
        if self.all.len() < PAUSES_MAX {
            self.all.push(wait);
        }
    }

    /// The pauses, oldest first.
    #[must_use]
    pub fn all(&self) -> &[Gap] {
        &self.all
    }
}

/// Finds the periods in which this process's runtime did not run a timer on time.
#[derive(Debug)]
pub struct StallProbe {
    stalls: Arc<Mutex<Pauses>>,
    task: tokio::task::JoinHandle<()>,
}

impl StallProbe {
    const INTERVAL: Duration = Duration::from_millis(20);
    /// A timer that is later than this marks a stall.
    const STALL: Duration = Duration::from_millis(30);

    /// Starts the probe. Its times count from `origin`.
    #[must_use]
    pub fn start(origin: Instant) -> Self {
        let stalls = Arc::new(Mutex::new(Pauses { threshold: Self::STALL, all: Vec::new() }));
        let shared = stalls.clone();
        let task = tokio::spawn(async move {
            let mut to = origin.elapsed();
            loop {
                let from = to + Self::INTERVAL;
                tokio::time::sleep_until((origin + from).into()).await;
                to = origin.elapsed();
                shared.lock().record(Gap { from, to });
            }
        });
        Self { stalls, task }
    }

    /// The stalls so far, oldest first.
    #[must_use]
    pub fn stalls(&self) -> Vec<Gap> {
        self.stalls.lock().all.clone()
    }
}

impl Drop for StallProbe {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_waits_are_ignored_and_overlapping_ones_form_one_pause() {
        let gap = |(from, to)| Gap { from: Duration::from_millis(from), to: Duration::from_millis(to) };
        let mut pauses = Pauses::default();
        for wait in [(0, 200), (1_000, 1_300), (1_050, 1_301), (2_000, 2_250), (3_000, 3_300), (2_200, 3_400)] {
            pauses.record(gap(wait));
        }
        assert_eq!(pauses.all(), [(1_000, 1_301), (2_000, 3_400)].map(gap));
    }
}
