//! Errors that prevent an observer from starting or force it to stop.

use quorate_host::data_dir::DataDirError;
use quorate_host::net::accept::ListenError;
use quorate_host::telemetry::TelemetryError;
use quorate_host::wal::WalError;

/// Exit status for an invalid configuration, a port in use, or a data directory that this observer cannot use.
pub const EXIT_CONFIG: i32 = 78;

/// A fatal error of an observer. Each is displayed as one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ObserverError {
    /// The configuration is incomplete or inconsistent.
    #[error("configuration: {0}")]
    Config(String),
    /// The data directory is in use, belongs to another node or cluster, or has a newer format.
    #[error("{0}")]
    DataDir(String),
    /// The data directory or the log cannot be opened now, but the next start may succeed.
    #[error("{0}")]
    Transient(String),
    /// A listener could not be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The metrics listener could not be opened.
    #[error(transparent)]
    Metrics(#[from] TelemetryError),
    /// The write-ahead log could not be opened.
    #[error("{0}")]
    Wal(String),
    /// The log and the snapshot do not match, or contain something that this version cannot apply.
    #[error(
        "{0}; keep a copy of the data directory for analysis, then empty it and \
         restart: the other observers restore the state"
    )]
    Directory(String),
    /// A snapshot or the log cannot be read, written or closed.
    #[error("{0}")]
    Files(String),
    /// Any other error of the operating system.
    #[error("{context}: {source}")]
    Io {
        /// The operation that failed.
        context: String,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl From<DataDirError> for ObserverError {
    fn from(error: DataDirError) -> Self {
        let kind = if error.is_transient() { Self::Transient } else { Self::DataDir };
        kind(error.to_string())
    }
}

impl From<WalError> for ObserverError {
    fn from(error: WalError) -> Self {
        let kind = if error.is_transient() { Self::Transient } else { Self::Wal };
        kind(error.to_string())
    }
}

impl ObserverError {
    /// Wraps an error of the operating system.
    pub fn io(context: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { context: context.into(), source }
    }

    /// Exit status of the process.
    #[must_use]
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::Listen(error) if error.is_transient() => 1,
            Self::Config(_) | Self::DataDir(_) | Self::Listen(_) | Self::Metrics(_) => EXIT_CONFIG,
            Self::Wal(_) => quorate_host::wal::EXIT_DISK,
            Self::Transient(_) | Self::Directory(_) | Self::Files(_) | Self::Io { .. } => 1,
        }
    }
}
