//! Cluster time (W5): the observers' median wall clock, advanced by this node's own `CLOCK_BOOTTIME`.

use std::time::Duration;

use quorate_proto::entry::EntryTime;
use quorate_proto::limits::TIME_LEAP;
use quorate_proto::time::{BootTime, LogTime};

/// An answer that took longer does not tell what time it is.
const LATE: Duration = Duration::from_secs(10);

/// What the node knows of cluster time. A node's own wall clock never takes part.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClusterTime {
    /// Newest sample: cluster time, and when the request was sent that it answered.
    sample: Option<(LogTime, BootTime)>,
    /// Cluster time ran away from this node's clock by a leap: entries say so, ageing stops.
    leapt: bool,
    /// The last sample before it leapt.
    before: Option<(LogTime, BootTime)>,
    /// When an operator last accepted it after a leap, on cluster time; zero: not that this node knows.
    accepted: LogTime,
    /// When one last accepted a leap forward, however long ago.
    leap_accepted: LogTime,
}

impl ClusterTime {
    /// Takes a sample from a lease answer or a heartbeat's acknowledgement that came `now`. Older ones are ignored: answers of
    /// several observers cross on the way. So are late ones: who slept for a night meanwhile would take it for a leap.
    pub(crate) fn learn(&mut self, at: LogTime, sent: BootTime, now: BootTime) {
        if at == LogTime::ZERO || now.since(sent) > LATE {
            return;
        }
        if let Some((_, known)) = self.sample {
            if sent <= known {
                return;
            }
            if at.is_leap_from(self.at(sent)) && !self.leapt {
                (self.leapt, self.before) = (true, self.sample);
            }
        }
        self.sample = Some((at, sent));
    }

    /// A lease answer says what cluster time would be without leaps: one before this node's start shows only so. What an observer
    /// said just before an acceptance may come after it.
    ///
    /// Of two times the earlier one counts as that before the leap, unless this node saw the later one too: observers may have begun
    /// with wrong clocks, and as log time never falls, only a time that is too late could not be mended.
    pub(crate) fn compare(&mut self, steady: LogTime, sent: BootTime, now: BootTime) {
        if steady == LogTime::ZERO || self.sample.is_none() || now.since(sent) > LATE || self.is_accepted(now) {
            return;
        }
        let (own, steady) = (self.before_leap(now).unwrap_or(self.at(now)), steady.after(now.since(sent)));
        if own.is_leap_from(steady) {
            (self.leapt, self.before) = (true, Some((own.min(steady), now)));
        }
    }

    /// An observer says when cluster time was last accepted. That counts while the clocks go on from there: a leap since then, or
    /// an observer that lags, shows by a time that is not the one just after.
    pub(crate) fn accept(&mut self, at: LogTime, now: BootTime) {
        if at != self.accepted && self.at(now).is_just_after(at) {
            self.accepted = at;
            self.leapt = false;
        }
    }

    /// An observer says when a leap forward was last accepted. It may lag behind another one that said so before.
    pub(crate) fn remember_leap(&mut self, at: LogTime, now: BootTime) {
        // What lies ahead was accepted before clocks were set back.
        let is_past = |time: &LogTime| time.since(self.at(now)) <= TIME_LEAP;
        self.leap_accepted = [self.leap_accepted, at].into_iter().filter(is_past).max().unwrap_or_default();
    }

    /// A leap forward was accepted since a log that ends at `log` was last written to.
    pub(crate) fn missed_leap(&self, log: LogTime) -> bool {
        log != LogTime::ZERO && self.leap_accepted.since(log) > TIME_LEAP
    }

    /// Ageing that was stopped may go on: an operator accepted this very time a moment ago. Whoever was away then does not know
    /// whether it was stopped before or after.
    pub(crate) fn is_accepted(&self, now: BootTime) -> bool {
        !self.leapt && self.at(now).is_just_after(self.accepted)
    }

    /// Cluster time at `now`; zero before the first sample.
    pub(crate) fn at(&self, now: BootTime) -> LogTime {
        self.sample.map_or(LogTime::ZERO, |(time, sent)| time.after(now.since(sent)))
    }

    /// If it leapt: what it would be at `now` by the clocks before.
    pub(crate) fn before_leap(&self, now: BootTime) -> Option<LogTime> {
        self.before.filter(|_| self.leapt).map(|(time, sent)| time.after(now.since(sent)))
    }

    /// What a leader writes into an entry, unless it leapt. Apply takes the maximum with the entry before.
    pub(crate) fn entry_time(&self, now: BootTime) -> EntryTime {
        EntryTime { log_time: self.at(now), leapt: self.leapt, accepted: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LEAP: Duration = Duration::from_secs(301);

    #[test]
    fn cluster_time_advances_with_the_nodes_own_clock_from_the_sending() {
        let mut time = ClusterTime::default();
        let sent = BootTime(5_000_000_000);
        time.learn(LogTime(1_000_000), sent, sent);
        assert_eq!(time.at(sent + SECOND), LogTime(2_000_000));
    }

    #[test]
    fn an_older_answer_changes_nothing() {
        let mut time = ClusterTime::default();
        let sent = BootTime(5_000_000_000);
        time.learn(LogTime(9_000_000), sent, sent);
        time.learn(LogTime(1_000_000), sent - SECOND, sent - SECOND);
        assert_eq!(time.at(sent), LogTime(9_000_000));
    }

    #[test]
    fn who_slept_for_a_night_between_question_and_answer_sees_no_leap() {
        let (mut time, sent, begun) = (ClusterTime::default(), BootTime(5_000_000_000), LogTime(1_000_000));
        let night = Duration::from_secs(86_400);
        time.learn(begun, sent, sent);
        time.learn(begun.after(night), sent + SECOND, sent + night);
        let (morning, later) = (begun.after(night + SECOND), sent + night + SECOND);
        time.learn(morning, later, later);
        assert_eq!(time.entry_time(later), EntryTime { log_time: morning, ..EntryTime::default() });
    }

    #[test]
    fn a_leap_is_told_from_an_idle_day() {
        let day = Duration::from_secs(86_400);
        let (mut idle, mut leapt) = (ClusterTime::default(), ClusterTime::default());
        let sent = BootTime(5_000_000_000);
        for time in [&mut idle, &mut leapt] {
            time.learn(LogTime(1_000_000), sent, sent);
        }
        idle.learn(LogTime(1_000_000).after(day), sent + day, sent + day);
        leapt.learn(LogTime(1_000_000).after(LEAP), sent + SECOND / 2, sent + SECOND / 2);
        assert!(!idle.entry_time(sent + day).leapt);
        assert!(leapt.entry_time(sent + SECOND).leapt);
    }

    #[test]
    fn a_leap_before_the_start_is_learned_with_the_first_lease() {
        let (sent, steady) = (BootTime(5_000_000_000), LogTime(900_000_000_000));
        for set in [steady.after(LEAP), LogTime(1_000_000)] {
            let mut time = ClusterTime::default();
            time.learn(set, sent, sent);
            time.compare(LogTime::ZERO, sent, sent);
            time.compare(set.after(SECOND), sent, sent);
            assert_eq!(time.before_leap(sent), None);
            time.compare(steady, sent, sent);
            assert_eq!(time.before_leap(sent + SECOND), Some(steady.min(set).after(SECOND)));
            time.accept(set, sent);
            time.compare(steady, sent, sent + SECOND);
            assert!(time.is_accepted(sent + SECOND), "an answer that crossed the acceptance");
        }
    }

    #[test]
    fn who_started_with_clocks_that_were_ahead_does_not_keep_to_them_once_they_are_right() {
        let (mut time, sent, right) = (ClusterTime::default(), BootTime(5_000_000_000), LogTime(1_000_000));
        time.learn(right.after(LEAP * 9), sent - SECOND, sent - SECOND);
        time.learn(right, sent, sent);
        time.compare(right, sent, sent);
        assert_eq!(time.before_leap(sent), Some(right));
    }

    #[test]
    fn an_accepted_time_ends_a_leap_and_no_later_one() {
        let (mut time, sent) = (ClusterTime::default(), BootTime(5_000_000_000));
        let day = Duration::from_secs(86_400);
        let (begun, later) = (LogTime(1_000_000), sent + SECOND);
        time.learn(begun, sent, sent);
        time.accept(LogTime::ZERO, sent);
        assert!(!time.is_accepted(sent), "nobody accepted anything");
        let right = begun.after(day);
        time.learn(right, later, later);
        assert!(time.entry_time(later).leapt);
        time.accept(right, later + SECOND);
        assert!(!time.entry_time(later + SECOND).leapt && time.is_accepted(later + SECOND));
        // Forth and back again: the old word counts for neither, however often it is repeated.
        for (n, wrong) in [(2, right.after(day * 8)), (3, right), (4, begun)] {
            let at = later + SECOND * n;
            time.learn(wrong, at, at);
            time.accept(right, at);
            assert!(time.entry_time(at).leapt && !time.is_accepted(at), "{n}");
        }
    }

    #[test]
    fn an_accepted_leap_is_remembered_against_observers_that_lag() {
        let (mut time, sent, log) = (ClusterTime::default(), BootTime(5_000_000_000), LogTime(1_000_000));
        let accepted = log.after(LEAP);
        time.learn(accepted.after(LEAP * 9), sent, sent);
        time.remember_leap(accepted.after(LEAP * 99), sent);
        assert!(!time.missed_leap(log), "from before clocks were set back");
        for told in [accepted, LogTime::ZERO, log] {
            time.remember_leap(told, sent);
            assert!(time.missed_leap(log));
            assert!(!time.missed_leap(accepted) && !time.missed_leap(LogTime::ZERO));
        }
    }

    #[test]
    fn a_node_that_was_away_when_time_was_accepted_does_not_take_it_for_a_later_leap() {
        let (mut time, sent) = (ClusterTime::default(), BootTime(5_000_000_000));
        let accepted = LogTime(1_000_000);
        time.learn(accepted.after(LEAP), sent, sent);
        time.accept(accepted, sent);
        assert!(!time.is_accepted(sent));
    }
}
