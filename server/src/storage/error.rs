//! What can go wrong in the storage.

use std::path::{Path, PathBuf};

use quorate_host::space::is_resource_exhausted;

/// A failed operation of the storage.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// An I/O error. After a failed write the disk cannot be trusted (protocol B3).
    #[error("{what} {path}: {source}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// On which file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The bytes on disk are not those that were written. They are never served (protocol B6).
    #[error("{path} is damaged{}: {what}", at_byte(*position))]
    Corrupt {
        /// Which file.
        path: PathBuf,
        /// Where; 0 for the whole of it.
        position: u64,
        /// The symptom.
        what: String,
    },
    /// Written by a newer version. The files stay untouched, and the node does not start.
    #[error("{path}: {what}")]
    NewerFormat {
        /// Which file.
        path: PathBuf,
        /// What it has and what this software reads.
        what: String,
    },
    /// The offset lies below the first that is stored.
    #[error("offset {offset} is below the first stored offset {first}")]
    BelowFirst {
        /// Asked for.
        offset: u64,
        /// First stored.
        first: u64,
    },
    /// The group is not hosted here (any more).
    #[error("group {0} has no files here")]
    UnknownGroup(u64),
    /// The storage thread is gone.
    #[error("the storage has stopped")]
    Stopped,
}

impl StorageError {
    /// A file is not there.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
    }

    pub(super) fn io<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> Self + 'a {
        move |source| Self::Io { what, path: path.to_owned(), source }
    }

    /// A failed flush. It is never retried, even if the cause is a full disk (protocol B3, B5).
    pub(super) fn flush(path: &Path) -> impl FnOnce(std::io::Error) -> Self + '_ {
        move |source| {
            let source = if is_resource_exhausted(&source) { std::io::Error::other(source) } else { source };
            Self::io("cannot flush", path)(source)
        }
    }

    /// A failed read counts as damage to that file. The rest of the disk may be healthy (protocol B6).
    pub(super) fn unreadable(path: &Path, position: u64) -> impl FnOnce(std::io::Error) -> Self + '_ {
        move |error| match is_resource_exhausted(&error) {
            true => Self::io("cannot read", path)(error),
            false => Self::corrupt(path, position, format!("it cannot be read: {error}")),
        }
    }

    pub(crate) fn corrupt(path: &Path, position: u64, what: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_owned(), position, what: what.into() }
    }
}

fn at_byte(position: u64) -> String {
    if position == 0 {
        String::new()
    } else {
        format!(" at byte {position}")
    }
}
