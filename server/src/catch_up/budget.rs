//! A budget of bytes a second. Who wants to spend takes a turn and waits until all before it are served; the rate may change
//! meanwhile.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proto::time::BootTime;

/// One answer has the bytes of so long, unless the pace allows more.
pub(super) const BURST: Duration = Duration::from_millis(1);
/// Whoever waits looks again after this long: the rate may have changed.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// No bound.
pub(super) const UNBOUNDED: u64 = u64::MAX;

/// A place in the line: bytes that go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Turn(u64);

#[derive(Debug)]
struct Line {
    rate: u64,
    /// One answer has the bytes of so long.
    burst: Duration,
    /// Bytes asked for since the start.
    asked: u64,
    /// Bytes whose time has come.
    served: u64,
    at: BootTime,
    last_asked: BootTime,
}

/// See the module. Asked from any thread; nobody holds it for longer than a few instructions.
#[derive(Debug)]
pub(super) struct Budget {
    /// The user's bound, bytes a second.
    most: u64,
    line: Mutex<Line>,
}

impl Budget {
    /// At most so many bytes a second; 0 = no bound of its own.
    pub fn new(most: u64) -> Self {
        let most = if most == 0 { UNBOUNDED } else { most };
        let line =
            Line { rate: most, burst: BURST, asked: 0, served: 0, at: BootTime::ZERO, last_asked: BootTime::ZERO };
        Self { most, line: Mutex::new(line) }
    }

    fn line(&self, now: BootTime) -> MutexGuard<'_, Line> {
        // Every critical section leaves it whole.
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        line.served = match line.rate {
            UNBOUNDED => line.asked,
            rate => {
                let served = line.served.saturating_add(bytes_in(rate, now.since(line.at)));
                // What was not spent can be spent later, as timers wake late; but hardly more than a burst, or readers that were held up
                // make up for it just when publishing does.
                served.min(line.asked.saturating_add(bytes_in(rate, line.burst * 6 / 5)))
            }
        };
        line.at = line.at.max(now);
        line
    }

    /// Bytes a second from now on, within the user's bound, and those of how long at once.
    pub fn set(&self, now: BootTime, rate: u64, burst: Duration) {
        let mut line = self.line(now);
        (line.rate, line.burst) = (rate.min(self.most), burst);
    }

    /// Takes a turn for `bytes`.
    pub fn ask(&self, now: BootTime, bytes: u64) -> Turn {
        let mut line = self.line(now);
        let turn = Turn(line.asked);
        line.last_asked = now;
        line.asked = line.asked.saturating_add(bytes);
        turn
    }

    /// How long to wait before asking again; `None`: go.
    pub fn wait(&self, now: BootTime, turn: Turn) -> Option<Duration> {
        let line = self.line(now);
        let first = turn.0.checked_sub(line.served).filter(|first| *first > 0 && line.rate != UNBOUNDED)?;
        let nanos = u128::from(first) * 1_000_000_000 / u128::from(line.rate.max(1));
        Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX).max(1)).min(LOOK_AGAIN))
    }

    /// Whoever asked for so many has gone before his turn.
    pub fn give_up(&self, now: BootTime, bytes: u64) {
        let mut line = self.line(now);
        line.served = line.served.saturating_add(bytes).min(line.asked);
    }

    /// So many bytes at once are no burst at the present rate. Readers that are far away ask seldom, and need more at once to come near it.
    pub fn burst(&self, now: BootTime) -> usize {
        let line = self.line(now);
        let span = line.burst.max(now.since(line.last_asked) / 4 * 3);
        usize::try_from(bytes_in(line.rate, span)).unwrap_or(usize::MAX)
    }

    /// Bytes asked for since the start.
    pub fn asked(&self) -> u64 {
        self.line.lock().unwrap_or_else(PoisonError::into_inner).asked
    }
}

fn bytes_in(rate: u64, span: Duration) -> u64 {
    u64::try_from(u128::from(rate) * span.as_nanos() / 1_000_000_000).unwrap_or(u64::MAX)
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
        budget.set(now, UNBOUNDED, BURST);
        budget.ask(now, 1_000_000);
        let turn = budget.ask(now, 1);
        assert!(budget.wait(now, turn).is_some(), "the user's bound holds");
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
        assert_eq!(read(Duration::from_micros(100)).0, 20_000);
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
        let budget = Budget::new(0);
        let now = BootTime(1_000_000_000);
        let free = budget.ask(now, u64::MAX / 4);
        assert_eq!(budget.wait(now, free), None);
        budget.set(now, 1_000, BURST);
        let (first, second) = (budget.ask(now, 10_000), budget.ask(now, 10_000));
        assert_eq!(budget.wait(now, first), None);
        assert_eq!(budget.wait(now, second), Some(LOOK_AGAIN));
        let later = now + Duration::from_secs(1);
        assert!(budget.wait(later, second).is_some());
        budget.set(later, 10_000, BURST);
        let went = passed(&budget, later, second);
        assert!((Duration::from_millis(880)..=Duration::from_secs(1)).contains(&went.since(later)), "{went}");
    }
}
