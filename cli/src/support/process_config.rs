//! The flags and the configuration layers that `quorate server`, `observer` and `config` share.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_host::config::{ConfigError, Layers};

use crate::support::error::CliError;

/// Environment variables that have the configuration prefix, but are meant for the client commands.
const OTHER_VARIABLES: &[&str] = &[
    "QUORATE_OBSERVERS",
    "QUORATE_PROFILE",
    "QUORATE_CA_FILE",
    "QUORATE_CERT_FILE",
    "QUORATE_KEY_FILE",
    "QUORATE_USER",
    "QUORATE_PASSWORD",
    "QUORATE_PASSWORD_FILE",
    "QUORATE_TOKEN",
    "QUORATE_TOKEN_FILE",
];

#[derive(Debug, Args)]
#[command(after_help = "\
Precedence: --set, then QUORATE_* environment variables, then the file, then the defaults.
`quorate config show server` prints every value and its source.")]
pub struct ProcessArgs {
    /// Configuration file (TOML)
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Override one key, as in --set listen=127.0.0.1:7301; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Run the node process itself (set by its supervisor)
    #[arg(long, hide = true)]
    pub node_process: bool,
}

/// Parses the `--set KEY=VALUE` flags.
pub fn flags(set: &[String]) -> Result<Vec<(String, String)>, CliError> {
    let parse = |text: &String| {
        let pair = text.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.to_owned()));
        pair.ok_or_else(|| CliError::usage(format!("--set {text}: write KEY=VALUE")))
    };
    set.iter().map(parse).collect()
}

/// The layers in order of precedence: flags, environment, file, defaults.
pub fn layers<'a>(file: Option<&'a Path>, flags: &[(String, String)], optional_keys: &'a [&'a str]) -> Layers<'a> {
    Layers { file, ignored_env: OTHER_VARIABLES, flags: flags.to_vec(), optional_keys, ..Layers::default() }
}

/// A configuration that cannot be loaded is a usage error.
pub fn config_error(error: ConfigError) -> CliError {
    CliError::usage(error.to_string())
}
