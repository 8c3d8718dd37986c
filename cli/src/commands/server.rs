//! `quorate server`: runs a supervisor, which runs the data node as its child (protocol S2).

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use quorate_host::config::{load as load_layers, ConfigError, LoadedConfig};
use quorate_server::{run_node, run_supervisor, ChildCommand, ServerConfig, ServerError};

use crate::support::error::{print_stderr, CliError};
use crate::support::process_config::{config_error, flags, layers, ProcessArgs};

/// Shown instead of an invalid `object_store_url`, which may contain a secret.
pub const INVALID_URL: &str = "(invalid)";

/// Keys that have no default.
pub const OPTIONAL: &[&str] = &[
    "tls.cert_file",
    "tls.key_file",
    "tls.ca_file",
    "jwt.jwks_file",
    "wal_dir",
    "object_store_url",
    "advertise",
    "peer_advertise",
    "kafka.listen",
    "kafka.advertise",
    "metrics_listen",
    "log_file",
    "memory.bytes",
    "memory.queued_request_max_bytes",
    "memory.unsent_response_max_bytes",
    "memory.tail_cache_bytes",
    "memory.catch_up_cache_bytes",
    "memory.storage_queue_bytes",
    "node_keys_max",
];

pub fn run(args: &ProcessArgs) -> Result<ExitCode, CliError> {
    let flags = flags(&args.set)?;
    let config = effective(args.config.as_deref(), &flags).map_err(config_error)?;
    let result = if args.node_process {
        run_node(config, quorate_kafka::serve).map(|()| 0)
    } else {
        let child = child(args).map_err(|e| CliError::error(format!("cannot locate this binary: {e}")))?;
        run_supervisor(&config.value, &child)
    };
    match result {
        Ok(status) => Ok(exit_code(status)),
        Err(error) => Ok(report_error(&error)),
    }
}

/// Prints the error. The exit code tells the supervisor whether a restart can help.
fn report_error(error: &ServerError) -> ExitCode {
    print_stderr(&format!("error: {error}"));
    exit_code(error.exit_code())
}

fn exit_code(status: i32) -> ExitCode {
    u8::try_from(status).unwrap_or(1).into()
}

/// The command for the node process: this binary with the same arguments.
fn child(args: &ProcessArgs) -> std::io::Result<ChildCommand> {
    let mut all: Vec<OsString> = vec!["server".into(), "--node-process".into()];
    if let Some(path) = &args.config {
        all.extend(["--config".into(), path.into()]);
    }
    for set in &args.set {
        all.extend(["--set".into(), set.into()]);
    }
    Ok(ChildCommand { program: std::env::current_exe()?, args: all })
}

/// The effective configuration from all layers.
pub fn effective(file: Option<&Path>, flags: &[(String, String)]) -> Result<LoadedConfig<ServerConfig>, ConfigError> {
    let mut loaded: LoadedConfig<ServerConfig> = load_layers(&layers(file, flags, OPTIONAL).with_process_env())?;
    loaded.value.memory().complete(&mut loaded.settings);
    loaded.value.threads().complete(&mut loaded.settings);
    if loaded.value.object_store_url.as_ref().is_some_and(|url| quorate_bucket::Bucket::open(url).is_err()) {
        for setting in loaded.settings.iter_mut().filter(|setting| setting.key == "object_store_url") {
            setting.value = Some(format!("\"{INVALID_URL}\""));
        }
    }
    Ok(loaded)
}

/// Loads a file without the environment.
#[cfg(test)]
pub fn load(file: &Path, flags: &[(String, String)]) -> Result<LoadedConfig<ServerConfig>, ConfigError> {
    load_layers(&layers(Some(file), flags, OPTIONAL))
}
