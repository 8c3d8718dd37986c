//! Layered configuration. Precedence: flags > environment (`QUORATE_…`) > TOML file > defaults.
//!
//! A configuration is a serde struct whose `Default` holds every default. Keys are dotted paths (`timing.fence_ms`) and
//! include their unit. The environment variable for a key is `QUORATE_` plus the key in upper case, with `_` for `.`.
//!
//! An unknown key is an error that suggests the nearest valid key. An unknown environment variable is an error only if
//! it looks like a misspelled key, because Kubernetes injects unrelated variables with the same prefix.
//!
//! In the file, a key within a table that ends in `_file`, such as `tls.ca_file`, is relative to that file.

mod effective;
mod load;
mod tls;

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

pub use effective::EffectiveConfig;
pub use load::load;
pub use tls::{LoadedTls, TlsSettings};

/// Prefix of environment variables that set configuration keys.
pub const ENV_PREFIX: &str = "QUORATE_";

/// The origin of a value. Later variants take precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The built-in default.
    Default,
    /// A default that is derived from the host, as this text describes.
    Host(String),
    /// The configuration file at this path.
    File(PathBuf),
    /// The environment variable of this name.
    Env(String),
    /// The command-line flag of this name.
    Flag(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Host(how) => write!(f, "default for {how}"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Env(name) => write!(f, "environment {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
        }
    }
}

/// The effective value of one key, as `quorate config show` prints it.
#[derive(Clone, Debug, PartialEq)]
pub struct Setting {
    /// Dotted key.
    pub key: String,
    /// Effective value, as TOML; `None` if it is unset.
    pub value: Option<String>,
    /// Default, as TOML; `None` if it has none.
    pub default: Option<String>,
    /// Where the value came from.
    pub source: Source,
}

/// A loaded configuration.
#[derive(Clone, Debug)]
pub struct LoadedConfig<T> {
    /// The deserialized configuration.
    pub value: T,
    /// Every valid key, sorted.
    pub settings: Vec<Setting>,
}

/// The inputs of [`load()`]. Variables and flags are text, parsed according to the type of the key's default.
#[derive(Clone, Debug, Default)]
pub struct Layers<'a> {
    /// The TOML file, if any. It must exist.
    pub file: Option<&'a Path>,
    /// Environment variables as (name, value). Names without [`ENV_PREFIX`] are ignored.
    pub env: Vec<(String, String)>,
    /// Variables that have the prefix but are not configuration keys.
    pub ignored_env: &'a [&'a str],
    /// Command-line flags as (dotted key, value).
    pub flags: Vec<(String, String)>,
    /// Keys of `Option` fields. They must be listed because they are absent from the serialized defaults.
    pub optional_keys: &'a [&'a str],
}

impl Layers<'_> {
    /// Replaces `env` with the environment of this process.
    #[must_use]
    pub fn with_process_env(mut self) -> Self {
        // `std::env::vars` would panic on any variable that is not UTF-8.
        let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value));
        let own = std::env::vars_os().filter_map(text).filter(|(name, _)| name.starts_with(ENV_PREFIX));
        self.env = own.map(|(name, value)| (name, value.to_string_lossy().into_owned())).collect();
        self
    }
}

/// A configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("configuration file {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The file is not valid TOML.
    #[error("configuration file {}: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The parser's message, with line and column.
        reason: String,
    },
    /// A key that does not exist.
    #[error("unknown key `{key}` ({source_text}); {}", advice(nearest))]
    UnknownKey {
        /// The key as it was given.
        key: String,
        /// The layer that set it.
        source_text: String,
        /// The most similar valid key, if any is close.
        nearest: Option<String>,
    },
    /// A value of the wrong type or out of range.
    #[error("key `{key}` ({source_text}): {reason}")]
    BadValue {
        /// The key.
        key: String,
        /// The layer that set it.
        source_text: String,
        /// What is wrong.
        reason: String,
    },
}

fn advice(nearest: &Option<String>) -> String {
    nearest.as_ref().map_or_else(
        || "see `quorate config show server` (or `observer`) for all keys".into(),
        |key| format!("did you mean `{key}`?"),
    )
}
