//! The time of one log, advanced by this node's clock. Leaders stamp entries with it while cluster time is untrusted
//! (protocol W5).

use std::time::Duration;

use quorate_consensus::rule::Rule;
use quorate_proto::entry::EntryTime;
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::time::{BootTime, LogTime};

use crate::node::time::cluster_time::ClusterTime;
use crate::partition::Partition;

/// After this long an earlier time is accepted too, because this node's clock may run slightly fast.
const RESYNC_AFTER: Duration = Duration::from_secs(3_600);

/// Cluster time as one partition sees it. Two kinds of clock jump show only in the log:
/// - The clocks were set back while the node was down. The log is ahead of them, even after an acceptance.
/// - The partition had no leader from a jump until after its acceptance. The log ends before both.
pub(crate) fn cluster_time_for(state: &Partition, cluster: &ClusterTime, now: BootTime) -> EntryTime {
    let (time, log) = (cluster.entry_time(now), state.log_time());
    let set_back = time.log_time > LogTime::ZERO
        && log.since(time.log_time.max(state.expiry_restarted_at())) > CLOCK_JUMP_THRESHOLD;
    let missed = cluster.missed_jump(log) && Rule::MissedClockJump.is_enforced();
    let log_shows_jump = (set_back || missed) && !state.expiry_paused();
    EntryTime { clock_jumped: time.clock_jumped || log_shows_jump, ..time }
}

/// Extrapolates a log's time between entries.
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    /// A log time, and the local time at which it held.
    anchor: Option<(LogTime, BootTime)>,
    /// The log records a clock jump and no acceptance of it.
    expiry_paused: bool,
    /// Cluster time moved this clock far forward, as after a start, and no entry has confirmed that yet.
    unconfirmed: bool,
}

impl LogClock {
    /// Follows cluster time while that is trusted.
    pub(crate) fn sync(&mut self, state: &Partition, cluster: &ClusterTime, now: BootTime) {
        let time = cluster_time_for(state, cluster, now);
        if time.clock_jumped || state.expiry_paused() {
            self.start_at(state.log_time(), now);
        } else {
            self.advance_to(time.log_time, now);
        }
    }

    /// The timestamp for the next entry. While cluster time is untrusted, the log's own time continues. A clock that
    /// is wrong for a while therefore expires no record and leaves no trace.
    pub(crate) fn next_entry_time(&self, state: &Partition, cluster: &ClusterTime, now: BootTime) -> EntryTime {
        let time = cluster_time_for(state, cluster, now);
        if !Rule::ClockJumpIgnored.is_enforced() {
            return time.log_time.into();
        }
        if time.clock_jumped || state.expiry_paused() {
            // Until the log records the jump, this clock may hold the new time, if the node started after the jump.
            let without_jump = cluster.without_jump(now).filter(|_| !state.expiry_paused());
            let own = without_jump.unwrap_or_else(|| self.read(now));
            EntryTime { log_time: own.max(state.log_time()), ..time }
        } else {
            time
        }
    }

    /// The state machine has reached `time`. A node that started after a jump may have taken the wrong time from the
    /// cluster, so it resets to the entry that records the jump. A replica that was only disconnected keeps its clock,
    /// which is more recent than that entry.
    pub(crate) fn on_applied(&mut self, time: LogTime, expiry_paused: bool, now: BootTime) {
        if expiry_paused && !self.expiry_paused && self.unconfirmed {
            self.anchor = None;
        }
        self.expiry_paused = expiry_paused;
        self.advance_to(time, now);
        if self.read(now).since(time) <= CLOCK_JUMP_THRESHOLD {
            self.unconfirmed = false;
        }
    }

    /// The log's time at `now`; zero if unknown.
    pub(crate) fn read(&self, now: BootTime) -> LogTime {
        self.anchor.map_or(LogTime::ZERO, |(time, at)| time.after(now.since(at)))
    }

    /// Takes `time` as a lower bound. Every sample is a little old, so the one that gives the latest reading wins.
    fn advance_to(&mut self, time: LogTime, now: BootTime) {
        let is_stale = self.anchor.is_none_or(|(_, at)| now.since(at) >= RESYNC_AFTER);
        if time > LogTime::ZERO && (is_stale || time > self.read(now)) {
            self.unconfirmed |= time.since(self.read(now)) > CLOCK_JUMP_THRESHOLD;
            self.anchor = Some((time, now));
        }
    }

    /// Starts from the end of the log if nothing else is known.
    fn start_at(&mut self, time: LogTime, now: BootTime) {
        if self.anchor.is_none() {
            self.advance_to(time, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_advances_between_entries_even_if_they_apply_late() {
        let (mut clock, ms) = (LogClock::default(), |ms: u64| BootTime(5_000_000_000 + ms * 1_000_000));
        let stamp = |ms: i64| LogTime(1_000_000 + ms * 1_000);
        clock.start_at(stamp(0), ms(9));
        for n in 1..1_000 {
            // Stamped by the clock itself, applied 5 ms later.
            clock.advance_to(clock.read(ms(n * 10)), ms(n * 10 + 5));
        }
        assert_eq!(clock.read(ms(10_000)), stamp(9_991));
        clock.advance_to(stamp(10_000), ms(10_002));
        assert_eq!(clock.read(ms(20_002)), stamp(20_000), "an entry applied sooner is more accurate");
        clock.start_at(stamp(0), ms(8_000_000));
        assert_eq!(clock.read(ms(8_000_002)), stamp(8_000_000), "the end of the log is ignored once the clock runs");
    }

    #[test]
    fn a_jump_entry_resets_a_clock_that_was_not_confirmed() {
        let (mut clock, ms) = (LogClock::default(), |ms: u64| BootTime(5_000_000_000 + ms * 1_000_000));
        let (right, wrong) = (LogTime(1_000_000), LogTime(700_000_000_000));
        clock.advance_to(wrong, ms(0));
        clock.on_applied(right, true, ms(1));
        assert_eq!(clock.read(ms(1)), right);
        clock.on_applied(right, true, ms(2));
        assert_eq!(clock.read(ms(2)), right.after(Duration::from_millis(1)), "the clock continues from the entry");
    }

    #[test]
    fn a_replica_disconnected_during_a_jump_keeps_its_clock() {
        let (mut clock, ms) = (LogClock::default(), |ms: u64| BootTime(5_000_000_000 + ms * 1_000_000));
        let (begun, away) = (LogTime(700_000_000_000), Duration::from_secs(3_000));
        clock.on_applied(LogTime(1_000_000), false, ms(0));
        // As after a restart: the node was down for days, and the next entry confirms the new time.
        clock.advance_to(begun, ms(1));
        clock.on_applied(begun, false, ms(2));
        let later = ms(2) + away;
        clock.on_applied(begun.after(Duration::from_secs(300)), true, later);
        assert_eq!(
            clock.read(later),
            begun.after(away + Duration::from_millis(1)),
            "the clock is newer than the entry"
        );
    }
}
