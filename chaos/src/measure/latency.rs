//! Latency histograms.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_summarised_in_milliseconds() {
        let mut latency = Latency::default();
        (1..=100).for_each(|n| latency.record(Duration::from_millis(n)));
        let summary = latency.summary();
        assert!((summary.p50 - 50.0).abs() < 0.2 && (summary.max - 100.0).abs() < 0.2, "{summary:?}");
    }
}
