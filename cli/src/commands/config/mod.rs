//! `quorate config`: shows and validates a configuration file. `cluster` reads and changes that of a running cluster.

mod cluster;

use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use quorate_host::config::{LoadedTls, Setting};
use serde_json::{json, Value};

use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::process_config::{config_error, flags, ProcessArgs};

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    #[command(flatten)]
    Cluster(cluster::ClusterConfigCommand),
    /// Print every value of a configuration file, with defaults and environment variables applied
    Show(ConfigArgs),
    /// Validate a configuration file, and test its object store
    Lint(ConfigArgs),
}

#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// The kind of process
    #[arg(value_enum)]
    kind: ProcessKind,
    #[command(flatten)]
    process: ProcessArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ProcessKind {
    Server,
    Observer,
}

pub fn run(command: &ConfigCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let args = match command {
        ConfigCommand::Cluster(command) => return super::block_on(cluster::run(command, global, output)),
        ConfigCommand::Show(args) | ConfigCommand::Lint(args) => args,
    };
    let (settings, checked) = load(args)?;
    if matches!(command, ConfigCommand::Show(_)) {
        show(&settings, output);
    }
    match checked {
        Err(text) => Err(CliError::usage(text)),
        Ok(LoadedTls { warnings, .. }) => {
            warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
            if matches!(command, ConfigCommand::Lint(_)) && args.kind == ProcessKind::Server {
                super::block_on(check_object_store(args))?;
            }
            if matches!(command, ConfigCommand::Lint(_)) && !output.quiet && !output.json {
                output.line("the configuration is valid");
            }
            Ok(Exit::Ok.into())
        }
    }
}

/// Writes, reads, lists and deletes one object, with the credentials of this process.
async fn check_object_store(args: &ConfigArgs) -> Result<ExitCode, CliError> {
    let loaded = crate::commands::server::effective(args.process.config.as_deref(), &flags(&args.process.set)?);
    if let Some(opened) = loaded.map_err(config_error)?.value.object_store() {
        async { opened?.check().await }.await.map_err(|error| {
            CliError::usage(format!("object_store_url: {error}"))
                .with_hint("The node would start and serve, but tiered storage would fail.")
        })?;
    }
    Ok(Exit::Ok.into())
}

/// Returns the effective settings, and the result of validating them and the TLS files.
fn load(args: &ConfigArgs) -> Result<(Vec<Setting>, Result<LoadedTls, String>), CliError> {
    let flags = flags(&args.process.set)?;
    let file = args.process.config.as_deref();
    match args.kind {
        ProcessKind::Server => {
            let loaded = crate::commands::server::effective(file, &flags).map_err(config_error)?;
            let checked = loaded
                .value
                .validate()
                .and_then(|()| loaded.value.load_security())
                .and_then(|_| loaded.value.load_tls());
            Ok((loaded.settings, checked.map_err(|e| e.to_string())))
        }
        ProcessKind::Observer => {
            let loaded = crate::commands::observer::effective(file, &flags).map_err(config_error)?;
            let checked = loaded
                .value
                .validate()
                .and_then(|()| crate::commands::observer::console_proxy(&loaded.value))
                .and_then(|_| loaded.value.load_security())
                .and_then(|_| loaded.value.load_tls());
            Ok((loaded.settings, checked.map_err(|e| e.to_string())))
        }
    }
}

pub fn to_json(settings: &[Setting]) -> Value {
    let one =
        |s: &Setting| json!({"key": s.key, "value": s.value, "default": s.default, "source": s.source.to_string()});
    json!({"schema": "quorate.config.v1", "settings": settings.iter().map(one).collect::<Value>()})
}

/// The width of a column of values. A longer value shifts the rest of its line, and is never truncated or wrapped.
const VALUE_WIDTH: usize = 20;

fn show(settings: &[Setting], output: &Output) {
    if output.json {
        output.json(&to_json(settings));
        return;
    }
    let key_width = settings.iter().map(|setting| setting.key.len()).max().unwrap_or_default();
    let print = |key: &str, value: Option<&str>, default: Option<&str>, source: &str| {
        let [value, default] = [value, default].map(|text| text.unwrap_or("-"));
        output.line(&format!("{key:<key_width$}  {value:<VALUE_WIDTH$}  {default:<VALUE_WIDTH$}  {source}"));
    };
    print("KEY", Some("VALUE"), Some("DEFAULT"), "SOURCE");
    for setting in settings {
        print(&setting.key, setting.value.as_deref(), setting.default.as_deref(), &setting.source.to_string());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_reference_page_lists_every_key_with_its_default() {
        let page = include_str!("../../../../docs/reference/configuration.md");
        let empty = tempfile::NamedTempFile::new().expect("a file");
        let server = crate::commands::server::load(empty.path(), &[]).expect("loads").settings;
        let observer = crate::commands::observer::load(empty.path()).expect("loads").settings;
        for (heading, settings) in [("Data node\n", server), ("Observer\n", observer)] {
            let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect("a section");
            let rows: Vec<&str> = section.lines().filter(|line| line.starts_with("| `")).collect();
            for setting in &settings {
                let default = match (setting.key.as_str(), &setting.default) {
                    // The defaults of these keys are placeholders that fail validation.
                    ("cluster_id" | "node_id" | "name" | "observers", _) => "required".to_owned(),
                    (_, Some(value)) => format!("`{value}`"),
                    (_, None) => "none".to_owned(),
                };
                let start = format!("| `{}` | {default} |", setting.key);
                assert!(rows.iter().any(|row| row.starts_with(&start)), "{heading}no row starts with {start}");
            }
            assert_eq!(rows.len(), settings.len(), "{heading}a row is repeated, or its key does not exist");
        }
    }
}
