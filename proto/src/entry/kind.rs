//! The kinds of Raft entries.

use super::{ENTRY_HEADER_LEN, FIRST_LEVEL};
use crate::ids::FeatureLevel;

/// What an entry does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// Appends record batches.
    Batches,
    /// Changes the claims and the progress of consumer groups (G1 to G3).
    Offsets,
    /// Makes the outcome of idempotency keys final (I8).
    Resolve,
    /// Moves the low watermark (W6).
    Trim,
    /// Changes a replicated setting: the size of the key window (I7).
    Config,
    /// Changes what is in the object store, or what the replicas keep of it (T1).
    Tiering,
}

impl EntryKind {
    /// All kinds.
    pub const ALL: [Self; 6] = [Self::Batches, Self::Offsets, Self::Resolve, Self::Trim, Self::Config, Self::Tiering];

    /// Its number in the format.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Batches => 1,
            Self::Offsets => 2,
            Self::Resolve => 4,
            Self::Trim => 5,
            Self::Config => 7,
            Self::Tiering => 8,
        }
    }

    /// The feature level needed to apply this kind. A leader never proposes a kind above the cluster's level.
    #[must_use]
    pub const fn level(self) -> FeatureLevel {
        match self {
            Self::Batches | Self::Offsets | Self::Trim | Self::Resolve | Self::Config | Self::Tiering => FIRST_LEVEL,
        }
    }

    /// Whether an encoded entry appends records. Returns false for an invalid entry, which is rejected when it is
    /// applied.
    #[must_use]
    pub fn carries_records(payload: &[u8]) -> bool {
        payload.len() >= ENTRY_HEADER_LEN && Self::from_number(payload[1]) == Some(Self::Batches)
    }

    pub(super) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}
