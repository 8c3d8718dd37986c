//! A FIFO rate limiter in bytes per second. The rate may change while callers wait.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proto::time::BootTime;

/// Unused budget accumulates for this long, because timers fire late. It also sizes one response.
const BURST: Duration = Duration::from_millis(4);
/// A waiting caller checks again after this long, in case the rate has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A position in the queue: the number of bytes that were requested earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Turn(u64);

#[derive(Debug, Default)]
struct Line {
    rate: u64,
    /// Bytes requested since the start.
    asked: u64,
    /// Bytes that the rate has allowed since the start.
    served: u64,
    at: BootTime,
    last_asked: BootTime,
}

/// A rate limiter that any thread may use.
#[derive(Debug)]
pub(super) struct Budget {
    line: Mutex<Line>,
}

impl Budget {
    /// `rate` is in bytes per second.
    pub fn new(rate: u64) -> Self {
        Self { line: Mutex::new(Line { rate, ..Line::default() }) }
    }

    /// Locks the state and advances it to `now`.
    fn line(&self, now: BootTime) -> MutexGuard<'_, Line> {
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        let served = line.served.saturating_add(bytes_in(line.rate, now.since(line.at)));
        line.served = served.min(line.asked.saturating_add(bytes_in(line.rate, BURST)));
        line.at = line.at.max(now);
        line
    }

    /// Changes the rate, also for callers that are already waiting.
    pub fn set_rate(&self, now: BootTime, rate: u64) {
        self.line(now).rate = rate;
    }

    /// Queues a request for `bytes`.
    pub fn ask(&self, now: BootTime, bytes: u64) -> Turn {
        let mut line = self.line(now);
        let turn = Turn(line.asked);
        line.last_asked = now;
        line.asked = line.asked.saturating_add(bytes);
        turn
    }

    /// How long to sleep before calling this again, or `None` if the request may proceed.
    pub fn wait(&self, now: BootTime, turn: Turn) -> Option<Duration> {
        let line = self.line(now);
        let ahead = turn.0.checked_sub(line.served).filter(|ahead| *ahead > 0)?;
        let nanos = u128::from(ahead) * 1_000_000_000 / u128::from(line.rate.max(1));
        Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX).max(1)).min(RECHECK_INTERVAL))
    }

    /// Cancels a queued request for `bytes`, so that later requests do not wait for it.
    pub fn give_up(&self, now: BootTime, bytes: u64) {
        let mut line = self.line(now);
        line.served = line.served.saturating_add(bytes).min(line.asked);
    }

    /// The size for the next response. It grows with the time since the last request, so that a consumer with a long
    /// round trip still gets most of the rate.
    pub fn burst(&self, now: BootTime) -> usize {
        let line = self.line(now);
        let duration = BURST.max(now.since(line.last_asked) / 4 * 3);
        usize::try_from(bytes_in(line.rate, duration)).unwrap_or(usize::MAX)
    }

    /// Bytes requested since the start.
    #[cfg(test)]
    pub fn asked(&self) -> u64 {
        self.line.lock().unwrap_or_else(PoisonError::into_inner).asked
    }
}

fn bytes_in(rate: u64, duration: Duration) -> u64 {
    u64::try_from(u128::from(rate).saturating_mul(duration.as_nanos()) / 1_000_000_000).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(budget: &Budget, mut now: BootTime, turn: Turn) -> BootTime {
        while let Some(wait) = budget.wait(now, turn) {
            now += wait;
        }
        now
    }

    #[test]
    fn spending_never_passes_the_rate_by_more_than_what_was_saved() {
        let budget = Budget::new(1_000_000);
        let start = BootTime(5_000_000_000);
        let mut now = start;
        for _ in 0..1_000 {
            let turn = budget.ask(now, 1_000);
            now = passed(&budget, now, turn);
        }
        let took = now.since(start);
        assert!((Duration::from_millis(970)..=Duration::from_secs(1)).contains(&took), "{took:?}");
        assert_eq!(budget.asked(), 1_000_000);
    }

    #[test]
    fn a_reader_near_by_gets_short_answers_and_one_far_away_still_most_of_the_rate() {
        let read = |round_trip: Duration| {
            let (budget, start) = (Budget::new(20_000_000), BootTime(5_000_000_000));
            let (mut now, mut answer) = (start, 0);
            while now.since(start) < Duration::from_secs(5) {
                answer = budget.burst(now).min(1 << 20) as u64;
                now = passed(&budget, now, budget.ask(now, answer)) + round_trip;
            }
            (answer, budget.asked() / 5)
        };
        assert_eq!(read(Duration::from_micros(100)).0, 80_000);
        assert!(read(Duration::from_millis(30)).1 >= 14_000_000);
    }

    #[test]
    fn nobody_waits_for_the_bytes_of_one_who_has_gone() {
        let budget = Budget::new(1_000);
        let now = BootTime(1_000_000_000);
        let first = budget.ask(now, 1_000);
        assert_eq!(budget.wait(now, first), None);
        budget.ask(now, 1_000_000);
        let last = budget.ask(now, 1_000);
        assert!(budget.wait(now + Duration::from_secs(2), last).is_some());
        budget.give_up(now, 1_000_000);
        assert_eq!(budget.wait(now + Duration::from_secs(1), last), None);
    }

    #[test]
    fn who_waits_goes_sooner_when_the_rate_rises_and_in_turn() {
        let budget = Budget::new(1_000);
        let now = BootTime(1_000_000_000);
        let (first, second) = (budget.ask(now, 10_000), budget.ask(now, 10_000));
        assert_eq!(budget.wait(now, first), None);
        assert_eq!(budget.wait(now, second), Some(RECHECK_INTERVAL));
        let later = now + Duration::from_secs(1);
        assert!(budget.wait(later, second).is_some());
        budget.set_rate(later, 10_000);
        let went = passed(&budget, later, second);
        assert!((Duration::from_millis(880)..=Duration::from_secs(1)).contains(&went.since(later)), "{went}");
    }
}
