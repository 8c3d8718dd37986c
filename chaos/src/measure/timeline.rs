//! The counts of a load for each second, and the gaps between its acknowledgements.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::ids::Term;
use serde::Serialize;

/// One second of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Second {
    /// Seconds after the start.
    pub second: u64,
    /// Records handed to the SDK.
    pub sent: u64,
    /// Records acknowledged.
    pub acknowledged: u64,
    /// Records refused or abandoned.
    pub failed: u64,
}

/// The counts for each second of a load, and its acknowledgement gaps.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    seconds: Vec<Second>,
    all: GapTracker,
    partitions: BTreeMap<u32, GapTracker>,
}

/// A pause between two acknowledgements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// The last acknowledgement before the gap, counted from the start of the load.
    pub from: Duration,
    /// The first acknowledgement after the gap.
    pub to: Duration,
}

impl Gap {
    /// The duration of the gap.
    #[must_use]
    pub fn length(&self) -> Duration {
        self.to.saturating_sub(self.from)
    }
}

/// Tracks the gaps between the acknowledgements of one partition, or of all together.
#[derive(Clone, Copy, Debug, Default)]
pub struct GapTracker {
    last_ack: Option<Duration>,
    longest: Gap,
    term: Term,
    leader_change: Gap,
    /// Gaps that start before this time count as part of the leader change.
    changing_until: Option<Duration>,
}

/// A client finds a new leader within this time after its first acknowledgement.
const LEADER_CHANGE_WINDOW: Duration = Duration::from_millis(50);

impl GapTracker {
    fn acknowledged(&mut self, at: Duration, term: Term) {
        if let Some(last) = self.last_ack {
            let gap = Gap { from: last, to: at };
            if gap.length() > self.longest.length() {
                self.longest = gap;
            }
            if term > self.term {
                self.changing_until = Some(at + LEADER_CHANGE_WINDOW);
            }
            if self.changing_until.is_some_and(|until| last <= until) && gap.length() > self.leader_change.length() {
                self.leader_change = gap;
            }
        }
        self.term = self.term.max(term);
        // Acknowledgements of several producers may be recorded slightly out of order.
        self.last_ack = Some(self.last_ack.map_or(at, |last| last.max(at)));
    }

    /// Longest pause between two acknowledgements since the start, or since [`Timeline::reset_gaps`].
    #[must_use]
    pub fn longest(&self) -> Gap {
        self.longest
    }

    /// The gap that ended with a new leader's first acknowledgement, or a longer one that started within 50 ms after
    /// it: the new leader may answer forwarded requests before the client has found it. Empty if no new leader has
    /// acknowledged since [`Timeline::reset_gaps`]. Meaningful only for a single partition.
    #[must_use]
    pub fn leader_change(&self) -> Gap {
        self.leader_change
    }

    /// When the last acknowledgement came.
    #[must_use]
    pub fn last_ack(&self) -> Option<Duration> {
        self.last_ack
    }
}

impl Timeline {
    /// Counts a record that was sent `at` this time after the start.
    pub fn sent(&mut self, at: Duration) {
        self.second(at).sent += 1;
    }

    /// Counts an acknowledgement. `term` is the Raft term in which the record was committed.
    pub fn acknowledged(&mut self, at: Duration, partition: u32, term: Term) {
        self.second(at).acknowledged += 1;
        self.all.acknowledged(at, term);
        self.partitions.entry(partition).or_default().acknowledged(at, term);
    }

    /// Counts a record that was refused or abandoned.
    pub fn failed(&mut self, at: Duration) {
        self.second(at).failed += 1;
    }

    fn second(&mut self, at: Duration) -> &mut Second {
        let number = usize::try_from(at.as_secs()).unwrap_or(usize::MAX);
        while self.seconds.len() <= number {
            let second = self.seconds.len() as u64;
            self.seconds.push(Second { second, ..Second::default() });
        }
        &mut self.seconds[number]
    }

    /// Longest pause between two acknowledgements since the start, or since [`Self::reset_gaps`].
    #[must_use]
    pub fn longest_gap(&self) -> Gap {
        self.all.longest()
    }

    /// The gaps of one partition.
    #[must_use]
    pub fn partition(&self, partition: u32) -> GapTracker {
        self.partitions.get(&partition).copied().unwrap_or_default()
    }

    /// Forgets all gaps so far. The next gap may still start at the last acknowledgement before this call.
    pub fn reset_gaps(&mut self) {
        for gaps in self.partitions.values_mut().chain([&mut self.all]) {
            (gaps.longest, gaps.leader_change, gaps.changing_until) = (Gap::default(), Gap::default(), None);
        }
    }

    /// When the last acknowledgement came.
    #[must_use]
    pub fn last_ack(&self) -> Option<Duration> {
        self.all.last_ack()
    }

    /// Whole seconds in which records were sent and none was acknowledged.
    #[must_use]
    pub fn zero_ack_seconds(&self) -> u64 {
        self.seconds.iter().filter(|s| s.sent > 0 && s.acknowledged == 0).count() as u64
    }

    /// The counts for each second.
    #[must_use]
    pub fn seconds(&self) -> &[Second] {
        &self.seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_lies_between_two_acknowledgements() {
        let mut timeline = Timeline::default();
        for at in [10, 20, 400, 410] {
            timeline.acknowledged(Duration::from_millis(at), 0, Term(1));
        }
        let gap = timeline.longest_gap();
        assert_eq!(gap.length(), Duration::from_millis(380));
        assert_eq!(gap.from, Duration::from_millis(20));
        timeline.reset_gaps();
        timeline.acknowledged(Duration::from_millis(430), 0, Term(1));
        assert_eq!(timeline.longest_gap().length(), Duration::from_millis(20));
    }

    #[test]
    fn other_partitions_do_not_hide_a_partitions_gap() {
        let mut timeline = Timeline::default();
        for at in [10, 20, 30, 40, 50, 60] {
            timeline.acknowledged(Duration::from_millis(at), 0, Term(1));
        }
        timeline.acknowledged(Duration::from_millis(15), 1, Term(1));
        timeline.reset_gaps();
        timeline.acknowledged(Duration::from_millis(65), 1, Term(1));
        assert_eq!(timeline.partition(1).longest().length(), Duration::from_millis(50));
        assert_eq!(timeline.partition(0).longest(), Gap::default(), "the reset covers every partition");
        assert_eq!(timeline.partition(2).last_ack(), None);
    }

    #[test]
    fn a_leader_change_is_distinguished_from_other_gaps() {
        let mut timeline = Timeline::default();
        let mut answered = |at, term| {
            timeline.acknowledged(Duration::from_millis(at), 0, Term(term));
            timeline.partition(0).leader_change().length().as_millis()
        };
        assert_eq!([answered(10, 4), answered(20, 4), answered(32, 5)], [0, 0, 12]);
        // A late answer of the old leader, then a gap while the client moves, then an unrelated gap.
        assert_eq!([answered(33, 4), answered(60, 5), answered(90, 5), answered(400, 5)], [12, 27, 30, 30]);
        assert_eq!(answered(440, 6), 40, "the leader changed again");
        timeline.reset_gaps();
        assert_eq!(timeline.partition(0).leader_change(), Gap::default());
        timeline.acknowledged(Duration::from_millis(450), 0, Term(6));
        assert_eq!(timeline.partition(0).leader_change(), Gap::default(), "the term has not changed");
    }

    #[test]
    fn a_second_with_sends_but_no_acknowledgement_is_a_zero_ack_second() {
        let mut timeline = Timeline::default();
        timeline.sent(Duration::from_millis(100));
        timeline.acknowledged(Duration::from_millis(200), 0, Term(1));
        timeline.sent(Duration::from_millis(1_100));
        timeline.sent(Duration::from_millis(3_100));
        timeline.acknowledged(Duration::from_millis(3_200), 0, Term(1));
        assert_eq!(timeline.zero_ack_seconds(), 1);
        assert_eq!(timeline.seconds().len(), 4);
    }
}
