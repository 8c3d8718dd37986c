//! Latency histograms, and percentiles of a few measurements.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// A histogram of latencies from 1 µs to 10 min, with three significant digits.
#[derive(Clone, Debug)]
pub struct Latency(Histogram<u64>);

/// Percentiles in milliseconds, as in the JSON output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct LatencyMs {
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// 99.99th percentile.
    pub p9999: f64,
    /// Maximum.
    pub max: f64,
}

impl Default for Latency {
    fn default() -> Self {
        Self(Histogram::new_with_bounds(1, 600_000_000, 3).expect("constant bounds are valid"))
    }
}

impl Latency {
    /// Adds one measurement.
    pub fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1));
    }

    /// The number of measurements.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Percentiles; all zero if nothing was recorded.
    #[must_use]
    pub fn summary(&self) -> LatencyMs {
        if self.0.is_empty() {
            return LatencyMs::default();
        }
        let at = |q: f64| to_ms(self.0.value_at_quantile(q));
        LatencyMs {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            p9999: at(0.9999),
            max: to_ms(self.0.max()),
        }
    }
}

/// Microseconds as milliseconds with two decimals.
#[allow(clippy::cast_precision_loss)]
fn to_ms(micros: u64) -> f64 {
    ((micros + 5) / 10) as f64 / 100.0
}

/// A duration as milliseconds with two decimals.
#[must_use]
pub fn ms(duration: Duration) -> f64 {
    to_ms(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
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

    #[test]
    fn latency_is_summarised_in_milliseconds() {
        let mut latency = Latency::default();
        (1..=100).for_each(|n| latency.record(Duration::from_millis(n)));
        let summary = latency.summary();
        assert!((summary.p50 - 50.0).abs() < 0.2 && (summary.max - 100.0).abs() < 0.2, "{summary:?}");
    }
}
