//! Conversions between durations and the ticks that raft-rs counts.

use std::time::Duration;

use quorate_proto::time::BootTime;

use super::config::{Mode, ReplicaConfig};

/// A vote is requested, flushed and answered within this time, unless the disk is slow.
const VOTE_DURATION: Duration = Duration::from_millis(60);

pub fn vote_ticks(cfg: &ReplicaConfig) -> usize {
    ticks_in(VOTE_DURATION, tick_of(cfg)).max(1)
}

pub fn tick_of(cfg: &ReplicaConfig) -> Duration {
    match cfg.mode {
        Mode::Governed => cfg.timing.tick,
        Mode::SelfElecting => cfg.timing.observer_tick,
    }
}

/// The time of the next tick. The ticks of all partitions of a node are aligned, so that their heartbeats share one
/// frame and wake the peer once.
pub fn tick_after(cfg: &ReplicaConfig, now: BootTime) -> BootTime {
    let (at, tick) = (now + tick_of(cfg), tick_of(cfg).as_nanos());
    let alignment = u64::try_from(tick / 2).unwrap_or(u64::MAX).max(1);
    match cfg.mode {
        Mode::Governed => BootTime(at.0.div_ceil(alignment).saturating_mul(alignment)),
        Mode::SelfElecting => at,
    }
}

/// The range `low..high` of election timeouts, in ticks.
#[derive(Clone, Copy)]
pub struct TimeoutBounds {
    pub low: usize,
    pub high: usize,
}

impl TimeoutBounds {
    pub fn clamp(self, ticks: usize) -> usize {
        ticks.clamp(self.low, self.high - 1)
    }

    /// Maps `ticks` to a timeout that is reserved for the voter of this `rank` (counted from 0). Timeouts of different
    /// voters are at least `gap` ticks apart, so that one candidate has its votes before the next one starts, and the
    /// vote is not split. Returns `ticks` if the range is too narrow for that.
    pub fn stagger(self, ticks: usize, gap: usize, (rank, voters): (usize, usize)) -> usize {
        let round = gap * voters;
        let rounds = (self.high - self.low).checked_div(round).unwrap_or(0);
        match ticks.saturating_sub(self.low).checked_rem(rounds) {
            Some(drawn) => self.low + drawn * round + gap * rank,
            None => ticks,
        }
    }
}

pub fn ticks_in(duration: Duration, tick: Duration) -> usize {
    usize::try_from(duration.as_nanos() / tick.as_nanos().max(1)).unwrap_or(usize::MAX)
}

pub fn election_bounds(cfg: &ReplicaConfig) -> TimeoutBounds {
    let (low, high) = match cfg.mode {
        Mode::Governed => (cfg.timing.election_min, cfg.timing.election_max),
        Mode::SelfElecting => (cfg.timing.observer_election_min, cfg.timing.observer_election_max),
    };
    let low = ticks_in(low, tick_of(cfg)).max(3);
    TimeoutBounds { low, high: ticks_in(high, tick_of(cfg)).max(low + 1) }
}

pub fn heartbeat_ticks(cfg: &ReplicaConfig) -> usize {
    let interval = match cfg.mode {
        Mode::Governed => cfg.timing.raft_heartbeat,
        // Six heartbeats fit into the shortest election timeout.
        Mode::SelfElecting => cfg.timing.observer_election_min / 6,
    };
    ticks_in(interval, tick_of(cfg)).clamp(1, election_bounds(cfg).low - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staggered_timeouts_keep_voters_apart() {
        let bounds = TimeoutBounds { low: 20, high: 40 };
        let all = |rank| (20..40).map(move |ticks| bounds.stagger(ticks, 3, (rank, 3)));
        for (one, other) in [(0, 1), (1, 2), (0, 2)] {
            assert!(all(one).all(|a| all(other).all(|b| a.abs_diff(b) >= 3)), "{one} and {other}");
        }
        assert!((0..3).flat_map(all).all(|ticks| (20..40).contains(&ticks)));
        assert!(all(1).any(|ticks| ticks != bounds.stagger(20, 3, (1, 3))), "the timeout is still random");
        assert_eq!(TimeoutBounds { low: 20, high: 25 }.stagger(23, 3, (1, 3)), 23, "the range is too narrow");
        assert_eq!(bounds.stagger(23, 3, (0, 0)), 23, "there are no voters");
    }
}
