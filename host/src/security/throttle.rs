//! A rate limit per key, which can be checked without being charged.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// The number of keys that a throttle tracks.
const KEYS_MAX: usize = 10_000;

/// A token bucket per key, stored as the time at which it is full again.
#[derive(Debug)]
pub struct Throttle<K> {
    burst: u32,
    interval: Duration,
    full_at: HashMap<K, Instant>,
}

impl<K: Eq + Hash> Throttle<K> {
    /// Allows `burst` events in a row, and then one per `interval`.
    pub fn new((burst, interval): (u32, Duration)) -> Self {
        Self { burst, interval, full_at: HashMap::new() }
    }

    /// How long until the next event is allowed. `None` if it is allowed now.
    pub fn delay(&self, key: &K, now: Instant) -> Option<Duration> {
        let debt = self.full_at.get(key)?.saturating_duration_since(now);
        debt.checked_sub(self.interval * (self.burst - 1)).filter(|delay| !delay.is_zero())
    }

    /// Counts an event.
    pub fn charge(&mut self, key: K, now: Instant) {
        if self.full_at.len() >= KEYS_MAX {
            // Forget the half that is closest to a full bucket.
            let mut times: Vec<_> = self.full_at.values().copied().collect();
            let median = *times.select_nth_unstable(KEYS_MAX / 2).1;
            self.full_at.retain(|_, full_at| *full_at > median);
        }
        let full_at = self.full_at.entry(key).or_insert(now);
        *full_at = now.max(*full_at) + self.interval;
    }

    /// Takes back one event that was charged in advance.
    pub fn refund(&mut self, key: &K) {
        if let Some(full_at) = self.full_at.get_mut(key) {
            *full_at = full_at.checked_sub(self.interval).unwrap_or(*full_at);
        }
    }
}

/// The unit in which addresses are throttled. One host usually has a whole IPv6 /64.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_burst_is_followed_by_one_event_per_interval() {
        let (mut throttle, now) = (Throttle::new((3, SECOND)), Instant::now());
        for _ in 0..3 {
            assert_eq!(throttle.delay(&0, now), None);
            throttle.charge(0, now);
        }
        assert_eq!((throttle.delay(&0, now), throttle.delay(&1, now)), (Some(SECOND), None));
        assert_eq!(throttle.delay(&0, now + SECOND), None);

        (1..3 * KEYS_MAX).for_each(|key| throttle.charge(key, now));
        assert!(throttle.full_at.len() <= KEYS_MAX);
        assert_eq!(throttle.delay(&0, now), Some(SECOND), "a flood of other keys does not lift the limit");
    }
}
