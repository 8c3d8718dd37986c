//! `quorate-sim`: runs a batch of seeds, one seed with its trace, or the mutation tests.

use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Parser;
use quorate_sim::mutant::{simulate as play_mutant, test_all_mutants, MutantResult, MUTANTS};
use quorate_sim::plan::Mode;
use quorate_sim::runner::{mode_of, simulate, simulate_batch, simulate_failovers, simulate_quiet};
use quorate_sim::trace::TraceMode;

/// Runs allocate heavily, so use a fast allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Deterministic simulation of a Quorate cluster.
#[derive(Parser)]
#[command(name = "quorate-sim")]
struct Arguments {
    /// Run only this seed and print its trace.
    #[arg(long)]
    seed: Option<u64>,
    /// Fault mode, such as generic, power-loss or handoff. An unknown name lists all modes. Default: all in rotation.
    #[arg(long)]
    mode: Option<Mode>,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// First seed. Default: 0, or derived from the current time with --hours.
    #[arg(long)]
    from: Option<u64>,
    /// Run for this many hours instead of a fixed number of seeds.
    #[arg(long)]
    hours: Option<f64>,
    /// Simulate this many hours without faults, and check that no failover happens.
    #[arg(long)]
    quiet: Option<f64>,
    /// Run one producer through this many consecutive failovers.
    #[arg(long)]
    failovers: Option<u64>,
    /// Use a delivery timeout shorter than many failovers, and resolve every abandoned record.
    #[arg(long, requires = "failovers")]
    short_timeout: bool,
    /// Run the mutation tests.
    #[arg(long)]
    mutants: bool,
    /// Run only the mutant whose name contains this text. With --seed, print its trace.
    #[arg(long)]
    mutant: Option<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let modes = arguments.mode.map_or(Mode::ALL.to_vec(), |mode| vec![mode]);
    let clean = if let Some(name) = &arguments.mutant {
        one_mutant(name, &arguments)
    } else if arguments.mutants {
        mutants(&(0..MUTANT_SEEDS))
    } else if let Some(hours) = arguments.quiet {
        quiet(arguments.seed.unwrap_or(1), hours)
    } else if let Some(count) = arguments.failovers {
        failovers(arguments.seed.unwrap_or(1), count, arguments.short_timeout)
    } else if let Some(seed) = arguments.seed {
        trace(seed, mode_of(seed, &modes))
    } else {
        let (seeds, time) = batch(&arguments);
        let summary = simulate_batch(seeds, &modes, time);
        println!("{summary}");
        summary.is_clean()
    };
    if clean {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// A mutant survives if no checker catches it within this many seeds.
const MUTANT_SEEDS: u64 = 2_000;

fn batch(arguments: &Arguments) -> (Range<u64>, Option<Duration>) {
    match arguments.hours {
        Some(hours) => {
            let fresh = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
            let from = arguments.from.unwrap_or(fresh * 1_000_000);
            println!("from seed {from}");
            (from..u64::MAX, Some(Duration::from_secs_f64(hours * 3_600.0)))
        }
        None => {
            let from = arguments.from.unwrap_or(0);
            (from..from + arguments.seeds, None)
        }
    }
}

fn trace(seed: u64, mode: Mode) -> bool {
    let outcome = simulate(seed, mode, TraceMode::Print);
    println!("exercised: {}", outcome.coverage);
    match &outcome.violation {
        Some(violation) => println!("seed {seed} {mode}: {violation}"),
        None => println!("seed {seed} {mode}: no violation, trace {}", outcome.digest),
    }
    outcome.violation.is_none()
}

fn quiet(seed: u64, hours: f64) -> bool {
    let mut clean = true;
    for (load, outcome) in simulate_quiet(seed, Duration::from_secs_f64(hours * 3_600.0)) {
        println!("{hours} hours, {load}: {}", outcome.coverage);
        match &outcome.violation {
            Some(violation) => println!("  {violation}"),
            None => println!("  no false failover, no violation"),
        }
        clean &= outcome.violation.is_none();
    }
    clean
}

fn failovers(seed: u64, count: u64, short_timeout: bool) -> bool {
    let outcome = simulate_failovers(seed, count, short_timeout);
    println!("seed {seed}: {count} consecutive failovers: {}", outcome.coverage);
    let abandoned = outcome.coverage.get("unresolved");
    let [committed, void] =
        ["abandoned and committed", "abandoned and voided"].map(|label| outcome.coverage.get(label));
    match &outcome.violation {
        Some(violation) => println!("  {violation}"),
        None => println!("  no violation, {abandoned} records abandoned: {committed} committed, {void} voided"),
    }
    outcome.violation.is_none() && (abandoned > 0) == short_timeout
}

fn mutants(seeds: &Range<u64>) -> bool {
    let results = test_all_mutants(seeds, |result| println!("{}", format_result(result)));
    results.iter().all(|result| result.caught.is_some())
}

fn one_mutant(name: &str, arguments: &Arguments) -> bool {
    let Some(mutant) = MUTANTS.iter().find(|mutant| mutant.name.contains(name)) else {
        eprintln!("no mutant matches `{name}`");
        return false;
    };
    if let Some(seed) = arguments.seed {
        let outcome = play_mutant(mutant.rule, seed, arguments.mode.unwrap_or(mutant.mode), TraceMode::Print);
        println!("exercised: {}\n{:?}", outcome.coverage, outcome.violation);
        return outcome.violation.is_some();
    }
    let result = quorate_sim::mutant::test_mutant(mutant, 0..MUTANT_SEEDS.min(arguments.seeds));
    println!("{}", format_result(&result));
    result.caught.is_some()
}

fn format_result(result: &MutantResult) -> String {
    let (name, mode) = (result.mutant.name, result.mutant.mode);
    let others = if result.other_failures > 0 {
        format!(", {} earlier runs failed other checkers", result.other_failures)
    } else {
        String::new()
    };
    match result.caught.as_ref().and_then(|outcome| Some((outcome, outcome.violation.as_ref()?))) {
        Some((outcome, violation)) => {
            format!("{name}: caught by `{}`, mode {mode}, seed {}{others}", violation.checker, outcome.seed)
        }
        None => format!("{name}: SURVIVED {} seeds of mode {mode}{others}", result.runs),
    }
}
