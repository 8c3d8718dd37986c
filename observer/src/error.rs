//! Errors that prevent an observer from starting or force it to stop.

use quorate_host::data_dir::DataDirError;
use quorate_host::listen::ListenError;
use quorate_host::telemetry::TelemetryError;
use quorate_host::wal::WalError;

/// Exit status for a mistake in the configuration, a port in use, or a data directory that is not this observer's.
pub const EXIT_CONFIG: i32 = 78;

/// One line for the operator each.
#[derive(Debug, thiserror::Error)]
pub enum ObserverError {
    /// The configuration contradicts itself or misses something.
    #[error("configuration: {0}")]
    Config(String),
    /// The data directory is in use, foreign, or of a newer format.
    #[error("{0}")]
    DataDir(String),
    /// The data directory or the log can't be opened now, for a reason that may be gone at the next start.
    #[error("{0}")]
    Transient(String),
    /// A listener could not be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The metrics' listener could not be opened.
    #[error(transparent)]
    Metrics(#[from] TelemetryError),
    /// The write-ahead log could not be opened.
    #[error("{0}")]
    Wal(String),
    /// Log and snapshot do not fit, or hold what this software does not know.
    #[error("{0}; keep the directory for analysis, empty a copy of it and start again: the other observers fill it")]
    Directory(String),
    /// A snapshot or view file can't be read or written.
    #[error("{0}")]
    Files(String),
    /// Anything else of the operating system.
    #[error("{context}: {source}")]
    Io {
        /// What was tried.
        context: String,
        /// What the system said.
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
