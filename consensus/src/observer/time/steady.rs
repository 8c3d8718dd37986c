//! Steady time (W5): what cluster time would be without the leaps that nobody accepted.
//!
//! A node that runs sees a leap by its own clock. One that starts afterwards could not tell it from having been down for so long,
//! so its first lease tells it this time beside the other. Each observer carries it on by its `CLOCK_BOOTTIME`, also from one
//! start to the next, and a majority overrules one whose host booted, or stood still, or missed an acceptance.

use std::time::Duration;

use quorate_proto::ids::NodeId;
use quorate_proto::time::{BootTime, LogTime};

use crate::observer::time::clock::ClusterClock;

/// What is kept for the next start may be off by so much.
const KEPT_WITHIN: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub(in crate::observer) struct SteadyTime {
    me: NodeId,
    observers: usize,
    /// What each observer takes it to be.
    clocks: ClusterClock,
    kept: Option<(LogTime, BootTime)>,
}

impl SteadyTime {
    /// `kept`: what [`Self::follow`] returned last on this boot of the host.
    pub(in crate::observer) fn new(me: NodeId, observers: usize, kept: Option<(LogTime, BootTime)>, now: BootTime) -> Self {
        // An image of the host that was put back has the same boot, and an earlier clock.
        let kept = kept.filter(|(_, at)| *at <= now);
        let mut clocks = ClusterClock::default();
        if let Some((time, at)) = kept {
            clocks.observe(me, time.after(now.since(at)), now);
        }
        Self { me, observers, clocks, kept }
    }

    /// Another observer's table came; zero: it knows none.
    pub(in crate::observer) fn heard(&mut self, observer: NodeId, time: LogTime, now: BootTime) {
        if time != LogTime::ZERO {
            self.clocks.observe(observer, time, now);
        }
    }

    /// Goes with the `walls` unless they leapt; `accepted` is when an operator last said that they are right. Returns what is
    /// to be kept for the next start, if that changed.
    pub(in crate::observer) fn follow(
        &mut self,
        walls: &ClusterClock,
        accepted: LogTime,
        now: BootTime,
    ) -> Option<(LogTime, BootTime)> {
        let (own, agreed) = (self.clocks.of(self.me, now), self.clocks.agreed(now, self.observers));
        // Its own is not set by the others' without need: what they say is always a little old.
        let own = own.filter(|own| !agreed.is_some_and(|agreed| own.is_leap_from(agreed)));
        // After a boot one other's word is enough: a false alarm costs less than a leap that is forgotten.
        let steady = own.or(Some(self.clocks.read(now)).filter(|heard| *heard != LogTime::ZERO));
        let accepted = Some(walls.told(now, self.observers)).filter(|wall| wall.is_just_after(accepted));
        let wall = walls.agreed(now, self.observers).filter(|wall| !steady.is_some_and(|s| wall.is_leap_from(s)));
        let time = accepted.or(wall).or(steady)?;
        self.clocks.observe(self.me, time, now);
        let kept = self.kept.map(|(kept, at)| kept.after(now.since(at)));
        if kept.is_some_and(|kept| kept.since(time).max(time.since(kept)) <= KEPT_WITHIN) {
            return None;
        }
        self.kept = Some((time, now));
        self.kept
    }

    /// What this observer takes it to be; zero: it knows none.
    pub(in crate::observer) fn own(&self, now: BootTime) -> LogTime {
        self.clocks.of(self.me, now).unwrap_or_default()
    }

    /// What data nodes are told: what a majority agrees on, and its own until a majority was heard. Else zero.
    pub(in crate::observer) fn told(&self, now: BootTime) -> LogTime {
        let unheard = self.clocks.told(now, self.observers) == LogTime::ZERO;
        self.clocks.agreed(now, self.observers).unwrap_or(if unheard { self.own(now) } else { LogTime::ZERO })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;
    const ALL: [usize; 3] = [0, 1, 2];

    /// Three observers on hosts that booted at the same moment.
    struct Site {
        now: BootTime,
        /// By how many seconds each wall clock is wrong.
        off: [i64; 3],
        accepted: LogTime,
        observers: [(ClusterClock, SteadyTime); 3],
    }

    impl Site {
        fn new() -> Self {
            let now = BootTime(5_000_000_000);
            let observers = ALL.map(|n| (ClusterClock::default(), SteadyTime::new(NodeId(n as u64), 3, None, now)));
            let mut site = Self { now, off: [0; 3], accepted: LogTime::ZERO, observers };
            site.talk(&ALL);
            site
        }

        fn time(&self, off: i64) -> LogTime {
            LogTime((20_000 * DAY + off) * 1_000_000).after(self.now.since(BootTime::ZERO))
        }

        /// A few rounds among those that are up.
        fn talk(&mut self, up: &[usize]) {
            for from in up.repeat(3) {
                let (wall, now) = (self.time(self.off[from]), self.now);
                let (walls, steady) = &mut self.observers[from];
                walls.observe(NodeId(from as u64), wall, now);
                steady.follow(walls, self.accepted, now);
                let own = steady.own(now);
                for to in up {
                    self.observers[*to].0.observe(NodeId(from as u64), wall, now);
                    self.observers[*to].1.heard(NodeId(from as u64), own, now);
                }
            }
        }

        fn start(&mut self, n: usize, booted: bool) {
            let kept = self.observers[n].1.kept.filter(|_| !booted);
            self.observers[n] = (ClusterClock::default(), SteadyTime::new(NodeId(n as u64), 3, kept, self.now));
        }

        fn told(&self) -> [LogTime; 3] {
            ALL.map(|n| self.observers[n].1.told(self.now))
        }
    }

    #[test]
    fn it_follows_steps_that_are_no_leap_and_stays_behind_others_until_they_are_accepted() {
        let mut site = Site::new();
        for (off, steady) in [(240, 240), (480, 480), (DAY, 480), (-DAY, 480), (500, 500), (8 * DAY, 500)] {
            site.off = [off; 3];
            site.talk(&ALL);
            assert_eq!(site.told(), [site.time(steady); 3], "{off}");
        }
        site.accepted = site.time(8 * DAY);
        site.talk(&ALL);
        assert_eq!(site.told(), [site.time(8 * DAY); 3]);
        site.off = [0; 3];
        site.talk(&ALL);
        assert_eq!(site.told(), [site.time(8 * DAY); 3], "the next leap is another one");
    }

    #[test]
    fn clocks_that_are_set_while_every_observer_is_down_are_told_from_a_day_off() {
        for off in [0, 8 * DAY, -DAY] {
            let mut site = Site::new();
            site.now += Duration::from_secs(2 * 86_400);
            site.off = [off; 3];
            for n in ALL {
                site.start(n, false);
            }
            assert_eq!(site.told(), [site.time(0); 3], "{off}: before anybody was heard");
            site.talk(&ALL);
            assert_eq!(site.told(), [site.time(0); 3], "{off}");
        }
    }

    #[test]
    fn hosts_that_boot_one_after_the_other_learn_of_a_leap_from_the_rest() {
        let mut site = Site::new();
        site.off = [DAY; 3];
        for n in ALL {
            site.start(n, true);
            site.talk(&[n, (n + 1) % 3]);
        }
        site.talk(&ALL);
        assert_eq!(site.told(), [site.time(0); 3]);
    }

    #[test]
    fn one_that_missed_the_acceptance_raises_no_alarm_and_is_overruled() {
        let mut site = Site::new();
        site.off = [DAY; 3];
        site.talk(&ALL);
        site.accepted = site.time(DAY);
        site.talk(&[0, 1]);
        site.now += Duration::from_secs(3_600);
        site.start(2, false);
        site.talk(&[1, 2]);
        assert_eq!(site.told(), [site.time(DAY), site.time(DAY), LogTime::ZERO]);
        site.talk(&ALL);
        assert_eq!(site.observers[2].1.own(site.now), site.time(DAY));
    }

    #[test]
    fn one_wild_clock_is_never_taken_for_it() {
        let mut site = Site::new();
        site.off = [-DAY, 0, 0];
        for n in ALL {
            site.start(n, true);
        }
        site.talk(&[0, 1]);
        assert_eq!(site.told(), [LogTime::ZERO; 3]);
        site.talk(&ALL);
        assert_eq!(site.told(), [site.time(0); 3]);
    }
}
