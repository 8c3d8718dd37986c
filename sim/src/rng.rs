//! The only source of randomness in a run. Everything follows from the seed.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// The deterministic random number generator of one run.
#[derive(Debug)]
pub struct SimRng(SmallRng);

impl SimRng {
    /// Creates a generator. The same seed gives the same numbers.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(SmallRng::seed_from_u64(seed))
    }

    /// Uniform in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.random_range(low..=high)
    }

    /// Uniform in `low..=high`.
    pub fn duration(&mut self, low: Duration, high: Duration) -> Duration {
        let nanos = |d: Duration| u64::try_from(d.as_nanos()).expect("spans of a run fit u64 nanoseconds");
        Duration::from_nanos(self.between(nanos(low), nanos(high)))
    }

    /// Returns true with a probability of `per_mille` / 1000.
    pub fn per_mille(&mut self, per_mille: u64) -> bool {
        self.between(0, 999) < per_mille
    }

    /// Returns a random item.
    ///
    /// # Panics
    /// If `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        let last = items.len().checked_sub(1).expect("something to pick from");
        &items[usize::try_from(self.between(0, last as u64)).expect("an index fits usize")]
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.random()
    }

    /// Returns 128 random bits.
    pub fn next_u128(&mut self) -> u128 {
        self.0.random()
    }
}
