//! `quorate observer`, and `quorate observer rebuild`.

use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate_console::{ConsoleConfig, ConsoleError, Proxy};
use quorate_host::config::{load as load_layers, ConfigError, LoadedConfig};
use quorate_observer::{run_observer, ExitAction, ObserverConfig, ObserverError};

use serde_json::json;

use crate::support::connect::admin;
use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::process_config::{config_error, flags, layers, ProcessArgs};

/// Keys that have no default.
const OPTIONAL: &[&str] = &[
    "tls.cert_file",
    "tls.key_file",
    "tls.ca_file",
    "jwt.jwks_file",
    "initial_admin",
    "min_client_version",
    "metrics_listen",
    "console_listen",
    "console_url",
    "console_drill_reports",
    "log_file",
    "drill_wall_clock_file",
];

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ObserverArgs {
    #[command(subcommand)]
    pub command: Option<ObserverCommand>,
    #[command(flatten)]
    pub process: ProcessArgs,
}

#[derive(Debug, Subcommand)]
pub enum ObserverCommand {
    /// Rebuild the directory from the data nodes after all observers have lost their disks
    #[command(after_help = "\
Without --plan, this only previews the effect and prints a plan token.
Follow docs/runbooks/observers-rebuild.md.")]
    Rebuild {
        /// Use the copies of the directory that the data nodes keep
        #[arg(long, required = true)]
        from_nodes: bool,
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
}

pub fn run(args: &ProcessArgs) -> Result<ExitCode, CliError> {
    let loaded = effective(args.config.as_deref(), &flags(&args.set)?).map_err(config_error)?;
    let config = loaded.value.clone();
    match run_observer(loaded, |tls| start_console(config, tls)) {
        Ok(ExitAction::Stopped) => Ok(ExitCode::SUCCESS),
        Ok(ExitAction::Restart) => Err(restart_process()),
        Err(error) => {
            print_stderr(&format!("error: {error}"));
            Ok(u8::try_from(error.exit_code()).unwrap_or(1).into())
        }
    }
}

/// The settings for a reverse proxy in front of the console.
pub fn console_proxy(config: &ObserverConfig) -> Result<Proxy, ObserverError> {
    let invalid = |why: &str| ObserverError::Config(format!("console_url {why}"));
    let proxy = Proxy::new(config.console_url.as_deref(), config.console_proxies.clone()).map_err(invalid)?;
    if config.tls.is_enabled() && proxy.is_plaintext() {
        return Err(invalid("must use https in a cluster with TLS, because the session's cookie needs it"));
    }
    Ok(proxy)
}

/// Starts the web console on its own thread, if it has a listen address.
fn start_console(config: ObserverConfig, tls: Option<quorate_host::tls::NodeTls>) -> Result<(), ObserverError> {
    let Some(listen) = config.console_listen else { return Ok(()) };
    let console = ConsoleConfig {
        listen,
        proxy: console_proxy(&config)?,
        cluster: config.cluster(),
        node: config.node(),
        name: config.name,
        observers: config.observers.into_iter().map(|member| member.address).collect(),
        tls: tls.zip(config.tls.ca_file),
        drill_reports: config.console_drill_reports,
    };
    quorate_console::start(console).map_err(|error| match error {
        ConsoleError::Listen(error) => error.into(),
        ConsoleError::Tls(_) => ObserverError::Config(error.to_string()),
        ConsoleError::Io(error) => ObserverError::io("cannot start the console", error),
    })
}

/// Previews the rebuild of the directory (protocol M5), or executes it if `plan` is given.
pub async fn rebuild(plan: Option<&str>, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let answer = admin.unstable().rebuild_directory(plan).await?;
    if output.json {
        output.json(&json!({
            "schema": "quorate.rebuild.v1",
            "done": answer.done,
            "plan": answer.plan,
            "effect": answer.effect,
        }));
    } else if answer.done {
        output.line("Rebuilt the directory; see `quorate audit show`.");
        output.line("`quorate why` shows whether all partitions are served.");
    } else {
        output.line("Nothing was changed. The plan would do the following:");
        for line in &answer.effect {
            output.item(line);
        }
        output.line(&format!("plan {}, valid 10 min. To execute it:", answer.plan));
        output.line(&format!("  quorate observer rebuild --from-nodes --plan {}", answer.plan));
    }
    Ok(Exit::Ok.into())
}

/// Replaces this process with a new instance, which discards all connections, threads and locks. Returns only if `exec`
/// fails.
fn restart_process() -> CliError {
    use std::os::unix::process::CommandExt;
    let error = std::process::Command::new("/proc/self/exe").args(std::env::args_os().skip(1)).exec();
    CliError::error(format!("cannot restart the process: {error}; restart this observer manually"))
}

/// The effective configuration from all layers.
pub fn effective(file: Option<&Path>, flags: &[(String, String)]) -> Result<LoadedConfig<ObserverConfig>, ConfigError> {
    load_layers(&layers(file, flags, OPTIONAL).with_process_env())
}

/// Loads a file without the environment.
#[cfg(test)]
pub fn load(file: &Path) -> Result<LoadedConfig<ObserverConfig>, ConfigError> {
    load_layers(&layers(Some(file), &[], OPTIONAL))
}
