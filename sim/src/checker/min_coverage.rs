//! Minimum coverage. A run proves nothing if no fault had an effect or nothing was published. Neither does a batch of
//! runs that never reached the behaviour that its mode targets.

use super::Violation;
use crate::coverage::Coverage;
use crate::plan::Mode;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "minimum coverage";

/// The per-mode minimum applies to batches of at least this many runs.
pub const MIN_BATCH_RUNS: u64 = 60;

/// Checks the minimum coverage of one run.
///
/// # Errors
/// A counter is below its minimum.
pub fn check(now: Instant, coverage: &Coverage, partitions: u32) -> Result<(), Violation> {
    let minimums =
        [("effective faults", 1), ("acknowledged", 100), ("reads served", 20), ("elections", u64::from(partitions))];
    check_minimums(now, coverage, &minimums)
}

/// Checks the minimum coverage of one run with consumer groups.
///
/// # Errors
/// A counter is below its minimum.
pub fn check_consumers(now: Instant, coverage: &Coverage) -> Result<(), Violation> {
    check_minimums(now, coverage, &[("members joined", 2), ("first deliveries", 50), ("commits", 20)])
}

fn check_minimums(now: Instant, coverage: &Coverage, minimums: &[(&str, u64)]) -> Result<(), Violation> {
    for (what, min) in minimums {
        if coverage.get(what) < *min {
            let text = format!("{what}: {}, expected at least {min}", coverage.get(what));
            return Err(Violation::new(NAME, now, text));
        }
    }
    Ok(())
}

/// Returns the coverage counters that a batch of `runs` of `mode` should have hit but did not.
#[must_use]
pub fn missing(mode: Mode, runs: u64, coverage: &Coverage) -> Vec<&'static str> {
    if runs < MIN_BATCH_RUNS {
        return Vec::new();
    }
    mode.required_coverage().iter().copied().filter(|what| coverage.get(what) == 0).collect()
}
