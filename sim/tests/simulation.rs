//! Simulation tests: fixed and fresh seeds, the regression list, the mutants, and determinism.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_sim::mutant::test_all_mutants;
use quorate_sim::plan::Mode;
use quorate_sim::regressions;
use quorate_sim::runner::{simulate, simulate_batch, simulate_failovers, simulate_quiet};
use quorate_sim::trace::TraceMode;

/// Number of seeds that `make test` runs, spread over the modes.
const QUICK: u64 = 96;
/// Number of seeds that `make test-long` runs. Each mode must also reach its minimum coverage within them.
const FIXED: u64 = 2_000;
/// Number of new seeds, derived from the current time.
const FRESH: u64 = 500;
/// A mutant survives if no checker catches it within this many seeds.
const MUTANT_SEEDS: u64 = 2_000;

#[test]
fn the_same_seed_twice_gives_the_same_trace() {
    for mode in Mode::ALL {
        let traced = |seed| simulate(seed, mode, TraceMode::Hash);
        assert_eq!(traced(11).digest, traced(11).digest, "mode {mode}");
    }
    let [one, another] = [11, 12].map(|seed| simulate(seed, Mode::Generic, TraceMode::Hash).digest);
    assert_ne!(one, another, "another seed is another run");
}

#[test]
fn invariants_hold_for_a_few_seeds_of_every_mode() {
    let summary = simulate_batch(0..QUICK, &Mode::ALL, None);
    assert!(summary.failed.is_empty(), "{summary}");
}

#[test]
#[ignore = "long: thousands of simulated runs"]
fn invariants_hold_for_fixed_seeds() {
    let summary = simulate_batch(0..FIXED, &Mode::ALL, None);
    println!("{summary}");
    assert!(summary.is_clean(), "{summary}");
}

#[test]
#[ignore = "long: thousands of simulated runs"]
fn invariants_hold_for_fresh_seeds() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970");
    let from = now.as_secs() * 1_000;
    let summary = simulate_batch(from..from + FRESH, &Mode::ALL, None);
    println!("{summary}");
    assert!(summary.failed.is_empty(), "{summary}");
}

/// A shorter version of `make sim-quiet`.
#[test]
#[ignore = "long: a long simulated run"]
fn there_is_no_failover_without_faults() {
    for (load, outcome) in simulate_quiet(7, Duration::from_secs(24 * 60)) {
        assert_eq!(outcome.violation, None, "{load}: {}", outcome.coverage);
    }
}

/// One producer has 4 096 records in flight at each failover. None may be abandoned, lost, duplicated or reordered.
#[test]
#[ignore = "long: a long simulated run"]
fn one_producer_survives_a_thousand_failovers() {
    let outcome = simulate_failovers(1, 1_000, false);
    assert_eq!(outcome.violation, None, "{}", outcome.coverage);
    assert_eq!(outcome.coverage.get("unresolved"), 0);
    let elections = outcome.coverage.get("elections");
    assert!(elections >= 1_000, "{elections} elections");
}

/// The delivery timeout is shorter than the failovers. Every abandoned record must be resolved, and its outcome must
/// stay true. `make failovers` runs a thousand failovers.
#[test]
#[ignore = "long: a long simulated run"]
fn a_producer_with_a_short_timeout_abandons_records_and_resolves_them() {
    let outcome = simulate_failovers(2, 50, true);
    assert_eq!(outcome.violation, None, "{}", outcome.coverage);
    let [acknowledged, unresolved] = ["acknowledged", "unresolved"].map(|count| outcome.coverage.get(count));
    assert!(acknowledged > 4_096 && unresolved > 4_096, "{}", outcome.coverage);
    let [committed, void] =
        ["abandoned and committed", "abandoned and voided"].map(|label| outcome.coverage.get(label));
    assert!(committed > 0 && void > 0 && committed + void == unresolved, "{}", outcome.coverage);
}

#[test]
fn regression_seeds_pass() {
    for known in regressions::all().expect("the list can be read") {
        let outcome = simulate(known.seed, known.mode, TraceMode::Off);
        assert_eq!(outcome.violation, None, "{} {} {}: {}", known.date, known.mode, known.seed, known.description);
    }
}

#[test]
#[ignore = "long: thousands of simulated runs"]
fn every_mutant_is_caught_by_its_expected_checker() {
    let hunts = test_all_mutants(&(0..MUTANT_SEEDS), |_| {});
    let alive: Vec<&str> = hunts.iter().filter(|hunt| hunt.caught.is_none()).map(|hunt| hunt.mutant.name).collect();
    assert!(alive.is_empty(), "not caught within {MUTANT_SEEDS} seeds: {}", alive.join("; "));
}
