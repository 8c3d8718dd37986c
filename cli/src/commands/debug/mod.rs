//! `quorate debug bundle`: `collect` gathers the diagnostics, and `bundle` writes the archive.

mod bundle;
mod collect;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::json;

use crate::commands::{config, observer, server};
use crate::support::connect::client;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, plural, Output, Text};
use crate::support::process_config::config_error;
use crate::support::units::format_size;
use bundle::Bundle;

#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Write the cluster's state and metrics to an archive, without records or secrets
    Bundle(BundleArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
The archive names hosts, topics, groups and clients. It has no records, message
keys, private keys, passwords or tokens. A part that cannot be collected is
listed as missing, so the command also works while the cluster is down.

Examples:
  quorate debug bundle
  journalctl -u quorate --since -1h > node.log
  quorate debug bundle --server-config /etc/quorate/server.toml --log node.log")]
pub struct BundleArgs {
    /// The file to write; it must not exist [default: quorate-debug-TIME.tar.gz]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Add the settings of this data node, and the end of its log_file; may be repeated
    #[arg(long, value_name = "FILE")]
    server_config: Vec<PathBuf>,
    /// Add the settings of this observer, and the end of its log_file; may be repeated
    #[arg(long, value_name = "FILE")]
    observer_config: Vec<PathBuf>,
    /// Add the last 8 MiB of this file, unchanged; may be repeated
    #[arg(long, value_name = "FILE")]
    log: Vec<PathBuf>,
}

pub async fn run(command: DebugCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let DebugCommand::Bundle(args) = command;
    let now = jiff::Timestamp::now();
    let name = format!("quorate-debug-{}", now.strftime("%Y%m%dT%H%M%SZ"));
    let path = args.out.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let mut bundle = Bundle::default();
    add_local_files(&args, &mut bundle)?;
    match client(global).await {
        Ok(client) => collect::cluster(&client, global.time_left(), &mut bundle).await,
        Err(error) => bundle.add("cluster", Err(error.message().to_owned())),
    }
    let bytes = bundle
        .write(&path, &name, now)
        .map_err(|error| CliError::error(format!("cannot write {}: {error}", path.display())))?;
    let (files, missing) = (bundle.file_names(), bundle.missing());
    output.result(
        || json!({ "schema": "quorate.debug_bundle.v1", "path": path, "files": files, "missing": missing }),
        || {
            let mut text = Text::default();
            text.line(&format!("Wrote {} ({}, {}).", path.display(), plural(files.len(), "file"), format_size(bytes)));
            if !missing.is_empty() {
                text.line("These parts are missing:");
            }
            for (part, why) in missing {
                text.item(&escape(&format!("{part}: {why}").replace('\n', " ")));
            }
            text
        },
    );
    Ok(Exit::Ok.into())
}

/// Adds parsed settings and never the file itself, whose comments could hold anything. No setting is a secret.
fn add_local_files(args: &BundleArgs, bundle: &mut Bundle) -> Result<(), CliError> {
    let mut processes = Vec::new();
    for file in &args.server_config {
        let loaded = server::effective(Some(file), &[]).map_err(config_error)?;
        processes.push((loaded.value.name, loaded.settings, loaded.value.log_file));
    }
    for file in &args.observer_config {
        let loaded = observer::effective(Some(file), &[]).map_err(config_error)?;
        processes.push((loaded.value.name, loaded.settings, loaded.value.log_file));
    }
    for (name, settings, log_file) in processes {
        bundle.add_json(&bundle::path("config", &name, "json"), Ok(config::to_json(&settings)));
        if let Some(file) = log_file {
            bundle.add(&bundle::path("logs", &name, "log"), collect::log_tail(&file));
        }
    }
    // The number keeps files with the same name apart.
    for (number, file) in (1..).zip(&args.log) {
        let name = format!("{number}-{}", file.file_stem().unwrap_or_default().to_string_lossy());
        bundle.add(&bundle::path("logs", &name, "log"), collect::log_tail(file));
    }
    Ok(())
}
