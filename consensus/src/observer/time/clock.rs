//! Cluster time (protocol W5): the median of the observers' wall clocks.
//!
//! Each observer's wall clock is kept as its offset from this observer's `CLOCK_BOOTTIME`, so it advances between
//! tables and a step of one wall clock moves the median only as far as the others allow.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::ids::NodeId;
use quorate_proto::time::{BootTime, LogTime};

/// An observer that was silent for longer no longer takes part in the median. How far apart two clocks are does not change within
/// minutes because one host is down; and of the two that are left one may be wrong.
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
    /// `observer`'s wall clock showed `wall` just now.
    pub fn observe(&mut self, observer: NodeId, wall: LogTime, now: BootTime) {
        self.offsets.insert(observer, (wall.0.saturating_sub(micros(now)), now));
    }

    /// What data nodes are told: nothing (zero) until a majority's clocks are known. One clock alone may be any.
    pub fn published(&self, now: BootTime, observers: usize) -> LogTime {
        if self.offsets.len() * 2 > observers {
            self.read(now)
        } else {
            LogTime::ZERO
        }
    }

    /// Cluster time now; of two clocks the earlier one.
    pub fn read(&self, now: BootTime) -> LogTime {
        let mut readings: Vec<LogTime> = self.readings(now).collect();
        readings.sort_unstable();
        readings.get(readings.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// The same, if a majority's clocks are less than a leap away from it.
    pub fn agreed(&self, now: BootTime, observers: usize) -> Option<LogTime> {
        let time = self.read(now);
        (self.readings(now).filter(|reading| !reading.is_leap_from(time)).count() * 2 > observers).then_some(time)
    }

    /// What `observer`'s clock shows now.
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
    fn cluster_time_is_the_median_and_goes_on_between_tables() {
        let mut clock = ClusterClock::default();
        let at = BootTime(5_000_000_000);
        clock.observe(NodeId(1), LogTime(1_000_000), at);
        assert_eq!(clock.read(at + Duration::from_secs(1)), LogTime(2_000_000));
        clock.observe(NodeId(2), LogTime(1_500_000), at);
        clock.observe(NodeId(3), LogTime(900_000_000_000), at);
        assert_eq!(clock.read(at), LogTime(1_500_000), "one wild clock does not move it");
        let later = at + Duration::from_secs(600);
        for observer in [2, 3] {
            clock.observe(NodeId(observer), LogTime(if observer == 2 { 601_500_000 } else { 900_600_000_000 }), later);
        }
        assert_eq!(clock.read(later), LogTime(601_000_000 + 500_000), "nor when another one has been down for minutes");
    }

    #[test]
    fn one_clock_alone_is_not_told() {
        let (mut clock, at) = (ClusterClock::default(), BootTime(5_000_000_000));
        clock.observe(NodeId(1), LogTime(1_000_000), at);
        assert_eq!(clock.published(at, 3), LogTime::ZERO);
        clock.observe(NodeId(2), LogTime(1_500_000), at);
        assert_eq!(clock.published(at, 3), LogTime(1_000_000));
    }
}
