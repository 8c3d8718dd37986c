//! Cluster time: the median of the observers' wall clocks (protocol W5).
//!
//! Each wall clock is stored as its offset from this observer's `CLOCK_BOOTTIME`. It therefore advances between gossip
//! messages, and a step of one wall clock moves the median only within the range of the others.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::ids::NodeId;
use quorate_proto::time::{BootTime, LogTime};

/// An observer that has been silent for longer is left out of the median. The limit is long because offsets change
/// slowly, and because one of the two remaining clocks may be wrong.
const MAX_SILENCE: Duration = Duration::from_secs(24 * 3_600);

/// The observers' wall clocks.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock {
    offsets: BTreeMap<NodeId, (i64, BootTime)>,
}

fn micros(at: BootTime) -> i64 {
    i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX)
}

impl ClusterClock {
    /// Records that the wall clock of `observer` reads `wall` now.
    pub fn observe(&mut self, observer: NodeId, wall: LogTime, now: BootTime) {
        self.offsets.insert(observer, (wall.0.saturating_sub(micros(now)), now));
    }

    /// The time that is sent to data nodes. It is zero until a majority of the clocks is known, because a single clock
    /// may be arbitrarily wrong.
    pub fn published(&self, now: BootTime, observers: usize) -> LogTime {
        if self.offsets.len() * 2 > observers {
            self.read(now)
        } else {
            LogTime::ZERO
        }
    }

    /// The current cluster time. With two clocks it is the earlier one.
    pub fn read(&self, now: BootTime) -> LogTime {
        let mut readings: Vec<LogTime> = self.readings(now).collect();
        readings.sort_unstable();
        readings.get(readings.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// Cluster time, if a majority of the clocks is within the clock-jump threshold of it.
    pub fn agreed(&self, now: BootTime, observers: usize) -> Option<LogTime> {
        let time = self.read(now);
        (self.readings(now).filter(|reading| !reading.is_clock_jump_from(time)).count() * 2 > observers).then_some(time)
    }

    /// The current reading of the clock of `observer`.
    pub fn reading_of(&self, observer: NodeId, now: BootTime) -> Option<LogTime> {
        self.offsets.get(&observer).map(|(offset, _)| LogTime(micros(now).saturating_add(*offset)))
    }

    fn readings(&self, now: BootTime) -> impl Iterator<Item = LogTime> + '_ {
        let fresh = self.offsets.iter().filter(move |(_, (_, at))| now.since(*at) <= MAX_SILENCE);
        fresh.filter_map(move |(observer, _)| self.reading_of(*observer, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_time_is_the_median_and_advances_between_gossip_messages() {
        let mut clock = ClusterClock::default();
        let at = BootTime(5_000_000_000);
        clock.observe(NodeId(1), LogTime(1_000_000), at);
        assert_eq!(clock.read(at + Duration::from_secs(1)), LogTime(2_000_000));
        clock.observe(NodeId(2), LogTime(1_500_000), at);
        clock.observe(NodeId(3), LogTime(900_000_000_000), at);
        assert_eq!(clock.read(at), LogTime(1_500_000), "one wrong clock does not move the median");
        let later = at + Duration::from_secs(600);
        for observer in [2, 3] {
            clock.observe(NodeId(observer), LogTime(if observer == 2 { 601_500_000 } else { 900_600_000_000 }), later);
        }
        assert_eq!(
            clock.read(later),
            LogTime(601_000_000 + 500_000),
            "not even when another observer is down for minutes"
        );
    }

    #[test]
    fn time_is_not_published_from_a_single_clock() {
        let (mut clock, at) = (ClusterClock::default(), BootTime(5_000_000_000));
        clock.observe(NodeId(1), LogTime(1_000_000), at);
        assert_eq!(clock.published(at, 3), LogTime::ZERO);
        clock.observe(NodeId(2), LogTime(1_500_000), at);
        assert_eq!(clock.published(at, 3), LogTime(1_000_000));
    }
}
