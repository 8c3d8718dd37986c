//! Percentiles of a few durations.

use std::time::Duration;

use serde::Serialize;

/// A duration as milliseconds with two decimals.
#[must_use]
pub fn ms(duration: Duration) -> f64 {
    (duration.as_micros() as f64 / 10.0).round() / 100.0
}

/// Nearest-rank percentiles of a few measurements, in milliseconds. Nothing is interpolated.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Percentiles {
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// Maximum.
    pub max: f64,
    /// Every measurement, in the original order.
    pub all: Vec<f64>,
}

impl Percentiles {
    /// Computes the percentiles of these measurements.
    #[must_use]
    pub fn new(all: Vec<f64>) -> Self {
        let mut sorted = all.clone();
        sorted.sort_by(f64::total_cmp);
        let at = |percent: usize| {
            // Nearest rank: the smallest value that `percent` of all do not exceed.
            let rank = (sorted.len() * percent).div_ceil(100).max(1);
            sorted.get(rank - 1).copied().unwrap_or_default()
        };
        Self { p50: at(50), p90: at(90), p99: at(99), max: at(100), all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_not_interpolated() {
        let repeats = Percentiles::new(vec![30.0, 10.0, 20.0, 40.0]);
        assert_eq!((repeats.p50, repeats.p90, repeats.max), (20.0, 40.0, 40.0));
        assert_eq!(repeats.all[0], 30.0);
        assert_eq!(Percentiles::new(Vec::new()).max, 0.0);
    }
}
