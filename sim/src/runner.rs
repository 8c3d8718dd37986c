//! Runs batches of seeds in parallel, with progress output and a coverage summary.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::time::{clock_gettime, ClockId};

use crate::checker::min_coverage;
use crate::coverage::Coverage;
use crate::plan::quiet::{self, BackgroundLoad};
use crate::plan::Mode;
use crate::trace::TraceMode;
use crate::world::{RunResult, World};

/// A batch stops after this many failed runs.
const MAX_FAILURES: usize = 20;

/// Simulates one run.
#[must_use]
pub fn simulate(seed: u64, mode: Mode, lines: TraceMode) -> RunResult {
    World::new(seed, mode, lines).run()
}

/// Simulates `count` consecutive failovers with one producer, optionally with a short delivery timeout.
#[must_use]
pub fn simulate_failovers(seed: u64, count: u64, short_timeout: bool) -> RunResult {
    World::failovers(seed, count, short_timeout, TraceMode::Off).run()
}

/// Simulates a fault-free period under each kind of background load, in parallel.
#[must_use]
pub fn simulate_quiet(seed: u64, duration: Duration) -> Vec<(BackgroundLoad, RunResult)> {
    std::thread::scope(|scope| {
        let running = BackgroundLoad::ALL.map(|load| {
            (load, scope.spawn(move || World::quiet(seed, quiet::plan(duration, load), TraceMode::Off).run()))
        });
        running.into_iter().map(|(load, run)| (load, run.join().expect("a run ends"))).collect()
    })
}

/// Returns the mode for a seed of a batch. The modes rotate.
#[must_use]
pub fn mode_of(seed: u64, modes: &[Mode]) -> Mode {
    modes[usize::try_from(seed % modes.len() as u64).expect("few modes")]
}

/// Result of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of runs and their coverage, by mode.
    pub modes: BTreeMap<Mode, (u64, Coverage)>,
    /// Runs with a violation, by seed.
    pub failed: Vec<RunResult>,
    /// Total CPU time.
    pub cpu_time: Duration,
}

impl Summary {
    /// Returns the number of runs.
    #[must_use]
    pub fn runs(&self) -> u64 {
        self.modes.values().map(|(runs, _)| runs).sum()
    }

    /// Returns the combined coverage of all runs.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        let mut all = Coverage::default();
        self.modes.values().for_each(|(_, coverage)| all.merge(coverage));
        all
    }

    /// Returns the required coverage counters that each mode's runs did not hit.
    #[must_use]
    pub fn missing_coverage(&self) -> Vec<(Mode, &'static str)> {
        let missing = |(mode, (runs, coverage)): (&Mode, &(u64, Coverage))| {
            min_coverage::missing(*mode, *runs, coverage).into_iter().map(|what| (*mode, what)).collect::<Vec<_>>()
        };
        self.modes.iter().flat_map(missing).collect()
    }

    /// Returns true if there was no violation and no missing coverage.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.failed.is_empty() && self.missing_coverage().is_empty()
    }

    fn add(&mut self, outcome: RunResult) {
        let (runs, coverage) = self.modes.entry(outcome.mode).or_default();
        *runs += 1;
        coverage.merge(&outcome.coverage);
        if outcome.violation.is_some() {
            self.failed.push(outcome);
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let modes: Vec<String> = self.modes.iter().map(|(mode, (runs, _))| format!("{mode} {runs}")).collect();
        let (runs, failed) = (self.runs(), self.failed.len());
        let each = self.cpu_time.as_millis() / u128::from(runs.max(1));
        writeln!(f, "{runs} runs ({}), {failed} failed, {each} ms of CPU time each", modes.join(", "))?;
        writeln!(f, "exercised: {}", self.coverage())?;
        for (mode, what) in self.missing_coverage() {
            writeln!(f, "mode {mode} never exercised `{what}`")?;
        }
        for outcome in &self.failed {
            let violation = outcome.violation.as_ref().expect("only failed runs are listed");
            writeln!(f, "seed {} {}: {violation}\n  {}", outcome.seed, outcome.mode, reproduce(outcome))?;
        }
        Ok(())
    }
}

/// Runs the seeds on all CPU cores, until all are done, too many have failed, or the time is up.
#[must_use]
pub fn simulate_batch(seeds: Range<u64>, modes: &[Mode], time: Option<Duration>) -> Summary {
    let (next, all) = (AtomicU64::new(seeds.start), seeds.end - seeds.start);
    let summary = Mutex::new(Summary::default());
    let progress = Progress::new(all);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= seeds.end || time.is_some_and(|time| progress.began.elapsed() >= time) {
                    return;
                }
                let outcome = simulate(seed, mode_of(seed, modes), TraceMode::Off);
                let mut summary = summary.lock().expect("no thread panics while it holds the summary");
                progress.failed(&outcome);
                summary.add(outcome);
                progress.report(summary.runs(), summary.failed.len());
                if summary.failed.len() >= MAX_FAILURES {
                    next.store(seeds.end, Ordering::Relaxed);
                }
            });
        }
    });
    let mut summary = summary.into_inner().expect("all threads ended");
    summary.cpu_time = progress.cpu_time();
    summary.failed.sort_by_key(|outcome| (outcome.seed, outcome.mode));
    summary
}

/// Returns the CPU time that this process has used.
fn process_cpu_time() -> Duration {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(spent.tv_sec.unsigned_abs(), u32::try_from(spent.tv_nsec).unwrap_or_default())
}

/// Progress on standard error: one updating line on a terminal, otherwise a line per minute. Failures are printed
/// immediately.
struct Progress {
    total: u64,
    began: Instant,
    /// CPU time that the process had used at the start.
    cpu_time_at_start: Duration,
    terminal: bool,
    minutes: AtomicU64,
}

impl Progress {
    fn new(all: u64) -> Self {
        Self {
            total: all,
            began: Instant::now(),
            cpu_time_at_start: process_cpu_time(),
            terminal: std::io::stderr().is_terminal(),
            minutes: AtomicU64::new(0),
        }
    }

    fn cpu_time(&self) -> Duration {
        process_cpu_time().saturating_sub(self.cpu_time_at_start)
    }

    fn report(&self, done: u64, failed: usize) {
        let (passed, all) = (self.began.elapsed(), self.total);
        let each = self.cpu_time().as_millis() / u128::from(done);
        let line = format!("{done} of {all} runs, {failed} failed, {each} ms of CPU time each");
        // Ignore write errors: a closed output must not stop the batch.
        if self.terminal && (done.is_multiple_of(20) || done == all) {
            let _ = write!(std::io::stderr(), "\r{line} ");
        } else if !self.terminal && self.minutes.swap(passed.as_secs() / 60, Ordering::Relaxed) < passed.as_secs() / 60
        {
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    }

    fn failed(&self, outcome: &RunResult) {
        if let Some(violation) = &outcome.violation {
            let line = format!("seed {} {}: {violation}", outcome.seed, outcome.mode);
            let _ = writeln!(std::io::stderr(), "{}{line}", if self.terminal { "\n" } else { "" });
        }
    }
}

/// Returns the command that reproduces a run with its trace.
#[must_use]
pub fn reproduce(outcome: &RunResult) -> String {
    format!("make sim SEED={} MODE={}", outcome.seed, outcome.mode)
}
