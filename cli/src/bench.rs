//! `quorate bench`: figures on standard output, progress on standard error.

use std::future::Future;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::ProgressBar;
use quorate_chaos::bench::{
    catch_up, failover, keys, neighbours, outage, outcome, partitions, publish, quiet, steady, stuck, write_back,
    Burden, CatchUpSettings, FailoverSettings, Fault, Ground, KeysSettings, NeighboursSettings, OutageSettings,
    PartitionsSettings, PublishSettings, QuietSettings, Report, SteadySettings, Strike, StuckSettings, Target,
    WriteBackSettings,
};
use quorate_chaos::cluster::{Launch, SMALL_LOG};
use quorate_chaos::network;
use quorate_client::{Client, RetentionChange};
use quorate_host::space::allow_open_files;
use quorate_proto::limits::KEYS_FEWEST;
use tokio::signal::unix::{signal, SignalKind};

use crate::args::{
    BenchArgs, BenchCommon, BenchVerb, BurdenName, FailoverCommon, FaultName, Global, HandoffArgs, TargetFault,
};
use crate::connect::{named_by_hand, observers};
use crate::fail::{Exit, Fail};
use crate::output::Output;
use crate::timelines;

pub async fn run(args: BenchArgs, global: &Global, output: &Output) -> Result<ExitCode, Fail> {
    // A thousand producers have a thousand clients.
    allow_open_files();
    let BenchArgs { private, wal_size, verb } = args;
    // Not left to clap, which wants both on the same side of the verb.
    if wal_size.is_some() && !private {
        return Err(Fail::usage("--wal-size is for a cluster that is started for the benchmark: add --private"));
    }
    let wal_size = wal_size.as_deref().unwrap_or(SMALL_LOG);
    if let BenchVerb::Timelines { reports, plot } = &verb {
        return timelines::run(reports, plot.as_deref(), output);
    }
    let plot = match &verb {
        BenchVerb::Failover { common, .. } | BenchVerb::Handoff(HandoffArgs { common, .. }) => common.plot.clone(),
        _ => None,
    };
    let strikes = matches!(verb, BenchVerb::Failover { .. } | BenchVerb::Handoff(_));
    if strikes && !private && !global.observers.is_empty() && !named_by_hand() {
        let what = "this would strike the cluster that QUORATE_OBSERVERS names";
        return Err(Fail::usage(format!("{what}: add --private, or name it with --observers if you mean it")));
    }
    let target = target(private, wal_size, global, output).await?;
    let running = match &target {
        Target::Running(observers) => Some(observers.clone()),
        Target::Private(_) => None,
    };
    let bar = if output.watched() { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
    bar.enable_steady_tick(Duration::from_millis(200));
    let tell = |text: &str| {
        if bar.is_hidden() {
            output.remark(text);
        } else {
            bar.set_message(text.to_owned());
        }
    };
    // What is dropped undoes itself: processes end or go on, networks and disks are whole again, folders go.
    let mut report = tokio::select! {
        report = measure(verb, target, &tell) => report?,
        () = told_to_stop()? => return Err(Fail::error("interrupted: nothing was measured")),
    };
    report.set("cluster", if running.is_some() { "running" } else { "private" });
    if running.is_none() {
        report.set("wal_size", wal_size);
    }
    bar.finish_and_clear();
    if let Some(plot) = plot {
        timelines::draw_one(&report, &plot)?;
    }
    show(&report, output);
    let missed = report.missed();
    for objective in &missed {
        output.remark(&format!("missed: {objective}"));
    }
    if report.audit.sent > 0 && report.audit.acknowledged == 0 {
        return Err(Fail::error("no record was acknowledged: nothing was measured"));
    }
    if let (Some(observers), true) = (running, report.audit.clean()) {
        tidy(&observers, &report, output).await;
    }
    Ok(match report.audit.clean() {
        false => Exit::Verification.into(),
        true if !missed.is_empty() => Exit::Objective.into(),
        true => Exit::Ok.into(),
    })
}

/// The signals that end a process.
pub fn told_to_stop() -> Result<impl Future<Output = ()>, Fail> {
    let listen = |kind| signal(kind).map_err(|e| Fail::error(format!("cannot listen for signals: {e}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Deletes the topic that was made for the measurement in a cluster that goes on. What failed stays to be looked at.
async fn tidy(observers: &[String], report: &Report, output: &Output) {
    let Some(topic) = report.settings.get("topic").and_then(|topic| topic.as_str()) else { return };
    let deleted = async {
        let client = Client::builder().observers(observers.to_vec()).build().await.map_err(|e| e.to_string())?;
        let admin = client.admin();
        // A deleted topic keeps the room that its keys were promised.
        let fewest = RetentionChange { keys: Some(KEYS_FEWEST), ..RetentionChange::default() };
        // A cluster that is not finalized may refuse that.
        let _ = admin.alter_topic(topic, fewest).await;
        let plan = admin.delete_topic(topic, None).await.map_err(|e| e.to_string())?.plan;
        admin.delete_topic(topic, Some(&plan)).await.map_err(|e| e.to_string())
    };
    match deleted.await {
        Ok(_) => output.remark(&format!("deleted {topic}; its records go in 72 h")),
        Err(why) => output.remark(&format!("{topic} stays: {why}")),
    }
}

async fn measure(verb: BenchVerb, target: Target, tell: &(dyn Fn(&str) + Sync)) -> Result<Report, Fail> {
    Ok(match verb {
        BenchVerb::Publish { producers, in_flight, common } => {
            let settings = PublishSettings {
                producers,
                in_flight: in_flight as usize,
                size: size(common.size)?,
                time: time(&common)?,
                partitions: common.partitions,
                idempotency_keys: !common.no_idempotency_keys,
            };
            publish(target, &settings, tell).await?
        }
        BenchVerb::Steady { rate, shape: _, common } => {
            let settings = SteadySettings {
                rate: positive("--rate", rate)?,
                size: size(common.size)?,
                time: time(&common)?,
                partitions: common.partitions,
                idempotency_keys: !common.no_idempotency_keys,
            };
            steady(target, &settings, tell).await?
        }
        BenchVerb::CatchUp { backlog, rate, readers, uneven, cached, size: bytes, seconds, rounds } => {
            let settings = CatchUpSettings {
                backlog: backlog as u64,
                rate: positive("--rate", rate)?,
                readers,
                uneven,
                cached,
                rounds,
                size: size(bytes)?,
                beside: Duration::from_secs_f64(positive("--seconds", seconds)?),
            };
            catch_up(target, &settings, tell).await?
        }
        BenchVerb::Neighbours { rate, producers, in_flight, stuck, behind, size: bytes, seconds } => {
            let settings = NeighboursSettings {
                rate: positive("--rate", rate)?,
                producers,
                in_flight: in_flight as usize,
                stuck,
                behind,
                size: size(bytes)?,
                time: Duration::from_secs_f64(positive("--seconds", seconds)?),
            };
            neighbours(target, &settings, tell).await?
        }
        BenchVerb::Stuck { rate, in_flight, size: bytes, rounds, seconds } => {
            let (rate, time) = (positive("--rate", rate)?, Duration::from_secs_f64(positive("--seconds", seconds)?));
            stuck(target, &StuckSettings { rate, in_flight, size: size(bytes)?, rounds, time }, tell).await?
        }
        BenchVerb::Outage { producers, in_flight, size: bytes, outage: time, seconds } => {
            let settings = OutageSettings {
                producers,
                in_flight: in_flight as usize,
                size: size(bytes)?,
                outage: Duration::from_secs_f64(positive("--outage", time)?),
                beside: Duration::from_secs_f64(positive("--seconds", seconds)?),
            };
            outage(target, &settings, tell).await?
        }
        BenchVerb::Outcome { kills, pause } => {
            let strike = if pause { Strike::Pause } else { Strike::Kill };
            outcome(target, strike, kills, tell).await?
        }
        BenchVerb::Keys { remembered, rounds, seconds, in_flight, size: bytes } => {
            let settings = KeysSettings {
                remembered,
                rounds,
                round: Duration::from_secs_f64(positive("--seconds", seconds)?),
                in_flight: in_flight as usize,
                size: size(bytes)?,
            };
            keys(target, &settings, tell).await?
        }
        BenchVerb::Failover { fault, repeat, common } => {
            failover(target, &settings(fault.into(), repeat, &common)?, tell).await?
        }
        BenchVerb::Handoff(HandoffArgs { repeat, target_fault, common }) => {
            let fault = match target_fault {
                Some(TargetFault::Kill) => Fault::HandoffTargetDies,
                Some(TargetFault::Pause) => Fault::HandoffTargetStops,
                None => Fault::Handoff,
            };
            failover(target, &settings(fault, repeat, &common)?, tell).await?
        }
        BenchVerb::Quiet { minutes, burden, partitions, rate, size: bytes } => {
            let settings = QuietSettings {
                time: Duration::from_secs_f64(positive("--minutes", minutes)? * 60.0),
                burden: burden.into(),
                partitions,
                rate: positive("--rate", rate)?,
                size: size(bytes)?,
            };
            quiet(target, &settings, tell).await?
        }
        BenchVerb::Partitions { partitions: count, rounds, seconds, kills, rate, stored } => {
            let round = Duration::from_secs_f64(positive("--seconds", seconds)?);
            let rate = positive("--rate", rate)?;
            let (rest, stored) = (round * 4, stored as u64);
            let settings = PartitionsSettings { partitions: count, rounds, round, rest, kills, rate, stored };
            partitions(target, &settings, tell).await?
        }
        BenchVerb::WriteBack { rate, size: bytes, rounds, seconds } => {
            let (rate, round) = (positive("--rate", rate)?, Duration::from_secs_f64(positive("--seconds", seconds)?));
            write_back(target, &WriteBackSettings { rate, size: size(bytes)?, rounds, round }, tell).await?
        }
        BenchVerb::Timelines { .. } => unreachable!("it measures nothing"),
    })
}

impl From<BurdenName> for Burden {
    fn from(name: BurdenName) -> Self {
        match name {
            BurdenName::None => Self::None,
            BurdenName::Processors => Self::Processors,
            BurdenName::Flushes => Self::Flushes,
        }
    }
}

impl From<FaultName> for Fault {
    fn from(name: FaultName) -> Self {
        match name {
            FaultName::Kill => Self::Kill,
            FaultName::KillWithSupervisor => Self::KillWithSupervisor,
            FaultName::KillWithObserverLeader => Self::KillWithObserverLeader,
            FaultName::ObserverLeader => Self::ObserverLeader,
            FaultName::Observer => Self::Observer,
            FaultName::Hang => Self::Hang,
            FaultName::Pause => Self::Pause,
            FaultName::Cut => Self::Cut,
            FaultName::Deaf => Self::Deaf,
            FaultName::Mute => Self::Mute,
            FaultName::CutObservers => Self::CutObservers,
            FaultName::RestartAll => Self::RestartAll,
        }
    }
}

fn settings(fault: Fault, repeat: u32, common: &FailoverCommon) -> Result<FailoverSettings, Fail> {
    let rate = positive("--rate", common.rate)?;
    let (partitions, in_flight, size) = (common.partitions, common.in_flight, size(common.size)?);
    Ok(FailoverSettings { fault, repeat, partitions, rate, size, in_flight })
}

/// Before any thread is started: hosts that can be cut off exist only in a network of this process's own.
pub fn enter_network(args: &BenchArgs, global: &Global) -> Result<(), Fail> {
    let BenchVerb::Failover { fault, .. } = &args.verb else { return Ok(()) };
    let named = !args.private && !global.observers.is_empty();
    if Fault::from(*fault).ground() != Ground::Networks || named {
        return Ok(());
    }
    network::enter().map_err(|e| Fail::error(e.to_string()))
}

/// The cluster that was named, else a `quorate dev` that runs, else, or if that is asked for, a private one.
async fn target(private: bool, wal_size: &str, global: &Global, output: &Output) -> Result<Target, Fail> {
    if !private && !global.observers.is_empty() {
        return Ok(Target::Running(global.observers.clone()));
    }
    let here = observers(global);
    let probe = Client::builder().observers(here.clone()).connect_timeout(Duration::from_millis(500));
    if !private && probe.build().await.is_ok() {
        output.remark(&format!("using the running cluster at {}", here.join(",")));
        return Ok(Target::Running(here));
    }
    let binary = std::env::current_exe().map_err(|e| Fail::error(format!("where is this binary? {e}")))?;
    output.remark("starting a private cluster in a temporary directory");
    Ok(Target::Private(Launch { binary, wal_size: wal_size.to_owned() }))
}

fn size(bytes: usize) -> Result<usize, Fail> {
    let allowed = quorate_chaos::payload::MIN_SIZE..=1 << 20;
    if allowed.contains(&bytes) {
        return Ok(bytes);
    }
    Err(Fail::usage(format!("--size must lie between {} bytes and 1 MiB", allowed.start())))
}

fn time(common: &BenchCommon) -> Result<Duration, Fail> {
    Ok(Duration::from_secs_f64(positive("--seconds", common.seconds)?))
}

fn positive(name: &str, value: f64) -> Result<f64, Fail> {
    if value.is_finite() && value > 0.0 && value < 1e6 {
        return Ok(value);
    }
    Err(Fail::usage(format!("{name} must be above 0 and below 1 000 000")))
}

fn show(report: &Report, output: &Output) {
    for finding in &report.findings {
        output.remark(finding);
    }
    if output.json {
        output.json(report);
        return;
    }
    output.line(&report.verdict());
    let machine = &report.machine;
    output.line(&format!(
        "this machine: append+fdatasync {} µs, sequential write {} MB/s, loopback gRPC {} µs, {} CPUs",
        machine.flush_us, machine.write_mb_s, machine.grpc_rtt_us, machine.cpus
    ));
    if let (Some(cpu), Some(written)) = (report.cpu_us_per_record, report.bytes_written_per_byte) {
        output.line(&format!("cost: {cpu} µs CPU per record over all processes, {written} bytes written per byte"));
    }
    for (thread, cpu) in &report.cpu_us_by_thread {
        output.line(&format!("    {thread:<24}{cpu:>10.1} µs"));
    }
    if let Some(figures) = &report.catch_up {
        output.line("processors busy while the backlog was read:");
        for (thread, share) in &figures.processors {
            output.line(&format!("    {thread:<24}{share:>10.2}"));
        }
    }
    if let Some(figures) = &report.partitions {
        output.line(&format!("one busy partition alone, msgs/s: {:?}", figures.alone_msgs_per_s));
        output.line(&format!("the same among the others at rest: {:?}", figures.among_msgs_per_s));
        output.line(&format!("leader of all killed, longest wait (ms): {:?}", figures.dead_node_wait_ms.all));
        output.line(&format!("    until all were served again (ms): {:?}", figures.dead_node_served_ms.all));
        output.line("processors busy at rest:");
        for (thread, share) in &figures.rest_by_thread {
            output.line(&format!("    {thread:<24}{share:>10.3}"));
        }
    }
    if let Some(figures) = &report.failover {
        output.line(&format!("gaps (ms): {:?}", figures.gap_ms.all));
        let pause = &figures.pause_ms;
        output.line(&format!("longest pause until all was calm again: p50 {} ms, max {} ms", pause.p50, pause.max));
        output.line(&format!("records failed to the application: {}, sent again: {}", figures.failed, figures.resent));
        if figures.resent_late > 0 {
            let late = figures.resent_late;
            output.line(&format!("    {late} of them had been sent after the handoff's release"));
        }
        let (agree, known) = (figures.phases_agree, figures.phases_known);
        output.line(&format!("phases on record: {known}, and {agree} of them add up to the gap within 20 ms"));
        for (phase, span) in &figures.phases_ms {
            output.line(&format!("    {:<24}{span:>10.2} ms (median)", phase.replace('_', " ")));
        }
    }
}
