//! The free-space level of a node's disks.

use std::fmt;

/// How much free space a node's disks have (protocol B5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// Above the soft threshold.
    #[default]
    Sufficient,
    /// Below the soft threshold. Publishes are refused, and leaderships move to other nodes.
    Low,
    /// Below the hard threshold. No entry that contains records is appended.
    Full,
}

impl DiskSpace {
    /// All values, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Sufficient, Self::Low, Self::Full];

    /// Its number on the wire and in metrics.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::Sufficient => 0,
            Self::Low => 1,
            Self::Full => 2,
        }
    }

    /// The inverse of [`Self::number`]. An unknown number maps to `Full`.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.into_iter().find(|level| level.number() == number).unwrap_or(Self::Full)
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sufficient => "sufficient",
            Self::Low => "nearly full",
            Self::Full => "full",
        })
    }
}
