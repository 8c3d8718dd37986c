//! The `quorate` binary: every process of a cluster, and the tools around it.

mod args;
mod commands;
mod dev;
mod support;

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser};
use quorate_proto::address::check_address;

use args::{Args, Verb};
use commands::{
    bench, chaos, cluster, config, consume, leader, node, observer, outcome as key, partition, produce, server, slo,
    task, topic, verify, why,
};
use support::error::{self as fail, Fail};
use support::output::{self, Output};

/// A node allocates for every message: with a thousand partitions at rest a tenth of its time went there.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // First of all: a panic in any thread of a node must end the process, not a part of it (protocol B3).
    quorate_host::wal::install_abort_hook();
    quorate_chaos::cluster::parent_pipe::watch();
    use_small_pages();
    let code = match Args::try_parse() {
        Ok(args) => {
            let output = Output::new(&args.global);
            run(args, &output).unwrap_or_else(|failed| failed.report(&output))
        }
        Err(error) => fail::usage(&error),
    };
    let Some(error) = output::write_error() else { return code };
    fail::complain(&format!("error: cannot write to standard output: {error}; the command itself was carried out"));
    if code == ExitCode::SUCCESS {
        fail::Exit::Error.into()
    } else {
        code
    }
}

/// The allocator asks for pages of 2 MiB, and the kernel clears all of one when its first byte is touched: that was half of what a
/// node under load did (`docs/benchmarks.md`). Inherited by the processes that this one starts.
fn use_small_pages() {
    // An older kernel has no such switch; then it is as slow as it was.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

fn run(args: Args, output: &Output) -> Result<ExitCode, Fail> {
    let global = args.global;
    // The processes of a cluster log as they are configured to.
    let process = matches!(args.verb, Verb::Server(_) | Verb::Observer(args::ObserverArgs { verb: None, .. }));
    if let Some(filter) = global.client_log.as_ref().filter(|_| !process) {
        quorate_host::telemetry::init_logs(&quorate_host::telemetry::LogTarget::Stderr, filter)
            .map_err(|error| Fail::usage(error.to_string()))?;
    }
    if !process && !matches!(args.verb, Verb::Dev(_) | Verb::Config(_) | Verb::Completion { .. }) {
        for address in &global.observers {
            check_address(address)
                .map_err(|fault| Fail::usage(format!("--observers or QUORATE_OBSERVERS: {fault}")))?;
        }
    }
    match args.verb {
        Verb::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Args::command(), "quorate", &mut script);
            output.line(String::from_utf8_lossy(&script).trim_end());
            Ok(ExitCode::SUCCESS)
        }
        Verb::Dev(dev) => dev::run(&dev, output),
        Verb::Server(server) => server::run(&server),
        Verb::Observer(args::ObserverArgs { verb: None, process }) => observer::run(&process),
        Verb::Observer(args::ObserverArgs { verb: Some(args::ObserverVerb::Rebuild { plan, .. }), .. }) => {
            client_side(observer::rebuild(plan.as_deref(), &global, output))
        }
        Verb::Config(config) => config::run(&config, output),
        Verb::Topic(topic) => client_side(topic::run(topic, &global, output)),
        Verb::Partition(partition) => client_side(partition::run(partition, &global, output)),
        Verb::Node(node) => client_side(node::run(node, &global, output)),
        Verb::Leader(leader) => client_side(leader::run(leader, &global, output)),
        Verb::Replica(replica) => client_side(task::replica(replica, &global, output)),
        Verb::Task(task) => client_side(task::run(task, &global, output)),
        Verb::Audit(args::AuditVerb::Show) => client_side(partition::audit(&global, output)),
        Verb::Produce(produce) => client_side(produce::run(produce, &global, output)),
        Verb::Consume(consume) => client_side(consume::run(consume, &global, output)),
        Verb::Outcome(key) => client_side(key::outcome(key, &global, output)),
        Verb::Resolve(key) => client_side(key::resolve(key, &global, output)),
        Verb::Cluster(args::ClusterVerb::Finalize) => client_side(cluster::finalize(&global, output)),
        Verb::Cluster(args::ClusterVerb::AcceptTime { plan }) => {
            client_side(cluster::accept_time(plan.as_deref(), &global, output))
        }
        Verb::Verify(args) => match &args.data_dir {
            Some(dir) => verify::offline(dir, args.wal_dir.as_deref(), output),
            None => client_side(verify::online(args, &global, output)),
        },
        Verb::Why(why) => client_side(why::run(why, &global, output)),
        Verb::Slo(slo) => client_side(slo::run(slo, &global, output)),
        Verb::Chaos(chaos) => chaos::run(chaos, &global, output),
        Verb::Bench(bench) => client_side(bench::run(bench, &global, output)),
    }
}

/// Runs a command that talks to a cluster.
fn client_side(command: impl std::future::Future<Output = Result<ExitCode, Fail>>) -> Result<ExitCode, Fail> {
    /// A DNS lookup cannot be cancelled, and must not delay the exit for longer than this.
    const SHUTDOWN_LIMIT: Duration = Duration::from_millis(200);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|e| Fail::error(format!("cannot start: {e}")))?;
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(SHUTDOWN_LIMIT);
    result
}
