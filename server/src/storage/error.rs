//! The errors of the storage.

use std::path::{Path, PathBuf};

use quorate_host::space::is_resource_exhausted;

/// A failed operation of the storage.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// An I/O error. After a failed write the disk cannot be trusted (protocol B3).
    #[error("{what} {path}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The bytes on disk are not those that were written. They are never served (protocol B6).
    #[error("{path} is damaged{}: {what}", at_byte(*position))]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The byte position, or 0 if the whole file is concerned.
        position: u64,
        /// The symptom.
        what: String,
    },
    /// Written by a newer version. The files stay untouched, and the node does not start.
    #[error("{path}: {what}")]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The file's version, and the newest that this software reads.
        what: String,
    },
    /// The offset is below the first stored one.
    #[error("offset {offset} is below the first stored offset {first}")]
    BelowFirst {
        /// The requested offset.
        offset: u64,
        /// The first stored offset.
        first: u64,
    },
    /// The group is not hosted here.
    #[error("group {0} has no files here")]
    UnknownGroup(u64),
    /// The storage thread has exited.
    #[error("the storage has stopped")]
    Stopped,
}

impl StorageError {
    /// Whether the error is a missing file.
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
