//! Errors that stop a replica: an entry cannot be applied, or a state cannot be restored.

use quorate_proto::batch::BadBatch;
use quorate_proto::entry::BadEntry;
use quorate_proto::ids::{LogIndex, Offset};
use quorate_proto::key_run::BadKeyRun;

/// An entry cannot be applied. The replica must stop, because skipping the entry would diverge from the others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// Entries must come in order without gaps.
    #[error("entries are out of order: expected {expected}, found {found}")]
    Gap {
        /// The next index.
        expected: LogIndex,
        /// The entry's index.
        found: LogIndex,
    },
    /// The entry passed its checksum, but its body cannot be decoded.
    #[error("{index}: {error}")]
    Malformed {
        /// The entry's index.
        index: LogIndex,
        /// What is wrong.
        error: BadEntry,
    },
    /// A batch was valid when it was proposed, but this replica's copy is not.
    #[error("{index}, batch {batch}: this replica's copy is damaged: {error}")]
    Damaged {
        /// The entry's index.
        index: LogIndex,
        /// Which batch of the entry, from 0.
        batch: usize,
        /// What is wrong.
        error: BadBatch,
    },
    /// Offsets would overflow.
    #[error("{index}: no offsets left after {next}")]
    OffsetsExhausted {
        /// The entry's index.
        index: LogIndex,
        /// Next offset.
        next: Offset,
    },
}

/// A state and its key runs cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// Written by a newer version.
    #[error("partition state has schema {0}; this software reads up to {supported}: use a newer version",
        supported = super::SCHEMA)]
    Newer(u32),
    /// The state cannot be decoded.
    #[error("partition state damaged: {0}")]
    Damaged(String),
    /// A key run is damaged.
    #[error(transparent)]
    Run(#[from] BadKeyRun),
    /// The runs are out of order.
    #[error("key runs are out of order: {found} follows {previous}")]
    RunOrder {
        /// Index of the run before.
        previous: LogIndex,
        /// Index that followed.
        found: LogIndex,
    },
    /// The runs hold fewer keys than the window had.
    #[error("the key runs hold {found} keys up to {applied}; the window had {expected}")]
    KeysMissing {
        /// Keys that the state announces.
        expected: u64,
        /// Keys found.
        found: u64,
        /// Applied index of the state.
        applied: LogIndex,
    },
}
