//! Exponential backoff: 100 ms × 2ⁿ, capped at 2 s, with ±20 % jitter.

use std::time::Duration;

/// First delay.
const BASE: Duration = Duration::from_millis(100);
/// Longest delay.
const MAX: Duration = Duration::from_secs(2);

/// Source of jitter. Uses SplitMix64 with an explicit seed, so that simulations are reproducible.
#[derive(Clone, Debug)]
pub struct Jitter {
    state: u64,
}

impl Jitter {
    /// Creates a generator. Production code takes the seed from the operating system.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// The next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns the delay before retry number `attempt`, counted from 0.
    pub fn delay(&mut self, attempt: u32) -> Duration {
        let base_delay = BASE.saturating_mul(1 << attempt.min(5)).min(MAX);
        self.apply_jitter(base_delay)
    }

    /// The given delay ±20 %.
    pub fn apply_jitter(&mut self, delay: Duration) -> Duration {
        // A factor between 0.8 and 1.2.
        let per_mille = 800 + u32::try_from(self.next_u64() % 401).expect("below 401");
        delay.saturating_mul(per_mille) / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_two_seconds_with_20_percent_jitter() {
        let mut jitter = Jitter::new(7);
        for (attempt, base_delay) in [(0, 100), (1, 200), (2, 400), (3, 800), (4, 1_600), (5, 2_000), (40, 2_000)] {
            for _ in 0..200 {
                let delay = jitter.delay(attempt).as_millis();
                assert!((base_delay * 8 / 10..=base_delay * 12 / 10).contains(&delay), "attempt {attempt}: {delay} ms");
            }
        }
    }

    #[test]
    fn delays_depend_only_on_the_seed() {
        let draw = |seed| (0..5).map(|n| Jitter::new(seed).delay(n)).collect::<Vec<_>>();
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }
}
