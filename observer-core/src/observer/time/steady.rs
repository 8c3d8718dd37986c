//! Steady time: cluster time without the clock jumps that no operator has accepted (protocol W5).
//!
//! A running data node detects a jump with its monotonic clock. A node that starts later cannot tell a jump from
//! downtime, so its first lease also carries steady time. Each observer advances steady time with `CLOCK_BOOTTIME`,
//! also across restarts. A majority overrules an observer whose host rebooted or was paused, or that missed an
//! acceptance.

use std::time::Duration;

use quorate_proto::ids::NodeId;
use quorate_proto::time::{BootTime, LogTime};

use super::clock::ClusterClock;

/// The saved value is rewritten when it is off by more than this.
const SAVE_TOLERANCE: Duration = Duration::from_secs(10);

/// One observer's estimate of steady time.
#[derive(Debug)]
pub struct SteadyTime {
    me: NodeId,
    observers: usize,
    /// The estimate of each observer.
    clocks: ClusterClock,
    saved: Option<(LogTime, BootTime)>,
}

impl SteadyTime {
    /// `saved` is the last value that [`Self::advance`] returned on this boot of the host.
    pub fn new(me: NodeId, observers: usize, saved: Option<(LogTime, BootTime)>, now: BootTime) -> Self {
        // A host that was rolled back to a snapshot has the same boot ID and an earlier clock.
        let saved = saved.filter(|(_, at)| *at <= now);
        let mut clocks = ClusterClock::default();
        if let Some((time, at)) = saved {
            clocks.observe(me, time.after(now.since(at)), now);
        }
        Self { me, observers, clocks, saved }
    }

    /// Records the estimate of another observer. Zero means that it has none.
    pub fn observe(&mut self, observer: NodeId, time: LogTime, now: BootTime) {
        if time != LogTime::ZERO {
            self.clocks.observe(observer, time, now);
        }
    }

    /// Follows the wall clocks unless they jumped. `accepted` is the time of the last acceptance by an operator.
    /// Returns the value to save for the next start, if it changed.
    pub fn advance(
        &mut self,
        wall_clocks: &ClusterClock,
        accepted: LogTime,
        now: BootTime,
    ) -> Option<(LogTime, BootTime)> {
        let (own, agreed) = (self.clocks.reading_of(self.me, now), self.clocks.agreed(now, self.observers));
        // Prefer the own estimate, because those of the others are always slightly stale.
        let own = own.filter(|own| !agreed.is_some_and(|agreed| own.is_clock_jump_from(agreed)));
        // After a reboot, one peer's estimate suffices. A false alarm costs less than a missed jump.
        let steady = own.or(Some(self.clocks.read(now)).filter(|median| *median != LogTime::ZERO));
        let accepted = Some(wall_clocks.published(now, self.observers)).filter(|wall| wall.is_just_after(accepted));
        let wall =
            wall_clocks.agreed(now, self.observers).filter(|wall| !steady.is_some_and(|s| wall.is_clock_jump_from(s)));
        let time = accepted.or(wall).or(steady)?;
        self.clocks.observe(self.me, time, now);
        let saved = self.saved.map(|(saved, at)| saved.after(now.since(at)));
        if saved.is_some_and(|saved| saved.since(time).max(time.since(saved)) <= SAVE_TOLERANCE) {
            return None;
        }
        self.saved = Some((time, now));
        self.saved
    }

    /// This observer's estimate, or zero if it has none.
    pub fn own(&self, now: BootTime) -> LogTime {
        self.clocks.reading_of(self.me, now).unwrap_or_default()
    }

    /// The time that is sent to data nodes: the majority's estimate, or the own one until a majority has reported. It
    /// is zero if the estimates disagree.
    pub fn published(&self, now: BootTime) -> LogTime {
        let no_majority = self.clocks.published(now, self.observers) == LogTime::ZERO;
        self.clocks.agreed(now, self.observers).unwrap_or(if no_majority { self.own(now) } else { LogTime::ZERO })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;
    const ALL: [usize; 3] = [0, 1, 2];

    /// Three observers on hosts that booted at the same moment.
    struct Cluster {
        now: BootTime,
        /// By how many seconds each wall clock is wrong.
        offsets_s: [i64; 3],
        accepted: LogTime,
        observers: [(ClusterClock, SteadyTime); 3],
    }

    impl Cluster {
        fn new() -> Self {
            let now = BootTime(5_000_000_000);
            let observers = ALL.map(|n| (ClusterClock::default(), SteadyTime::new(NodeId(n as u64), 3, None, now)));
            let mut cluster = Self { now, offsets_s: [0; 3], accepted: LogTime::ZERO, observers };
            cluster.gossip(&ALL);
            cluster
        }

        fn time(&self, offset_s: i64) -> LogTime {
            LogTime((20_000 * DAY + offset_s) * 1_000_000).after(self.now.since(BootTime::ZERO))
        }

        /// Runs a few gossip rounds among the observers in `up`.
        fn gossip(&mut self, up: &[usize]) {
            for from in up.repeat(3) {
                let (wall, now) = (self.time(self.offsets_s[from]), self.now);
                let (wall_clocks, steady) = &mut self.observers[from];
                wall_clocks.observe(NodeId(from as u64), wall, now);
                steady.advance(wall_clocks, self.accepted, now);
                let own = steady.own(now);
                for to in up {
                    self.observers[*to].0.observe(NodeId(from as u64), wall, now);
                    self.observers[*to].1.observe(NodeId(from as u64), own, now);
                }
            }
        }

        fn start(&mut self, n: usize, booted: bool) {
            let saved = self.observers[n].1.saved.filter(|_| !booted);
            self.observers[n] = (ClusterClock::default(), SteadyTime::new(NodeId(n as u64), 3, saved, self.now));
        }

        fn published(&self) -> [LogTime; 3] {
            ALL.map(|n| self.observers[n].1.published(self.now))
        }
    }

    #[test]
    fn steady_time_follows_small_steps_and_ignores_jumps_until_accepted() {
        let mut cluster = Cluster::new();
        for (offset_s, steady) in [(240, 240), (480, 480), (DAY, 480), (-DAY, 480), (500, 500), (8 * DAY, 500)] {
            cluster.offsets_s = [offset_s; 3];
            cluster.gossip(&ALL);
            assert_eq!(cluster.published(), [cluster.time(steady); 3], "{offset_s}");
        }
        cluster.accepted = cluster.time(8 * DAY);
        cluster.gossip(&ALL);
        assert_eq!(cluster.published(), [cluster.time(8 * DAY); 3]);
        cluster.offsets_s = [0; 3];
        cluster.gossip(&ALL);
        assert_eq!(cluster.published(), [cluster.time(8 * DAY); 3], "the next jump needs its own acceptance");
    }

    #[test]
    fn a_jump_while_all_observers_are_down_is_distinguished_from_downtime() {
        for offset_s in [0, 8 * DAY, -DAY] {
            let mut cluster = Cluster::new();
            cluster.now += Duration::from_secs(2 * 86_400);
            cluster.offsets_s = [offset_s; 3];
            for n in ALL {
                cluster.start(n, false);
            }
            assert_eq!(cluster.published(), [cluster.time(0); 3], "{offset_s}: before any gossip");
            cluster.gossip(&ALL);
            assert_eq!(cluster.published(), [cluster.time(0); 3], "{offset_s}");
        }
    }

    #[test]
    fn rebooted_hosts_learn_of_a_jump_from_the_other_observers() {
        let mut cluster = Cluster::new();
        cluster.offsets_s = [DAY; 3];
        for n in ALL {
            cluster.start(n, true);
            cluster.gossip(&[n, (n + 1) % 3]);
        }
        cluster.gossip(&ALL);
        assert_eq!(cluster.published(), [cluster.time(0); 3]);
    }

    #[test]
    fn an_observer_that_missed_the_acceptance_is_overruled_without_an_alarm() {
        let mut cluster = Cluster::new();
        cluster.offsets_s = [DAY; 3];
        cluster.gossip(&ALL);
        cluster.accepted = cluster.time(DAY);
        cluster.gossip(&[0, 1]);
        cluster.now += Duration::from_secs(3_600);
        cluster.start(2, false);
        cluster.gossip(&[1, 2]);
        assert_eq!(cluster.published(), [cluster.time(DAY), cluster.time(DAY), LogTime::ZERO]);
        cluster.gossip(&ALL);
        assert_eq!(cluster.observers[2].1.own(cluster.now), cluster.time(DAY));
    }

    #[test]
    fn one_wrong_clock_never_becomes_steady_time() {
        let mut cluster = Cluster::new();
        cluster.offsets_s = [-DAY, 0, 0];
        for n in ALL {
            cluster.start(n, true);
        }
        cluster.gossip(&[0, 1]);
        assert_eq!(cluster.published(), [LogTime::ZERO; 3]);
        cluster.gossip(&ALL);
        assert_eq!(cluster.published(), [cluster.time(0); 3]);
    }
}
