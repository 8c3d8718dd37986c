//! The kinds of Raft entries.

use std::fmt;

use super::{ENTRY_HEADER_LEN, FIRST_LEVEL};
use crate::ids::FeatureLevel;

/// What an entry does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// Appends record batches.
    Batches,
    /// Consumer positions (reserved).
    Positions,
    /// A group member claims the partition (reserved).
    Claim,
    /// Makes the outcome of idempotency keys final (I8).
    Resolve,
    /// Moves the low watermark (W6).
    Trim,
    /// Seals the log (reserved).
    Seal,
    /// Changes a replicated setting: the size of the key window (I7).
    Config,
    /// Delivery records and other trace events (reserved).
    Trace,
}

impl EntryKind {
    /// All kinds.
    pub const ALL: [Self; 8] =
        [Self::Batches, Self::Positions, Self::Claim, Self::Resolve, Self::Trim, Self::Seal, Self::Config, Self::Trace];

    /// Its number in the format.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Batches => 1,
            Self::Positions => 2,
            Self::Claim => 3,
            Self::Resolve => 4,
            Self::Trim => 5,
            Self::Seal => 6,
            Self::Config => 7,
            Self::Trace => 8,
        }
    }

    /// The feature level needed to apply this kind. A leader never proposes a kind above the cluster's level.
    #[must_use]
    pub const fn level(self) -> FeatureLevel {
        match self {
            Self::Batches | Self::Trim | Self::Resolve | Self::Config => FIRST_LEVEL,
            // No version applies the reserved ones.
            Self::Positions | Self::Claim | Self::Seal | Self::Trace => FeatureLevel(u32::MAX),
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

impl fmt::Display for EntryKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Batches => "batches",
            Self::Positions => "positions",
            Self::Claim => "claim",
            Self::Resolve => "resolve",
            Self::Trim => "trim",
            Self::Seal => "seal",
            Self::Config => "config",
            Self::Trace => "trace",
        })
    }
}
