//! The slowest commits, which are what readers may double at most (case 15). The mean says little of them: where processors are idle most
//! publishes pass between two answers, and where they are busy it grows long before the slowest do.
//!
//! Each look gives one figure, the geometric mean of its slowest fiftieth, and those are compared. A single quantile of a look
//! leaps between two values where a host stalls for about that part of the time.

use std::collections::VecDeque;
use std::time::Duration;

/// The slowest of so many are looked at; fewer say nothing, and count for the next look.
const ONE_OF: usize = 50;
/// Commits kept from one look to the next.
const KEPT: usize = 16_384;
/// Calm is told by so many looks in which hardly anybody read: four seconds, where each has commits enough.
const CALM_LOOKS: usize = 20;
/// Beside readers the median of so many counts: disks hiccup by themselves.
const LAST_LOOKS: usize = 3;
/// So many times as long they may take beside readers, …
const ALLOWED: f64 = 1.85;
/// … less these seconds, which a publish waits where the node does not see it, …
const UNSEEN: f64 = 0.000_3;
/// … but this much however fast they are.
const ALLOWED_LEAST: f64 = 1.4;
/// Seconds that readers may add at most: publishing that is slow already has nothing to spare (case 29).
const ADDED: f64 = 0.010;
/// A verdict stands for so many looks that have none: commits may never come again, as on a node that only follows.
const STANDS: u32 = 10;

/// The last figures of some looks, in seconds.
#[derive(Debug, Default)]
struct Looks(VecDeque<f64>);

impl Looks {
    fn add(&mut self, slow: f64, kept: usize) {
        self.0.push_front(slow);
        self.0.truncate(kept);
    }

    /// The one that has this part of the others below it, or a little less.
    fn above(&self, (parts, of): (usize, usize)) -> Option<f64> {
        let mut all = Vec::from(self.0.clone());
        all.sort_by(f64::total_cmp);
        all.get(all.len().checked_sub(1)? * parts / of).copied()
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Slowest {
    waits: Vec<Duration>,
    calm: Looks,
    last: Looks,
    /// Looks since the last one that had commits enough.
    age: u32,
    added: Duration,
}

impl Slowest {
    /// One more commit.
    pub fn add(&mut self, wait: Duration) {
        if self.waits.len() < KEPT {
            self.waits.push(wait);
        }
    }

    /// How long they take while hardly anybody reads; `None`: not known, or not of late. Two looks of three are faster: the
    /// slowest of some seconds lie in the worse ones.
    pub fn calm(&self) -> Option<Duration> {
        self.calm.above((2, 3)).filter(|_| self.age <= STANDS).map(Duration::from_secs_f64)
    }

    /// How much longer than calm ones they took at the last verdict.
    pub fn added(&self) -> Duration {
        self.added
    }

    /// The last look had commits enough.
    pub fn is_fresh(&self) -> bool {
        self.age == 0
    }

    /// How long they take, in parts of what is allowed; `None`: commits are too few to tell. While they gather the last verdict stands,
    /// but none slows anybody down twice. `quiet`: hardly anybody read since the last look. `anyway`: so much longer they may take in any case.
    pub fn strain(&mut self, quiet: bool, anyway: Duration) -> Option<f64> {
        self.age = self.age.saturating_add(1);
        if let Some(slow) = self.take() {
            self.age = 0;
            self.last.add(slow, LAST_LOOKS);
            if quiet {
                self.calm.add(slow, CALM_LOOKS);
            }
        }
        let calm = self.calm()?.as_secs_f64();
        let allowed = (calm * ALLOWED - UNSEEN).max(calm * ALLOWED_LEAST).min(calm + ADDED);
        let allowed = allowed.max(calm + anyway.as_secs_f64());
        let last = self.last.above((1, 2))?;
        self.added = Duration::from_secs_f64((last - calm).max(0.0));
        let strain = last / allowed;
        if strain > 1.0 {
            // Readers slow down now. What was seen before says nothing of whether that is enough.
            self.last = Looks([allowed; LAST_LOOKS].into());
        }
        Some(strain)
    }

    /// The figure of the commits that have gathered, if they are enough.
    fn take(&mut self) -> Option<f64> {
        let count = self.waits.len();
        if count < ONE_OF {
            return None;
        }
        let first = count - 1 - count / ONE_OF;
        self.waits.select_nth_unstable(first);
        let logarithms: f64 = self.waits[first..].iter().map(|wait| wait.as_secs_f64().max(1e-6).ln()).sum();
        self.waits.clear();
        Some((logarithms / (count - first) as f64).exp())
    }
}
