//! Retention (W6): which records may go, and when.
//!
//! ```text
//!  tick ─► Survey ─► Surveyed(what lies on the disk) ─► every replica: Roll, if the segment in use lasts too long
//!                                                    └► serving leader: proposes `trim`, if a bound is passed
//!  the topic's number of keys is another one ───────────► serving leader: proposes `config`
//!  trim applied, on every replica ─► low watermark ─► checkpoint ─► storage deletes whole segments behind it
//! ```
//! Ages count in log time. After a leap of cluster time nothing is deleted until an operator accepts it (W5), and from then on
//! whatever is there ages anew.

use std::time::Duration;

use quorate_proto::control::Retention;
use quorate_proto::entry::{EntryBuilder, EntryTime};
use quorate_proto::ids::{Offset, Term};
use quorate_proto::limits::TIME_LEAP;
use quorate_proto::time::{BootTime, LogTime};

use crate::node::effect::NodeEffect;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::policy::{Policy, Rule};

/// Segments told at once, oldest first; what may go beyond them goes after the next survey.
pub const SURVEYED_MAX: usize = 16;
/// A segment spans at most this part of each bound: so much more than promised is kept at most.
const PARTS: u32 = 4;
/// Records that are kept for long are looked at this seldom.
const SELDOM: Duration = Duration::from_secs(600);

/// What lies on the disk of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Bytes of all segments.
    pub bytes: u64,
    /// The oldest segments that are not appended to any more, at most [`SURVEYED_MAX`].
    pub closed: Vec<HeldSegment>,
    /// The segment in use: log time of its first entry, and its bytes. `None` while it has no entry.
    pub open: Option<(LogTime, u64)>,
    /// Log time of the oldest record that may still be read.
    pub oldest: Option<LogTime>,
}

/// A segment that is not appended to any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldSegment {
    /// Offset after its last record.
    pub end: Offset,
    /// Its length.
    pub bytes: u64,
    /// Log time of its last entry.
    pub newest: LogTime,
}

impl Held {
    /// What is older counts as being from then (W5).
    fn ageing_from(mut self, from: LogTime) -> Self {
        self.closed.iter_mut().for_each(|segment| segment.newest = segment.newest.max(from));
        self.open = self.open.map(|(since, bytes)| (since.max(from), bytes));
        self
    }
}

/// The low watermark to come: behind as many of the oldest segments as may go.
fn due(retention: Retention, held: &Held, now: LogTime) -> Option<Offset> {
    let mut left = held.bytes;
    let mut low = None;
    for segment in &held.closed {
        let aged = retention.age.is_some_and(|age| segment.newest.after(age) < now);
        let surplus = retention.bytes.is_some_and(|bytes| left.saturating_sub(segment.bytes) >= bytes);
        if !aged && !surplus {
            break;
        }
        left = left.saturating_sub(segment.bytes);
        low = Some(segment.end);
    }
    low
}

/// The segment in use spans so much of a bound that it would be kept for too long.
fn is_long(retention: Retention, held: &Held, now: LogTime) -> bool {
    held.open.is_some_and(|(since, bytes)| {
        retention.age.is_some_and(|age| since.after(age / PARTS) < now)
            || retention.bytes.is_some_and(|bound| bytes >= bound / u64::from(PARTS))
    })
}

/// From one survey to the next.
fn pause(retention: Retention, every: Duration) -> Duration {
    match retention.age {
        Some(age) if retention.bytes.is_none() => (age / 64).clamp(every, SELDOM.max(every)),
        _ => every,
    }
}

/// What a replica knows of its disk.
#[derive(Debug, Default)]
pub(crate) struct Keeping {
    /// When the newest survey was asked for.
    asked: Option<BootTime>,
    /// The segment in use was closed after it.
    rolled: bool,
    held: Held,
    /// The newest trim that this leader proposed.
    proposed: Option<(Term, Offset)>,
    /// Term in which this leader proposed an entry that says that cluster time leapt.
    noted: Option<Term>,
    /// Term in which it proposed one that says that the leap was accepted.
    accepted: Option<Term>,
    /// The newest number of keys that it proposed.
    keys: Option<(Term, u32)>,
}

impl Keeping {
    /// What was found, or what is asked of it, holds no more.
    pub(crate) fn look_again(&mut self) {
        self.asked = None;
    }

    /// Log time of the oldest record; zero = none, or not known yet.
    pub(crate) fn oldest(&self) -> LogTime {
        self.held.oldest.unwrap_or_default()
    }
}

impl<P: Policy> PartitionReplica<P> {
    /// Time passes: looks at the disk now and then. Where records are kept for ever, only until the oldest one is known.
    pub(crate) fn keep(&mut self, turn: &mut Turn<'_>) {
        self.follow_time(turn);
        self.note_leap(turn);
        self.note_acceptance(turn);
        self.note_keys(turn);
        let retention = self.assignment.retention;
        let empty = self.machine.low_watermark() == self.machine.high_watermark();
        let settled = empty || (retention.is_forever() && self.keeping.held.oldest.is_some());
        let pause = pause(retention, turn.config.limits.survey_every);
        let early = self.keeping.asked.is_some_and(|at| turn.now.since(at) < pause);
        if !settled && !early && !self.installing {
            self.keeping.rolled = false;
            self.survey(turn);
        }
    }

    fn survey(&mut self, turn: &mut Turn<'_>) {
        self.keeping.asked = Some(turn.now);
        turn.out.push(NodeEffect::Survey { group: self.group(), low: self.machine.low_watermark() });
    }

    /// Cluster time as this partition takes it. Two kinds of leap show only by the log. Clocks were set back while the node was down: the
    /// log is ahead of them, and stays so when an operator accepts that. Or the partition had no leader from a leap until after its
    /// acceptance: the log ends before that.
    fn cluster_time(&self, turn: &Turn<'_>) -> EntryTime {
        let (time, log) = (turn.cluster.entry_time(turn.now), self.machine.log_time());
        let set_back =
            time.log_time > LogTime::ZERO && log.since(time.log_time.max(self.machine.ages_from())) > TIME_LEAP;
        let missed = turn.cluster.missed_leap(log) && P::keeps(Rule::MissedLeap);
        let shown = (set_back || missed) && !self.machine.ageing_stopped();
        EntryTime { leapt: time.leapt || shown, ..time }
    }

    /// The log's clock follows cluster time while nobody doubts that.
    fn follow_time(&mut self, turn: &Turn<'_>) {
        let time = self.cluster_time(turn);
        if time.leapt || self.machine.ageing_stopped() {
            self.clock.begin(self.machine.log_time(), turn.now);
        } else {
            self.clock.learn(time.log_time, turn.now);
        }
    }

    /// What the next entry is stamped with (W5). While nobody knows whether cluster time is right, the log's own goes on: a clock that
    /// is wrong for a while makes no record expire, and leaves no trace.
    pub(crate) fn stamp(&self, turn: &Turn<'_>) -> EntryTime {
        let time = self.cluster_time(turn);
        if !P::keeps(Rule::OldTimeGoesOn) {
            return time.log_time.into();
        }
        if time.leapt || self.machine.ageing_stopped() {
            // Until the log says that time leapt, its clock may have been set by the new one: on a node that started since.
            let before = turn.cluster.before_leap(turn.now).filter(|_| !self.machine.ageing_stopped());
            let own = before.unwrap_or_else(|| self.clock.read(turn.now));
            EntryTime { log_time: own.max(self.machine.log_time()), ..time }
        } else {
            time
        }
    }

    /// What lies on the disk.
    pub(crate) fn surveyed(&mut self, held: Held, turn: &mut Turn<'_>) {
        self.keeping.held = held.ageing_from(self.machine.ages_from());
        let time = self.cluster_time(turn);
        if self.assignment.deleted || self.machine.ageing_stopped() || time.leapt {
            return;
        }
        // Log time never falls; of cluster time nothing may be known yet.
        let now = time.log_time.max(self.machine.log_time());
        if !self.keeping.rolled && is_long(self.assignment.retention, &self.keeping.held, now) {
            self.keeping.rolled = true;
            turn.out.push(NodeEffect::Roll(self.group()));
            self.survey(turn);
            return;
        }
        if let Some(low) = due(self.assignment.retention, &self.keeping.held, now) {
            self.propose_trim(low.min(self.machine.high_watermark()), time, turn);
        }
    }

    /// W6: only the serving leader moves the low watermark, and only by an entry.
    fn propose_trim(&mut self, low: Offset, time: EntryTime, turn: &mut Turn<'_>) {
        let Some(term) = self.leading.filter(|_| self.replica.serving(turn.now) && !self.handoff.holds()) else {
            return;
        };
        let proposed = self.keeping.proposed.filter(|(of, _)| *of == term).map(|(_, low)| low);
        if low <= self.machine.low_watermark().max(proposed.unwrap_or_default()) {
            return;
        }
        let entry = EntryBuilder::trim(low, time);
        // If it is not taken, the next survey finds the same.
        if self.replica.propose(turn.now, entry, &mut self.effects).is_ok() {
            self.keeping.proposed = Some((term, low));
        }
    }

    /// W5: that cluster time leapt must stand in the log before another leader can take its new time for the right one: one that
    /// started since the leap knows of none. On a busy partition the next record says it; a partition at rest gets an entry
    /// that trims nothing.
    fn note_leap(&mut self, turn: &mut Turn<'_>) {
        let time = self.stamp(turn);
        if !time.leapt || self.machine.ageing_stopped() || !self.pipeline.is_empty() || self.handoff.holds() {
            return;
        }
        let Some(term) = self.leading.filter(|_| self.replica.serving(turn.now)) else { return };
        if self.keeping.noted == Some(term) {
            return;
        }
        let entry = EntryBuilder::trim(self.machine.low_watermark(), time);
        if self.replica.propose(turn.now, entry, &mut self.effects).is_ok() {
            self.keeping.noted = Some(term);
        }
    }

    /// W5: an operator accepted cluster time, so ageing goes on, by an entry of its own. The leader's lease is younger than its term,
    /// and cluster time came with it: a leap that stopped ageing after the acceptance would be known here.
    fn note_acceptance(&mut self, turn: &mut Turn<'_>) {
        let time = EntryTime { accepted: true, ..turn.cluster.entry_time(turn.now) };
        if time.leapt || !self.machine.ageing_stopped() {
            self.keeping.accepted = None;
        }
        if !self.machine.ageing_stopped() || !turn.cluster.is_accepted(turn.now) || self.handoff.holds() {
            return;
        }
        let Some(term) = self.leading.filter(|_| self.replica.serving(turn.now)) else { return };
        if self.keeping.accepted == Some(term) {
            return;
        }
        // What the acceptance means for keys depends on it.
        let entry = EntryBuilder::trim(self.machine.low_watermark(), time);
        if self.replica.propose(turn.now, entry, &mut self.effects).is_ok() {
            self.keeping.accepted = Some(term);
            self.keeping.noted = None;
        }
    }

    /// I7: every replica must forget the same keys, so how many are remembered stands in the log.
    fn note_keys(&mut self, turn: &mut Turn<'_>) {
        let wanted = self.assignment.retention.keys_kept().least;
        let proposed = self.leading.is_some_and(|term| self.keeping.keys == Some((term, wanted)));
        if self.machine.keys_min() != wanted as usize && !proposed {
            self.propose_keys(None, turn);
        }
    }

    /// The serving leader proposes the topic's number of keys, and with it that the window be cut to a length.
    pub(crate) fn propose_keys(&mut self, cut: Option<u32>, turn: &mut Turn<'_>) {
        let Some(term) = self.leading.filter(|_| self.replica.serving(turn.now) && !self.handoff.holds()) else {
            return;
        };
        let wanted = self.assignment.retention.keys_kept().least;
        let entry = EntryBuilder::config(wanted, cut, self.stamp(turn));
        if self.replica.propose(turn.now, entry, &mut self.effects).is_ok() {
            self.keeping.keys = Some((term, wanted));
        }
    }

    /// The low watermark moved: a checkpoint lets the storage delete what is behind it, and the oldest record is another one.
    pub(crate) fn trimmed(&mut self) {
        self.checkpoints.want();
        self.keeping.held.oldest = None;
        self.keeping.look_again();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn at(hours: u32) -> LogTime {
        LogTime(1_000_000).after(HOUR * hours)
    }

    /// Closed segments of 100 bytes and ten records, one an hour; the one in use has 10 bytes.
    fn held(closed: u32) -> Held {
        let segment = |n| HeldSegment { end: Offset(u64::from(n) * 10 + 10), bytes: 100, newest: at(n) };
        Held {
            bytes: u64::from(closed) * 100 + 10,
            closed: (0..closed).map(segment).collect(),
            open: Some((at(closed), 10)),
            oldest: Some(at(0)),
        }
    }

    fn bound(age: Option<Duration>, bytes: Option<u64>) -> Retention {
        Retention { age, bytes, keys: None }
    }

    #[test]
    fn only_segments_whose_newest_record_is_too_old_go() {
        let day = bound(Some(HOUR * 24), None);
        assert_eq!(due(day, &held(5), at(24)), None, "exactly as old as promised");
        assert_eq!(due(day, &held(5), at(25)), Some(Offset(10)));
        assert_eq!(due(day, &held(5), at(99)), Some(Offset(50)), "never the one in use");
        assert_eq!(due(Retention::default(), &held(5), at(99)), None);
    }

    #[test]
    fn at_least_the_promised_bytes_stay() {
        assert_eq!(due(bound(None, Some(310)), &held(5), at(5)), Some(Offset(20)));
        assert_eq!(due(bound(None, Some(311)), &held(5), at(5)), Some(Offset(10)));
        assert_eq!(due(bound(None, Some(511)), &held(5), at(5)), None);
        let both = bound(Some(HOUR), Some(400));
        assert_eq!(due(both, &held(5), at(5)), Some(Offset(40)), "whichever bound is passed first");
    }

    #[test]
    fn a_segment_spans_a_quarter_of_a_bound_at_most() {
        let quiet = Held { closed: Vec::new(), ..held(0) };
        assert!(!is_long(bound(Some(HOUR * 4), None), &quiet, at(1)));
        assert!(is_long(bound(Some(HOUR * 4), None), &quiet, at(2)));
        assert!(is_long(bound(None, Some(40)), &quiet, at(0)) && !is_long(bound(None, Some(44)), &quiet, at(0)));
        assert!(!is_long(bound(Some(HOUR), None), &Held { open: None, ..quiet }, at(99)), "nothing is in it");
    }

    #[test]
    fn what_is_kept_for_long_is_looked_at_seldom() {
        let every = Duration::from_secs(10);
        assert_eq!(pause(bound(Some(HOUR * 24 * 7), None), every), SELDOM);
        assert_eq!(pause(bound(Some(HOUR), None), every), HOUR / 64);
        assert_eq!(pause(bound(Some(HOUR * 24 * 7), Some(1)), every), every);
    }
}
