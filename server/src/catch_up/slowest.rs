//! The slowest commits. Readers lengthen them long before the mean shows it: most publishes pass between two answers.

use std::time::Duration;

/// The slowest one of so many is looked at; fewer say nothing.
const ONE_OF: usize = 50;
/// Commits kept from one look to the next.
const KEPT: usize = 16_384;
/// So many times as long they may take beside readers. Case 15 allows twice, of fewer and as clients see them: who steers for the
/// limit itself is beyond it half of the time.
const ALLOWED: f64 = 1.7;
/// Weight of the newest look in what is calm.
const NEWEST: f64 = 0.1;
/// What a look with too few commits leaves of the last verdict.
const FADES: f64 = 0.99;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Slowest {
    waits: Vec<Duration>,
    /// Seconds. A geometric mean: a disk that stood still once excuses no reader afterwards.
    calm: Option<f64>,
    last: f64,
    verdict: f64,
}

impl Slowest {
    /// One more commit.
    pub fn add(&mut self, wait: Duration) {
        if self.waits.len() < KEPT {
            self.waits.push(wait);
        }
    }

    /// How long they took, in parts of what is allowed: the less of this look and the last one, as disks hiccup by themselves. While
    /// they are too few to tell, the last verdict stands, but slows nobody down again. `quiet`: hardly anybody read meanwhile.
    pub fn strain(&mut self, quiet: bool) -> f64 {
        let count = self.waits.len();
        if count < ONE_OF {
            // It fades: commits may never come again, as on a node that only follows.
            self.verdict = self.verdict.min(1.0) * FADES;
            return self.verdict;
        }
        let (_, slow, _) = self.waits.select_nth_unstable(count - 1 - count / ONE_OF);
        let slow = slow.as_secs_f64().max(1e-6);
        self.waits.clear();
        if quiet {
            self.calm = Some(self.calm.map_or(slow, |calm| calm * (slow / calm).powf(NEWEST)));
        }
        let strain = self.calm.map_or(0.0, |calm| slow / (calm * ALLOWED));
        self.verdict = strain.min(std::mem::replace(&mut self.last, strain));
        self.verdict
    }
}
