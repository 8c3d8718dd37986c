//! Cluster time (protocol W5): the observers' median wall clock, advanced by this node's `CLOCK_BOOTTIME`.

use std::time::Duration;

use quorate_proto::entry::EntryTime;
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::time::{BootTime, LogTime};

/// An answer with a longer round trip is ignored as a time sample.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(10);

/// The node's estimate of cluster time, and whether it has jumped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClusterTime {
    /// The newest sample: cluster time, and when the request for it was sent.
    sample: Option<(LogTime, BootTime)>,
    /// Cluster time has jumped relative to this node's clock. Entries record that, and expiry pauses.
    jumped: bool,
    /// The last sample before the jump.
    before_jump: Option<(LogTime, BootTime)>,
    /// When an operator last accepted cluster time after a jump; zero if this node knows of no acceptance.
    accepted_at: LogTime,
    /// When an operator last accepted a forward jump, however long ago.
    forward_jump_accepted_at: LogTime,
}

impl ClusterTime {
    /// Takes a sample from a lease answer or a heartbeat acknowledgement. Older samples are ignored, because answers of
    /// different observers can overtake each other. Late ones are ignored too: after a long suspension of this node
    /// they would look like a jump.
    pub(crate) fn on_sample(&mut self, at: LogTime, sent: BootTime, now: BootTime) {
        if at == LogTime::ZERO || now.since(sent) > MAX_ROUND_TRIP {
            return;
        }
        if let Some((_, known)) = self.sample {
            if sent <= known {
                return;
            }
            if at.is_clock_jump_from(self.at(sent)) && !self.jumped {
                (self.jumped, self.before_jump) = (true, self.sample);
            }
        }
        self.sample = Some((at, sent));
    }

    /// A lease answer says what cluster time would be without jumps. Only this reveals a jump from before the node's
    /// start. It is ignored just after an acceptance, which it may predate.
    ///
    /// The earlier of the two times counts as the time before the jump. The observers may have started with wrong
    /// clocks, and log time never decreases, so only a time that is too late cannot be corrected.
    pub(crate) fn on_steady_time(&mut self, steady: LogTime, sent: BootTime, now: BootTime) {
        let is_late = now.since(sent) > MAX_ROUND_TRIP;
        if steady == LogTime::ZERO || self.sample.is_none() || is_late || self.is_accepted(now) {
            return;
        }
        let (own, steady) = (self.without_jump(now).unwrap_or(self.at(now)), steady.after(now.since(sent)));
        if own.is_clock_jump_from(steady) {
            (self.jumped, self.before_jump) = (true, Some((own.min(steady), now)));
        }
    }

    /// An observer reports when cluster time was last accepted. That ends a jump only if cluster time is just after
    /// `at`; otherwise there was another jump since, or the observer lags.
    pub(crate) fn on_accepted(&mut self, at: LogTime, now: BootTime) {
        if at != self.accepted_at && self.at(now).is_just_after(at) {
            self.accepted_at = at;
            self.jumped = false;
        }
    }

    /// An observer reports when a forward jump was last accepted. It may lag behind an earlier report.
    pub(crate) fn on_forward_jump_accepted(&mut self, at: LogTime, now: BootTime) {
        // A time in the future was accepted before the clocks were set back.
        let is_past = |time: &LogTime| time.since(self.at(now)) <= CLOCK_JUMP_THRESHOLD;
        self.forward_jump_accepted_at =
            [self.forward_jump_accepted_at, at].into_iter().filter(is_past).max().unwrap_or_default();
    }

    /// Whether a forward jump was accepted after the last write to a log that ends at `log`.
    pub(crate) fn missed_jump(&self, log: LogTime) -> bool {
        log != LogTime::ZERO && self.forward_jump_accepted_at.since(log) > CLOCK_JUMP_THRESHOLD
    }

    /// Whether an operator accepted the current time a moment ago, so that expiry may resume. An older acceptance does
    /// not count: expiry may have been paused after it.
    pub(crate) fn is_accepted(&self, now: BootTime) -> bool {
        !self.jumped && self.at(now).is_just_after(self.accepted_at)
    }

    pub(crate) fn has_jumped(&self) -> bool {
        self.jumped
    }

    /// Cluster time at `now`; zero before the first sample.
    fn at(&self, now: BootTime) -> LogTime {
        self.sample.map_or(LogTime::ZERO, |(time, sent)| time.after(now.since(sent)))
    }

    /// After a jump: what cluster time would be at `now` without it.
    pub(crate) fn without_jump(&self, now: BootTime) -> Option<LogTime> {
        self.before_jump.filter(|_| self.jumped).map(|(time, sent)| time.after(now.since(sent)))
    }

    /// Cluster time as an entry's timestamp. The state machine takes the maximum of it and the previous timestamp.
    pub(crate) fn entry_time(&self, now: BootTime) -> EntryTime {
        EntryTime { log_time: self.at(now), clock_jumped: self.jumped, jump_accepted: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const JUMP: Duration = Duration::from_secs(301);

    #[test]
    fn cluster_time_advances_with_the_local_clock_from_the_send_time() {
        let mut time = ClusterTime::default();
        let sent = BootTime(5_000_000_000);
        time.on_sample(LogTime(1_000_000), sent, sent);
        assert_eq!(time.at(sent + SECOND), LogTime(2_000_000));
    }

    #[test]
    fn an_older_sample_is_ignored() {
        let mut time = ClusterTime::default();
        let sent = BootTime(5_000_000_000);
        time.on_sample(LogTime(9_000_000), sent, sent);
        time.on_sample(LogTime(1_000_000), sent - SECOND, sent - SECOND);
        assert_eq!(time.at(sent), LogTime(9_000_000));
    }

    #[test]
    fn a_node_suspended_during_a_request_detects_no_clock_jump() {
        let (mut time, sent, begun) = (ClusterTime::default(), BootTime(5_000_000_000), LogTime(1_000_000));
        let night = Duration::from_secs(86_400);
        time.on_sample(begun, sent, sent);
        time.on_sample(begun.after(night), sent + SECOND, sent + night);
        let (morning, later) = (begun.after(night + SECOND), sent + night + SECOND);
        time.on_sample(morning, later, later);
        assert_eq!(time.entry_time(later), EntryTime { log_time: morning, ..EntryTime::default() });
    }

    #[test]
    fn a_clock_jump_is_distinguished_from_an_idle_day() {
        let day = Duration::from_secs(86_400);
        let (mut idle, mut jumped) = (ClusterTime::default(), ClusterTime::default());
        let sent = BootTime(5_000_000_000);
        for time in [&mut idle, &mut jumped] {
            time.on_sample(LogTime(1_000_000), sent, sent);
        }
        idle.on_sample(LogTime(1_000_000).after(day), sent + day, sent + day);
        jumped.on_sample(LogTime(1_000_000).after(JUMP), sent + SECOND / 2, sent + SECOND / 2);
        assert!(!idle.entry_time(sent + day).clock_jumped);
        assert!(jumped.entry_time(sent + SECOND).clock_jumped);
    }

    #[test]
    fn the_first_lease_reveals_a_clock_jump_from_before_the_start() {
        let (sent, steady) = (BootTime(5_000_000_000), LogTime(900_000_000_000));
        for set in [steady.after(JUMP), LogTime(1_000_000)] {
            let mut time = ClusterTime::default();
            time.on_sample(set, sent, sent);
            time.on_steady_time(LogTime::ZERO, sent, sent);
            time.on_steady_time(set.after(SECOND), sent, sent);
            assert_eq!(time.without_jump(sent), None);
            time.on_steady_time(steady, sent, sent);
            assert_eq!(time.without_jump(sent + SECOND), Some(steady.min(set).after(SECOND)));
            time.on_accepted(set, sent);
            time.on_steady_time(steady, sent, sent + SECOND);
            assert!(time.is_accepted(sent + SECOND), "the lease answer predates the acceptance");
        }
    }

    #[test]
    fn corrected_clocks_replace_an_initial_time_that_was_ahead() {
        let (mut time, sent, right) = (ClusterTime::default(), BootTime(5_000_000_000), LogTime(1_000_000));
        time.on_sample(right.after(JUMP * 9), sent - SECOND, sent - SECOND);
        time.on_sample(right, sent, sent);
        time.on_steady_time(right, sent, sent);
        assert_eq!(time.without_jump(sent), Some(right));
    }

    #[test]
    fn an_acceptance_ends_the_current_clock_jump_but_no_later_one() {
        let (mut time, sent) = (ClusterTime::default(), BootTime(5_000_000_000));
        let day = Duration::from_secs(86_400);
        let (begun, later) = (LogTime(1_000_000), sent + SECOND);
        time.on_sample(begun, sent, sent);
        time.on_accepted(LogTime::ZERO, sent);
        assert!(!time.is_accepted(sent), "no time was accepted");
        let right = begun.after(day);
        time.on_sample(right, later, later);
        assert!(time.entry_time(later).clock_jumped);
        time.on_accepted(right, later + SECOND);
        assert!(!time.entry_time(later + SECOND).clock_jumped && time.is_accepted(later + SECOND));
        // The clocks jump forward and back. Repeating the old acceptance does not end these jumps.
        for (n, wrong) in [(2, right.after(day * 8)), (3, right), (4, begun)] {
            let at = later + SECOND * n;
            time.on_sample(wrong, at, at);
            time.on_accepted(right, at);
            assert!(time.entry_time(at).clock_jumped && !time.is_accepted(at), "{n}");
        }
    }

    #[test]
    fn a_lagging_observer_does_not_undo_an_accepted_jump() {
        let (mut time, sent, log) = (ClusterTime::default(), BootTime(5_000_000_000), LogTime(1_000_000));
        let accepted = log.after(JUMP);
        time.on_sample(accepted.after(JUMP * 9), sent, sent);
        time.on_forward_jump_accepted(accepted.after(JUMP * 99), sent);
        assert!(!time.missed_jump(log), "accepted before the clocks were set back");
        for reported in [accepted, LogTime::ZERO, log] {
            time.on_forward_jump_accepted(reported, sent);
            assert!(time.missed_jump(log));
            assert!(!time.missed_jump(accepted) && !time.missed_jump(LogTime::ZERO));
        }
    }

    #[test]
    fn an_old_acceptance_does_not_resume_expiry() {
        let (mut time, sent) = (ClusterTime::default(), BootTime(5_000_000_000));
        let accepted = LogTime(1_000_000);
        time.on_sample(accepted.after(JUMP), sent, sent);
        time.on_accepted(accepted, sent);
        assert!(!time.is_accepted(sent));
    }
}
