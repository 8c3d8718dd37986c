//! `quorate bench`: figures on standard output, progress on standard error.

pub mod args;

use std::process::ExitCode;
use std::time::Duration;

use indicatif::ProgressBar;
use quorate_chaos::bench::{
    catch_up, consume, failover, publish, steady, CatchUpSettings, ConsumeFigures, ConsumeSettings, EndToEnd,
    FailoverSettings, ProgressFn, PublishSettings, Report, SteadySettings, Target,
};
use quorate_chaos::cluster::{ClusterAccess, LaunchOptions, DEV_WAL_SIZE};
use quorate_client::RetentionChange;
use quorate_host::space::raise_open_file_limit;
use quorate_proto::limits::KEYS_MIN_FLOOR;

use self::args::{BenchArgs, BenchCommand};
use crate::support::connect::{access, builder};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::signals::Signals;

pub async fn run(args: BenchArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    // The processes of a private cluster inherit the limit.
    raise_open_file_limit();
    let BenchArgs { private, wal_size, secure, command } = args;
    // clap's `requires` would need both flags on the same side of the subcommand.
    if wal_size.is_some() && !private {
        return Err(CliError::usage("--wal-size applies only to a private cluster: add --private"));
    }
    if secure && !private {
        return Err(CliError::usage("--secure applies only to a private cluster: add --private"));
    }
    let wal_size = wal_size.as_deref().unwrap_or(DEV_WAL_SIZE);
    if matches!(command, BenchCommand::Failover { .. })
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
    let mut signals = Signals::install()?;
    // Dropping the benchmark resumes paused processes, and stops and deletes a private cluster.
    let mut report = tokio::select! {
        report = measure(command, target.clone(), &progress) => report?,
        () = signals.recv() => return Err(CliError::error("interrupted: nothing was measured")),
    };
    bar.finish_and_clear();
    match target {
        Target::Running(_) => report.set("cluster", "running"),
        Target::Private(_) => {
            report.set("cluster", "private");
            report.set("wal_size", wal_size);
            report.set("secure", secure);
        }
    }
    print_report(&report, output);
    if report.audit.sent > 0 && report.audit.acknowledged == 0 {
        return Err(CliError::error("no record was acknowledged: nothing was measured"));
    }
    if !report.is_clean() {
        // The topic stays for investigation.
        return Ok(Exit::VerificationFailed.into());
    }
    if let Target::Running(access) = target {
        delete_topic(&access, &report, output).await;
    }
    Ok(Exit::Ok.into())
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
            return Ok(Target::Running(Box::new(running)));
        }
        if builder(global)?.connect_timeout(Duration::from_millis(500)).build().await.is_ok() {
            output.note(&format!("using the running cluster at {}", running.profile.observers.join(",")));
            return Ok(Target::Running(Box::new(running)));
        }
    }
    let binary = std::env::current_exe().map_err(|e| CliError::error(format!("cannot locate this binary: {e}")))?;
    Ok(Target::Private(LaunchOptions { binary, wal_size: wal_size.to_owned(), secure }))
}

async fn measure(
    command: BenchCommand,
    target: Target,
    progress: ProgressFn<'_>,
) -> Result<Report, quorate_chaos::Error> {
    match command {
        BenchCommand::Publish { producers, in_flight, load } => {
            let settings = PublishSettings {
                producers,
                in_flight: in_flight as usize,
                size: load.size,
                duration: load.seconds,
                partitions: load.partitions,
                idempotency_keys: !load.no_idempotency_keys,
            };
            publish(target, &settings, progress).await
        }
        BenchCommand::Steady { rate, load } => {
            let settings = SteadySettings {
                rate,
                size: load.size,
                duration: load.seconds,
                partitions: load.partitions,
                idempotency_keys: !load.no_idempotency_keys,
            };
            steady(target, &settings, progress).await
        }
        BenchCommand::Failover { fault, repeat, partitions, rate, size } => {
            failover(target, &FailoverSettings { fault: fault.into(), repeat, partitions, rate, size }, progress).await
        }
        BenchCommand::CatchUp { backlog, rate, readers, size, seconds } => {
            let settings = CatchUpSettings { backlog: backlog as u64, rate, readers, size, baseline: seconds };
            catch_up(target, &settings, progress).await
        }
        BenchCommand::Consume { in_flight, rate, groups, size, seconds, partitions } => {
            let settings =
                ConsumeSettings { in_flight: in_flight as usize, rate, groups, size, duration: seconds, partitions };
            consume(target, &settings, progress).await
        }
    }
}

/// Deletes the benchmark's topic from a cluster that keeps running.
async fn delete_topic(access: &ClusterAccess, report: &Report, output: &Output) {
    let Some(topic) = report.settings.get("topic").and_then(|topic| topic.as_str()) else { return };
    let delete = async {
        let admin = access.connect().await.map_err(|e| e.to_string())?.admin();
        // A deleted topic keeps its reserved key capacity, so shrink that first. This is only an optimisation.
        let _ = admin
            .alter_topic(topic, RetentionChange { keys: Some(KEYS_MIN_FLOOR), ..RetentionChange::default() })
            .await;
        let plan = admin.delete_topic(topic, None).await.map_err(|e| e.to_string())?.plan;
        admin.delete_topic(topic, Some(&plan)).await.map_err(|e| e.to_string())
    };
    match delete.await {
        Ok(_) => output.note(&format!("deleted {topic}; its records are purged in 72 h")),
        Err(error) => output.note(&format!("cannot delete {topic}: {error}")),
    }
}

fn print_report(report: &Report, output: &Output) {
    report.findings.iter().for_each(|finding| output.note(finding));
    if output.json {
        return output.json(report);
    }
    output.line(&report.summary());
    report.consume.iter().for_each(|figures| print_consume_figures(figures, output));
    let machine = &report.machine;
    output.line(&format!(
        "this machine: append+fdatasync {} µs, sequential write {} MB/s, loopback gRPC {} µs, {}",
        machine.flush_us,
        machine.write_mb_s,
        machine.grpc_rtt_us,
        plural(machine.cpus, "CPU")
    ));
    if let (Some(cpu), Some(written)) = (report.cpu_us_per_record, report.bytes_written_per_byte) {
        output.line(&format!("cost: {cpu} µs CPU per record over all processes, {written} bytes written per byte"));
    }
    for (thread, cpu) in &report.cpu_us_by_thread {
        output.line(&format!("    {thread:<24}{cpu:>10.1} µs"));
    }
    if let Some(switches) = report.context_switches_per_s {
        output.line(&format!("cluster: {switches} context switches per second; its busiest threads, per record:"));
    }
    for busy in &report.busiest_threads {
        let name = format!("{}/{}", busy.process, busy.thread);
        output.line(&format!("    {name:<24}{:>10.2} µs", busy.cpu_us_per_record));
    }
    let Some(figures) = &report.failover else { return };
    output.line(&format!("gaps (ms): {:?}", figures.gap_ms.all));
    let pause = &figures.longest_pause_ms;
    output.line(&format!("longest pause of any cause: p50 {} ms, max {} ms", pause.p50, pause.max));
    output.line(&format!("records failed: {}, resent: {}", figures.failed, figures.resent));
    if figures.resent_after_release > 0 {
        output.line(&format!("    {} first sent after the old leader's release", figures.resent_after_release));
    }
    for (phase, median) in &figures.phases_ms {
        output.line(&format!("    {:<24}{median:>10.2} ms (median)", phase.replace('_', " ")));
    }
}

fn print_consume_figures(figures: &ConsumeFigures, output: &Output) {
    for EndToEnd { groups, latency_ms: latency, publish_latency_ms: publish } in &figures.end_to_end {
        output.line(&format!(
            "end to end, {}: p50 {} ms, p99 {} ms (publish p99 {} ms)",
            plural(*groups, "group"),
            latency.p50,
            latency.p99,
            publish.p99
        ));
    }
    let audit = &figures.delivery_audit;
    output.line(&format!(
        "deliveries: {}; {} missing, {} duplicate, {} reordered; lag {}",
        audit.read, audit.lost, audit.duplicate, audit.reordered, figures.lag
    ));
}
