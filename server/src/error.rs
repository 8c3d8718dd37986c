//! Why a data node or its supervisor could not start or had to stop.

use std::path::{Path, PathBuf};

use quorate_host::data_dir::DataDirError;
use quorate_host::net::accept::ListenError;
use quorate_host::telemetry::TelemetryError;
use quorate_host::wal::WalError;

use crate::storage::StorageError;

/// Exit status after a failed write or flush. The supervisor does not restart the node (protocol B3).
pub const EXIT_DISK: i32 = 74;
/// Exit status after a flush has hung for 30 s. The supervisor restarts the node (protocol B4).
pub const EXIT_HUNG: i32 = 75;
/// Exit status after the observers refused this node permanently. The supervisor does not restart it (protocol S2).
pub const EXIT_REFUSED: i32 = 77;
/// Exit status for an invalid configuration, or for another node's data directory. The supervisor does not restart the
/// node.
pub const EXIT_CONFIG: i32 = 78;

/// A failed start or an unrequested stop. Each message is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A setting is missing, invalid or contradicts another.
    #[error("configuration: {0}")]
    Config(String),
    /// The data directory is in use, belongs to another node, or has a newer format.
    #[error("data directory {path}: {what}")]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The data directory or the WAL cannot be opened, but a restart may succeed.
    #[error("{0}")]
    Transient(String),
    /// A listener could not be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The metrics listener could not be opened.
    #[error(transparent)]
    Metrics(#[from] TelemetryError),
    /// The write-ahead log could not be opened.
    #[error("write-ahead log: {0}")]
    Wal(String),
    /// Reading or writing the partitions' files failed.
    #[error("storage: {0}")]
    Storage(String),
    /// The node shut down before it could hand off this many leaderships.
    #[error("shut down while still leading {0} partitions")]
    StillLeading(usize),
    /// The observers refuse this identity.
    #[error("refused by the observers: {0}")]
    Refused(String),
    /// The disk is new, and the incarnation was raised above the old disk's. The node must restart.
    #[error("this node has a new disk: restarting with a higher incarnation")]
    NewDisk,
    /// The child process could not be started or watched.
    #[error("supervisor: {0}")]
    Supervisor(String),
    /// Any other operating system error.
    #[error("{context}: {source}")]
    Io {
        /// The operation that failed.
        context: String,
        /// The system's error.
        source: std::io::Error,
    },
}

impl From<WalError> for ServerError {
    fn from(error: WalError) -> Self {
        if error.is_transient() {
            Self::Transient(error.to_string())
        } else {
            Self::Wal(error.to_string())
        }
    }
}

impl From<StorageError> for ServerError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::NewerFormat { path, what } => Self::DataDir { path, what },
            error => Self::Storage(error.to_string()),
        }
    }
}

impl ServerError {
    /// Wraps an error from the data directory at `path`.
    pub fn data_dir(path: &Path, error: &DataDirError) -> Self {
        if error.is_transient() {
            Self::Transient(error.to_string())
        } else {
            Self::DataDir { path: path.to_owned(), what: error.to_string() }
        }
    }

    /// Wraps an error of the operating system.
    pub fn io(context: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { context: context.into(), source }
    }

    /// The exit status that tells the supervisor whether a restart can help.
    #[must_use]
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::Listen(error) if error.is_transient() => 1,
            Self::Config(_) | Self::DataDir { .. } | Self::Listen(_) | Self::Metrics(_) => EXIT_CONFIG,
            Self::Wal(_) => EXIT_DISK,
            Self::Refused(_) => EXIT_REFUSED,
            Self::Transient(_)
            | Self::Storage(_)
            | Self::StillLeading(_)
            | Self::NewDisk
            | Self::Supervisor(_)
            | Self::Io { .. } => 1,
        }
    }
}
