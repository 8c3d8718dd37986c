//! The command line: `quorate <noun> <verb>`. Each command has a module with its arguments and its handler.
//!
//! - Processes: `server`, `observer`, `config`. `quorate dev` is in [`crate::dev`].
//! - Records: `produce`, `consume`, `outcome` (which also has `resolve`), `trace`.
//! - Consumer groups: `group`, `dlq`.
//! - Administration: `topic`, `partition`, `node`, `leader`, `replica`, `task`, `cluster`, `client`, `audit`.
//! - Access: `access` (`whoami`, `user`, `acl`, `role`), `profile`.
//! - Diagnosis and testing: `why`, `slo`, `verify`, `debug`, `chaos`, `bench`.

mod access;
mod audit;
mod bench;
mod cert;
mod chaos;
mod client;
mod cluster;
mod config;
mod consume;
mod debug;
mod dlq;
mod group;
mod leader;
mod node;
pub mod observer;
mod outcome;
mod partition;
mod produce;
mod profile;
#[cfg(test)]
mod reference;
mod replica;
mod scaling;
pub mod server;
mod slo;
mod task;
mod topic;
mod trace;
mod verify;
mod why;

use std::future::Future;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use quorate_proto::address::check_address;

use crate::dev;
use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::process_config::ProcessArgs;

/// A replicated message log: majority-acknowledged, ordered, and deduplicated by idempotency key
#[derive(Debug, Parser)]
#[command(name = "quorate", version, propagate_version = true, arg_required_else_help = true)]
#[command(after_help = "\
Start here:
  quorate dev
  quorate produce orders --file orders.csv --format csv --key-field 3 \\
    --idempotency-field '{3}:{line}'
  quorate consume orders --from earliest --count 10

Exit codes: 0 success, 1 error, 2 invalid usage, 3 outcome unknown, 10 unhealthy,
11 objective missed, 12 verification failed.")]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub global: GlobalArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster on this machine: three data nodes, three observers and the topic `orders`
    Dev(dev::DevArgs),
    /// Run a data node under its supervisor
    Server(ProcessArgs),
    /// Run an observer, or rebuild the observers' directory
    Observer(observer::ObserverArgs),
    /// Create, inspect, alter, delete and restore topics
    #[command(subcommand)]
    Topic(topic::args::TopicCommand),
    /// Inspect a partition, or force its recovery
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// List data nodes and observers, and drain data nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// List the connected clients
    #[command(subcommand)]
    Client(client::ClientCommand),
    /// Move and pin partition leaders
    #[command(subcommand)]
    Leader(leader::LeaderCommand),
    /// Replace and move replicas
    #[command(subcommand)]
    Replica(replica::ReplicaCommand),
    /// Inspect, wait for and cancel replica changes
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Show, export and verify the audit log
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Publish the rows of a file or of standard input
    Produce(produce::args::ProduceArgs),
    /// Print the records of a topic, alone or as a member of a consumer group
    Consume(consume::args::ConsumeArgs),
    /// Inspect, reset and delete consumer groups
    #[command(subcommand)]
    Group(group::args::GroupCommand),
    /// Inspect, retry and discard a consumer group's dead letters
    #[command(subcommand)]
    Dlq(dlq::args::DlqCommand),
    /// Look up whether a record was committed, by its idempotency key
    #[command(after_help = outcome::OUTCOME_HELP)]
    Outcome(outcome::KeyArgs),
    /// Decide a record's outcome permanently: committed or void
    #[command(after_help = outcome::RESOLVE_HELP)]
    Resolve(outcome::KeyArgs),
    /// Show who published a record, and what each consumer group did with it
    Trace(trace::TraceArgs),
    /// Issue and inspect certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Manage the cluster
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show the principal and the rights of your credentials
    #[command(after_help = access::whoami::HELP)]
    Whoami,
    /// Create, list and delete users, and change their passwords
    #[command(subcommand)]
    User(access::user::UserCommand),
    /// Grant, revoke, list and check rights
    #[command(subcommand)]
    Acl(access::acl::AclCommand),
    /// Manage roles, which are named sets of principals
    #[command(subcommand)]
    Role(access::role::RoleCommand),
    /// Save and choose the addresses and credentials of clusters
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Compare the replicas' data on disk, or check a stopped node's data directory
    Verify(verify::VerifyArgs),
    /// Explain why a partition is not served, and what to do
    Why(why::WhyArgs),
    /// Show failover durations by cause and by phase
    Slo(slo::SloArgs),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Run chaos drills, and keep signed reports of them
    Chaos(chaos::args::ChaosArgs),
    /// Benchmark a cluster, and audit every record
    Bench(bench::args::BenchArgs),
    /// Read and change cluster settings, and check configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Print a shell completion script
    #[command(alias = "completions", after_help = "Example:\n  source <(quorate completion bash)")]
    Completion {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command; `make dist` uses this
    #[command(hide = true)]
    ManPages {
        /// An existing folder
        out: PathBuf,
    },
}

/// Runs the command, and returns its exit code.
pub fn run(Cli { global, command }: Cli, output: &Output) -> Result<ExitCode, CliError> {
    let global = &global;
    // Data nodes and observers take their log settings and their observers from their configuration.
    let is_node =
        matches!(command, Command::Server(_) | Command::Observer(observer::ObserverArgs { command: None, .. }));
    if let Some(filter) = global.client_log.as_ref().filter(|_| !is_node) {
        quorate_host::telemetry::init_logs(&quorate_host::telemetry::LogTarget::Stderr, filter, Default::default())
            .map_err(|error| CliError::usage(error.to_string()))?;
    }
    if !is_node
        && !matches!(
            command,
            Command::Dev(_)
                | Command::Cluster(cluster::ClusterCommand::Init(_))
                | Command::Config(config::ConfigCommand::Show(_) | config::ConfigCommand::Lint(_))
                | Command::Completion { .. }
        )
    {
        for address in &global.observers {
            check_address(address)
                .map_err(|fault| CliError::usage(format!("--observers or QUORATE_OBSERVERS: {fault}")))?;
        }
    }
    if is_node || matches!(command, Command::Topic(topic::args::TopicCommand::Recover(_))) {
        hide_new_files_from_other_users();
    }
    match command {
        Command::Dev(args) => block_on(dev::run(&args, output)),
        Command::Server(args) => server::run(&args),
        Command::Observer(args) => match args.command {
            None => observer::run(&args.process),
            Some(observer::ObserverCommand::Rebuild { plan, .. }) => {
                block_on(observer::rebuild(plan.as_deref(), global, output))
            }
        },
        Command::Topic(command) => block_on(topic::run(command, global, output)),
        Command::Partition(command) => block_on(partition::run(command, global, output)),
        Command::Node(command) => block_on(node::run(command, global, output)),
        Command::Client(command) => block_on(client::run(command, global, output)),
        Command::Leader(command) => block_on(leader::run(command, global, output)),
        Command::Replica(command) => block_on(replica::run(command, global, output)),
        Command::Task(command) => block_on(task::run(command, global, output)),
        Command::Audit(command) => block_on(audit::run(command, global, output)),
        Command::Produce(args) => block_on(produce::run(args, global, output)),
        Command::Consume(args) => block_on(consume::run(args, global, output)),
        Command::Group(command) => block_on(group::run(command, global, output)),
        Command::Dlq(command) => block_on(dlq::run(command, global, output)),
        Command::Outcome(args) => block_on(outcome::outcome(args, global, output)),
        Command::Resolve(args) => block_on(outcome::resolve(args, global, output)),
        Command::Trace(args) => block_on(trace::run(args, global, output)),
        Command::Cert(command) => cert::run(&command, output),
        Command::Cluster(command) => block_on(cluster::run(command, global, output)),
        Command::Whoami => block_on(access::whoami::run(global, output)),
        Command::User(command) => block_on(access::user::run(command, global, output)),
        Command::Acl(command) => block_on(access::acl::run(command, global, output)),
        Command::Role(command) => block_on(access::role::run(command, global, output)),
        Command::Profile(command) => profile::run(command, global, output),
        Command::Verify(args) => match &args.data_dir {
            Some(dir) => verify::offline(dir, args.wal_dir.as_deref(), output),
            None => block_on(verify::online(args, global, output)),
        },
        Command::Why(args) => block_on(why::run(args, global, output)),
        Command::Slo(args) => block_on(slo::run(args, global, output)),
        Command::Debug(command) => block_on(debug::run(command, global, output)),
        Command::Chaos(args) => chaos::run(args, global, output),
        Command::Bench(args) => block_on(bench::run(args, global, output)),
        Command::Config(command) => config::run(&command, global, output),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
            output.line(String::from_utf8_lossy(&script).trim_end());
            Ok(ExitCode::SUCCESS)
        }
        Command::ManPages { out } => match clap_mangen::generate_to(Cli::command(), &out) {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(error) => Err(CliError::error(format!("cannot write to {}: {error}", out.display()))),
        },
    }
}

/// For the commands that write records to disk. The umask still decides about the group's access.
fn hide_new_files_from_other_users() {
    use rustix::{fs::Mode, process::umask};
    umask(umask(Mode::RWXO) | Mode::RWXO);
}

/// Runs an asynchronous command on a new runtime.
fn block_on(command: impl Future<Output = Result<ExitCode, CliError>>) -> Result<ExitCode, CliError> {
    /// A DNS lookup cannot be cancelled, and must not delay the exit for longer than this.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|e| CliError::error(format!("cannot start a runtime: {e}")))?;
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::options::OutputFormat;

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn global_options_are_accepted_after_the_subcommand() {
        let cli = Cli::try_parse_from(["quorate", "node", "list", "--output", "json", "--observers", "a:1,b:2"]);
        let global = cli.expect("parses").global;
        assert_eq!(global.output, OutputFormat::Json);
        assert_eq!(global.observers, ["a:1", "b:2"]);
    }
}
