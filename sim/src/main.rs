//! `quorate-sim`: runs a batch of seeds, one seed with its trace, or the mutation tests.

use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Parser;
use quorate_sim::mutant::{hunt_all, play as play_mutant, Hunt, MUTANTS};
use quorate_sim::plan::Mode;
use quorate_sim::runner::{mode_of, play, play_all, play_failovers, play_quiet, Rules};
use quorate_sim::trace::Lines;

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
        let summary = play_all::<Rules>(seeds, &modes, time);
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
    let outcome = play::<Rules>(seed, mode, Lines::Printed);
    println!("exercised: {}", outcome.coverage);
    match &outcome.violation {
        Some(violation) => println!("seed {seed} {mode}: {violation}"),
        None => println!("seed {seed} {mode}: no violation, trace {}", outcome.digest),
    }
    outcome.violation.is_none()
}

fn quiet(seed: u64, hours: f64) -> bool {
    let mut clean = true;
    for (burden, outcome) in play_quiet(seed, Duration::from_secs_f64(hours * 3_600.0)) {
        println!("{hours} hours, {burden}: {}", outcome.coverage);
        match &outcome.violation {
            Some(violation) => println!("  {violation}"),
            None => println!("  no false failover, no violation"),
        }
        clean &= outcome.violation.is_none();
    }
    clean
}

fn failovers(seed: u64, count: u64, short_timeout: bool) -> bool {
    let outcome = play_failovers(seed, count, short_timeout);
    println!("seed {seed}: {count} consecutive failovers: {}", outcome.coverage);
    let given_up = outcome.coverage.get("unresolved");
    let [committed, void] = ["abandoned and committed", "abandoned and voided"].map(|fate| outcome.coverage.get(fate));
    match &outcome.violation {
        Some(violation) => println!("  {violation}"),
        None => println!("  no violation, {given_up} records abandoned: {committed} committed, {void} voided"),
    }
    outcome.violation.is_none() && (given_up > 0) == short_timeout
}

fn mutants(seeds: &Range<u64>) -> bool {
    let hunts = hunt_all(seeds, |hunt| println!("{}", line(hunt)));
    hunts.iter().all(|hunt| hunt.caught.is_some())
}

fn one_mutant(name: &str, arguments: &Arguments) -> bool {
    let Some(mutant) = MUTANTS.iter().find(|mutant| mutant.name.contains(name)) else {
        eprintln!("no mutant matches `{name}`");
        return false;
    };
    if let Some(seed) = arguments.seed {
        let outcome = play_mutant(mutant.rule, seed, arguments.mode.unwrap_or(mutant.mode), Lines::Printed);
        println!("exercised: {}\n{:?}", outcome.coverage, outcome.violation);
        return outcome.violation.is_some();
    }
    let hunt = quorate_sim::mutant::hunt(mutant, 0..MUTANT_SEEDS.min(arguments.seeds));
    println!("{}", line(&hunt));
    hunt.caught.is_some()
}

fn line(hunt: &Hunt) -> String {
    let (name, mode) = (hunt.mutant.name, hunt.mutant.mode);
    let others =
        if hunt.others > 0 { format!(", {} earlier runs failed other checkers", hunt.others) } else { String::new() };
    match hunt.caught.as_ref().and_then(|outcome| Some((outcome, outcome.violation.as_ref()?))) {
        Some((outcome, violation)) => {
            format!("{name}: caught by `{}`, mode {mode}, seed {}{others}", violation.checker, outcome.seed)
        }
        None => format!("{name}: SURVIVED {} seeds of mode {mode}{others}", hunt.runs),
    }
}
