//! A log's own time, carried on by this node's clock: what leaders go by while nobody knows whether cluster time is right (W5).

use std::time::Duration;

use quorate_proto::limits::TIME_LEAP;
use quorate_proto::time::{BootTime, LogTime};

/// Read off cluster time or the log anew after this long: this node's clock may run a little faster.
const ANEW: Duration = Duration::from_secs(3_600);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    /// The log's time, and when it was that.
    known: Option<(LogTime, BootTime)>,
    /// The log says that cluster time leapt, and not yet that somebody accepted it.
    doubted: bool,
    /// Cluster time set this clock forward by more than a leap, as after a start, and no entry has said yet that it is that late.
    unconfirmed: bool,
}

impl LogClock {
    /// It is at least this late: by cluster time that nobody doubts, or by an entry that was applied. That was stamped a little earlier,
    /// so whatever came soonest counts.
    pub(crate) fn learn(&mut self, time: LogTime, now: BootTime) {
        let old = self.known.is_none_or(|(_, at)| now.since(at) >= ANEW);
        if time > LogTime::ZERO && (old || time > self.read(now)) {
            self.unconfirmed |= time.since(self.read(now)) > TIME_LEAP;
            self.known = Some((time, now));
        }
    }

    /// The machine got as far as `time`; `doubted`: cluster time leapt before. Who hears of the leap only now, as it started since and the
    /// log was not read yet, may have learned the wrong time from the cluster. The entry that tells of it has the log's own. A replica that
    /// was only cut off keeps its clock: that is right, and the entry old.
    pub(crate) fn applied(&mut self, time: LogTime, doubted: bool, now: BootTime) {
        if doubted && !self.doubted && self.unconfirmed {
            self.known = None;
        }
        self.doubted = doubted;
        self.learn(time, now);
        if self.read(now).since(time) <= TIME_LEAP {
            self.unconfirmed = false;
        }
    }

    /// Nothing else is known since the start but where the log ends.
    pub(crate) fn begin(&mut self, time: LogTime, now: BootTime) {
        if self.known.is_none() {
            self.learn(time, now);
        }
    }

    /// The log's time at `now`; zero if nothing is known.
    pub(crate) fn read(&self, now: BootTime) -> LogTime {
        self.known.map_or(LogTime::ZERO, |(time, at)| time.after(now.since(at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_goes_on_between_entries_however_late_these_are_applied() {
        let (mut clock, ms) = (LogClock::default(), |ms: u64| BootTime(5_000_000_000 + ms * 1_000_000));
        let stamp = |ms: i64| LogTime(1_000_000 + ms * 1_000);
        clock.begin(stamp(0), ms(9));
        for n in 1..1_000 {
            // Stamped by the clock itself, applied 5 ms later.
            clock.learn(clock.read(ms(n * 10)), ms(n * 10 + 5));
        }
        assert_eq!(clock.read(ms(10_000)), stamp(9_991));
        clock.learn(stamp(10_000), ms(10_002));
        assert_eq!(clock.read(ms(20_002)), stamp(20_000), "an entry that came sooner is nearer to the truth");
        clock.begin(stamp(0), ms(8_000_000));
        assert_eq!(clock.read(ms(8_000_002)), stamp(8_000_000), "where the log ends says nothing any more");
    }

    #[test]
    fn who_hears_of_a_leap_only_from_the_log_forgets_what_the_cluster_said() {
        let (mut clock, ms) = (LogClock::default(), |ms: u64| BootTime(5_000_000_000 + ms * 1_000_000));
        let (right, wrong) = (LogTime(1_000_000), LogTime(700_000_000_000));
        clock.learn(wrong, ms(0));
        clock.applied(right, true, ms(1));
        assert_eq!(clock.read(ms(1)), right);
        clock.applied(right, true, ms(2));
        assert_eq!(clock.read(ms(2)), right.after(Duration::from_millis(1)), "it goes on from there");
    }

    #[test]
    fn who_was_cut_off_when_time_leapt_keeps_its_clock() {
        let (mut clock, ms) = (LogClock::default(), |ms: u64| BootTime(5_000_000_000 + ms * 1_000_000));
        let (begun, away) = (LogTime(700_000_000_000), Duration::from_secs(3_000));
        clock.applied(LogTime(1_000_000), false, ms(0));
        // As after a start: it was down for days, and the next record says that it is that late.
        clock.learn(begun, ms(1));
        clock.applied(begun, false, ms(2));
        let later = ms(2) + away;
        clock.applied(begun.after(Duration::from_secs(300)), true, later);
        assert_eq!(clock.read(later), begun.after(away + Duration::from_millis(1)), "not as old as the entry");
    }
}
