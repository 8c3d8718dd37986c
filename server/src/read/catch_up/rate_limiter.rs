//! A FIFO rate limiter in bytes per second. The rate may change while callers wait.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::time::BootTime;

/// Unused budget accumulates for this long, because timers fire late. It also sizes one response.
const BURST: Duration = Duration::from_millis(4);
/// A waiting caller checks again after this long, in case the rate has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A position in the queue: the number of bytes that were requested earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueuePosition(u64);

#[derive(Debug, Default)]
struct State {
    rate: u64,
    /// Bytes requested since the start.
    requested: u64,
    /// Bytes that the rate has allowed since the start.
    granted: u64,
    updated_at: BootTime,
    last_request: BootTime,
}

/// A rate limiter that any thread may use.
#[derive(Debug)]
pub(super) struct RateLimiter {
    state: Mutex<State>,
}

impl RateLimiter {
    /// `rate` is in bytes per second.
    pub fn new(rate: u64) -> Self {
        Self { state: Mutex::new(State { rate, ..State::default() }) }
    }

    /// Locks the state and advances it to `now`.
    fn state(&self, now: BootTime) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let served = state.granted.saturating_add(bytes_in(state.rate, now.since(state.updated_at)));
        state.granted = served.min(state.requested.saturating_add(bytes_in(state.rate, BURST)));
        state.updated_at = state.updated_at.max(now);
        state
    }

    /// Changes the rate, also for callers that are already waiting.
    pub fn set_rate(&self, now: BootTime, rate: u64) {
        self.state(now).rate = rate;
    }

    /// Queues a request for `bytes`.
    pub fn request(&self, now: BootTime, bytes: u64) -> QueuePosition {
        let mut state = self.state(now);
        let position = QueuePosition(state.requested);
        state.last_request = now;
        state.requested = state.requested.saturating_add(bytes);
        position
    }

    /// How long to sleep before calling this again, or `None` if the request may proceed.
    pub fn delay(&self, now: BootTime, position: QueuePosition) -> Option<Duration> {
        let state = self.state(now);
        let ahead = position.0.checked_sub(state.granted).filter(|ahead| *ahead > 0)?;
        let nanos = u128::from(ahead) * 1_000_000_000 / u128::from(state.rate.max(1));
        Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX).max(1)).min(RECHECK_INTERVAL))
    }

    /// Cancels a queued request for `bytes`, so that later requests do not wait for it.
    pub fn cancel(&self, now: BootTime, bytes: u64) {
        let mut state = self.state(now);
        state.granted = state.granted.saturating_add(bytes).min(state.requested);
    }

    /// The size for the next response. It grows with the time since the last request, so that a consumer with a long
    /// round trip still gets most of the rate.
    pub fn burst(&self, now: BootTime) -> usize {
        let state = self.state(now);
        let duration = BURST.max(now.since(state.last_request) / 4 * 3);
        usize::try_from(bytes_in(state.rate, duration)).unwrap_or(usize::MAX)
    }

    /// Bytes requested since the start.
    #[cfg(test)]
    pub fn requested(&self) -> u64 {
        self.state.lock().requested
    }
}

fn bytes_in(rate: u64, duration: Duration) -> u64 {
    u64::try_from(u128::from(rate).saturating_mul(duration.as_nanos()) / 1_000_000_000).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(limiter: &RateLimiter, mut now: BootTime, position: QueuePosition) -> BootTime {
        while let Some(wait) = limiter.delay(now, position) {
            now += wait;
        }
        now
    }

    #[test]
    fn the_rate_is_exceeded_by_at_most_one_burst() {
        let limiter = RateLimiter::new(1_000_000);
        let start = BootTime(5_000_000_000);
        let mut now = start;
        for _ in 0..1_000 {
            let position = limiter.request(now, 1_000);
            now = passed(&limiter, now, position);
        }
        let took = now.since(start);
        assert!((Duration::from_millis(970)..=Duration::from_secs(1)).contains(&took), "{took:?}");
        assert_eq!(limiter.requested(), 1_000_000);
    }

    #[test]
    fn the_response_size_grows_with_the_round_trip_time() {
        let read = |round_trip: Duration| {
            let (limiter, start) = (RateLimiter::new(20_000_000), BootTime(5_000_000_000));
            let (mut now, mut answer) = (start, 0);
            while now.since(start) < Duration::from_secs(5) {
                answer = limiter.burst(now).min(1 << 20) as u64;
                now = passed(&limiter, now, limiter.request(now, answer)) + round_trip;
            }
            (answer, limiter.requested() / 5)
        };
        assert_eq!(read(Duration::from_micros(100)).0, 80_000);
        assert!(read(Duration::from_millis(30)).1 >= 14_000_000);
    }

    #[test]
    fn a_cancelled_request_does_not_delay_later_ones() {
        let limiter = RateLimiter::new(1_000);
        let now = BootTime(1_000_000_000);
        let first = limiter.request(now, 1_000);
        assert_eq!(limiter.delay(now, first), None);
        limiter.request(now, 1_000_000);
        let last = limiter.request(now, 1_000);
        assert!(limiter.delay(now + Duration::from_secs(2), last).is_some());
        limiter.cancel(now, 1_000_000);
        assert_eq!(limiter.delay(now + Duration::from_secs(1), last), None);
    }

    #[test]
    fn raising_the_rate_shortens_the_wait_of_queued_requests() {
        let limiter = RateLimiter::new(1_000);
        let now = BootTime(1_000_000_000);
        let (first, second) = (limiter.request(now, 10_000), limiter.request(now, 10_000));
        assert_eq!(limiter.delay(now, first), None);
        assert_eq!(limiter.delay(now, second), Some(RECHECK_INTERVAL));
        let later = now + Duration::from_secs(1);
        assert!(limiter.delay(later, second).is_some());
        limiter.set_rate(later, 10_000);
        let went = passed(&limiter, later, second);
        assert!((Duration::from_millis(880)..=Duration::from_secs(1)).contains(&went.since(later)), "{went}");
    }
}
