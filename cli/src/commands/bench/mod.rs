//! `quorate bench`: figures on standard output, progress on standard error.

pub mod args;
mod print;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::ProgressBar;
use quorate_chaos::bench::{
    suite, Benchmark, CatchUpSettings, ConsumeSettings, FailoverSettings, FixedRate, ProgressFn, PublishSettings,
    RunResult, SoakSettings, Target, TieredSettings,
};
use quorate_chaos::cluster::store::StoreLocation;
use quorate_chaos::cluster::{LaunchOptions, DEV_WAL_SIZE};
use quorate_host::space::raise_open_file_limit;

use self::args::{BenchArgs, BenchCommand, RunArgs, SingleBenchmark, StoreArgs};
use crate::support::connect::{access, builder};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::signals::Interrupt;

pub async fn run(args: BenchArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    // The processes of a private cluster inherit the limit.
    raise_open_file_limit();
    let BenchArgs { private, wal_size, secure, command } = args;
    let private =
        private || matches!(&command, BenchCommand::Single(SingleBenchmark::CatchUp { store, .. }) if store.tiered);
    // clap's `requires` would need both flags on the same side of the subcommand.
    if wal_size.is_some() && !private {
        return Err(CliError::usage("--wal-size applies only to a private cluster: add --private"));
    }
    if secure && !private {
        return Err(CliError::usage("--secure applies only to a private cluster: add --private"));
    }
    let wal_size = wal_size.as_deref().unwrap_or(DEV_WAL_SIZE);
    if matches!(command, BenchCommand::Single(SingleBenchmark::Failover { .. }))
        && !private
        && is_configured(global)?
        && !global.connection.is_explicit()
    {
        return Err(CliError::usage(
            "this would disrupt the cluster in QUORATE_OBSERVERS or the profile: add --private, or confirm it with \
             --observers or --profile",
        ));
    }
    let target = target(private, wal_size, secure, global, output).await?;
    let bar = if output.is_interactive() { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
    bar.enable_steady_tick(Duration::from_millis(200));
    let progress = |text: &str| if bar.is_hidden() { output.note(text) } else { bar.set_message(text.to_owned()) };
    let note = |text: &str| bar.suspend(|| output.note(text));
    let interrupt = Interrupt::install("interrupted again: topics named bench-* may remain")?;
    let runner = Runner { target: &target, progress: &progress, note: &note, bar: &bar, output, interrupt: &interrupt };
    let result = match command {
        BenchCommand::Single(command) => runner.run_one(&benchmark(command)?).await,
        BenchCommand::All { out, quick } => runner.run_all(&out, quick).await,
    };
    bar.finish_and_clear();
    // An error or an interruption may have left a topic behind.
    target.clean_up(None, &note).await;
    result.map(Into::into)
}

/// Runs benchmarks and prints their results. Dropping a benchmark resumes paused processes, and stops and deletes a
/// private cluster.
struct Runner<'a> {
    target: &'a Target,
    progress: ProgressFn<'a>,
    note: ProgressFn<'a>,
    bar: &'a ProgressBar,
    output: &'a Output,
    interrupt: &'a Interrupt,
}

impl Runner<'_> {
    async fn run_one(&self, benchmark: &Benchmark) -> Result<Exit, CliError> {
        let report = tokio::select! {
            report = benchmark.run(self.target.clone(), self.interrupt.received(), self.progress) => report?,
            // A soak ends by itself, with a report.
            () = self.interrupt.received(), if !matches!(benchmark, Benchmark::Soak(_)) => return Err(interrupted()),
        };
        self.bar.finish_and_clear();
        print::report(&report, self.output);
        self.target.clean_up(Some(&report), self.note).await;
        if report.audit.sent > 0 && report.audit.acknowledged == 0 {
            return Err(CliError::error("no record was acknowledged: nothing was measured"));
        }
        Ok(if report.is_clean() { Exit::Ok } else { Exit::VerificationFailed })
    }

    async fn run_all(&self, directory: &Path, quick: bool) -> Result<Exit, CliError> {
        std::fs::create_dir_all(directory)
            .map_err(|e| CliError::error(format!("cannot create {}: {e}", directory.display())))?;
        let suite = tokio::select! {
            suite = suite(self.target, quick, self.progress, self.note) => suite,
            () = self.interrupt.received() => return Err(interrupted()),
        };
        self.bar.finish_and_clear();
        print::suite(&suite, self.output);
        self.output.note(&format!("wrote {}", suite.write(directory)?.display()));
        if suite.reports().any(|(_, report)| !report.is_clean()) {
            return Ok(Exit::VerificationFailed);
        }
        match suite.runs.iter().find(|run| matches!(run.result, RunResult::Error(_))) {
            Some(run) => Err(CliError::error(run.summary())),
            None => Ok(Exit::Ok),
        }
    }
}

fn interrupted() -> CliError {
    CliError::error("interrupted: nothing was measured")
}

/// Whether a flag, the environment or a profile names a cluster.
fn is_configured(global: &GlobalArgs) -> Result<bool, CliError> {
    Ok(!global.connection.settings(&global.observers)?.observers.is_empty())
}

/// Unless `private` is set, prefers the configured cluster, and then a running `quorate dev`.
async fn target(
    private: bool,
    wal_size: &str,
    secure: bool,
    global: &GlobalArgs,
    output: &Output,
) -> Result<Target, CliError> {
    if !private {
        let running = access(global)?;
        if is_configured(global)? {
            return Ok(Target::running(running));
        }
        if builder(global)?.connect_timeout(Duration::from_millis(500)).build().await.is_ok() {
            output.note(&format!("using the running cluster at {}", running.profile.observers.join(",")));
            return Ok(Target::running(running));
        }
    }
    let binary = std::env::current_exe().map_err(|e| CliError::error(format!("cannot locate this binary: {e}")))?;
    Ok(Target::Private(LaunchOptions {
        binary,
        wal_size: wal_size.to_owned(),
        secure,
        shards: None,
        environment: Vec::new(),
    }))
}

fn benchmark(command: SingleBenchmark) -> Result<Benchmark, CliError> {
    let fixed_rate = |rate, producers, size, duration, partitions, run: RunArgs| FixedRate {
        rate,
        producers,
        size,
        warm_up: run.warm_up,
        duration,
        partitions,
        idempotency_keys: !run.no_idempotency_keys,
    };
    Ok(match command {
        SingleBenchmark::Publish { producers, in_flight, load } => Benchmark::Publish(PublishSettings {
            producers,
            in_flight: in_flight as usize,
            size: load.size,
            warm_up: load.run.warm_up,
            duration: load.seconds,
            partitions: load.partitions,
            idempotency_keys: !load.run.no_idempotency_keys,
        }),
        SingleBenchmark::Steady { rate, load } => {
            Benchmark::Steady(fixed_rate(rate, 1, load.size, load.seconds, load.partitions, load.run))
        }
        SingleBenchmark::Ladder { rates, size, seconds, partitions, run } => {
            Benchmark::Ladder(fixed_rate(0.0, 1, size, seconds, partitions, run), rates)
        }
        SingleBenchmark::Producers { producers, rate, size, seconds, partitions, run } => {
            Benchmark::Producers(fixed_rate(rate, producers, size, seconds, partitions, run))
        }
        SingleBenchmark::Large { producers, consumers, rate, size, seconds, partitions, run } => {
            Benchmark::Large(fixed_rate(rate, producers, size, seconds, partitions, run), consumers)
        }
        SingleBenchmark::Soak { rate, size, duration, partitions, retention_bytes, run } => {
            let load = fixed_rate(rate, 1, size, duration, partitions, run);
            Benchmark::Soak(SoakSettings { load, retention_bytes: retention_bytes as u64 })
        }
        SingleBenchmark::Failover { fault, repeat, partitions, rate, size } => {
            Benchmark::Failover(FailoverSettings { fault: fault.into(), repeat, partitions, rate, size })
        }
        SingleBenchmark::CatchUp { backlog, rate, readers, size, seconds: baseline, warm_up, store } => {
            let (backlog, tiered) = (backlog as u64, tiered_settings(&store)?);
            Benchmark::CatchUp(CatchUpSettings { backlog, rate, readers, size, warm_up, baseline, tiered })
        }
        SingleBenchmark::Consume { in_flight, rate, groups, size, seconds: duration, partitions, warm_up } => {
            let in_flight = in_flight as usize;
            Benchmark::Consume(ConsumeSettings { in_flight, rate, groups, size, warm_up, duration, partitions })
        }
    })
}

fn tiered_settings(args: &StoreArgs) -> Result<Option<TieredSettings>, CliError> {
    let location = StoreLocation::parse(args.object_store.as_deref()).map_err(|e| CliError::usage(e.to_string()))?;
    if args.store_latency.is_some() && !location.has_proxy() {
        return Err(CliError::usage("--store-latency needs --object-store 's3://BUCKET?endpoint=http://HOST'"));
    }
    Ok(args.tiered.then_some(TieredSettings { location, latency: args.store_latency }))
}
