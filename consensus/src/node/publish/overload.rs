//! Degraded mode: a leader whose log is behind takes less, lowest priority first (mission, Q29).
//!
//! What counts is how long the oldest entry has waited: for room in the node's window, for its flush here, or for a majority of the replicas.
//!
//! ```text
//!   None ──(bound)──► Low ──(2 ×)──► Normal ──(4 ×)──► Core        a step back once less than half of it is waited for
//! ```
//! It needs no clock to end: with nothing new to take, what waits is decided, and then nothing waits any more.

use std::time::Duration;

use quorate_proto::batch::BatchHeader;
use quorate_proto::control::Strain;
use quorate_proto::refusal::Refusal;

use crate::effect::Note;
use crate::node::effect::NodeEffect;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::refuse;
use crate::policy::Policy;

/// From how many times the bound on, highest first.
const STEPS: [(Strain, u32); 3] = [(Strain::Core, 4), (Strain::Normal, 2), (Strain::Low, 1)];

/// What follows on `known` when the oldest entry has waited for `waits`.
fn next(known: Strain, waits: Duration, bound: Duration) -> Strain {
    let reached = STEPS.iter().find(|(_, times)| waits >= bound * *times);
    let kept = STEPS.iter().find(|(strain, times)| *strain <= known && waits * 2 >= bound * *times);
    reached.max(kept).map_or(Strain::None, |(strain, _)| *strain)
}

impl<P: Policy> PartitionReplica<P> {
    /// Looks at how far the log is behind.
    pub(crate) fn feel_strain(&mut self, turn: &mut Turn<'_>) {
        let strain = next(self.strain, self.waits(turn), turn.config.limits.degraded_after);
        if strain != self.strain {
            self.strain = strain;
            self.report_now = true;
            // Whoever leads no more did not catch up: the next leader says how it does.
            if self.leading.is_some() {
                turn.out.push(NodeEffect::Note { group: self.group(), note: Note::Strained(strain) });
            }
        }
    }

    fn waits(&self, turn: &Turn<'_>) -> Duration {
        let since = |at: Option<_>| at.map_or(Duration::ZERO, |at| turn.now.since(at));
        if self.leading.is_none() {
            return Duration::ZERO;
        }
        since(self.pipeline.oldest_proposed()).max(since(self.oldest_write())).max(since(self.in_line))
    }

    /// What is refused so that the rest is decided in time.
    pub(crate) fn keeps_up(&self, header: &BatchHeader, turn: &Turn<'_>) -> Result<(), Refusal> {
        if !self.strain.refuses(header.priority) {
            return Ok(());
        }
        Err(refuse::behind(&self.assignment, self.strain, self.waits(turn), self.pipeline.busy_delay()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_priority_goes_first_and_comes_back_last() {
        let bound = Duration::from_millis(500);
        let mut strain = Strain::None;
        let waited = [0, 499, 500, 999, 1_000, 1_999, 2_000, 1_000, 999, 500, 499, 250, 249, 0];
        let felt = waited.map(|ms| {
            strain = next(strain, Duration::from_millis(ms), bound);
            strain.number()
        });
        assert_eq!(felt, [0, 0, 1, 1, 2, 2, 3, 3, 2, 2, 1, 1, 0, 0]);
        assert_eq!(next(Strain::Core, Duration::ZERO, bound), Strain::None, "all at once when nothing waits");
    }
}
