//! Room on the disks of a node.

use std::fmt;

/// How much room a node's disks have left (B5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// Enough.
    #[default]
    Ample,
    /// Below the soft mark: no publishes are taken, leaders go elsewhere.
    Scarce,
    /// Below the hard mark: nothing that carries records is appended.
    Full,
}

impl Room {
    /// All of them, by number.
    pub const ALL: [Self; 3] = [Self::Ample, Self::Scarce, Self::Full];

    /// Its number on the wire and in metrics.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::Ample => 0,
            Self::Scarce => 1,
            Self::Full => 2,
        }
    }

    /// The room of this number; what is not known is the worst.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.into_iter().find(|room| room.number() == number).unwrap_or(Self::Full)
    }
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ample => "ample",
            Self::Scarce => "nearly full",
            Self::Full => "full",
        })
    }
}
