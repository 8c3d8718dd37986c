//! Degraded mode, as a leader reports it.

use crate::batch::Priority;

/// How far a leader's log is behind, by what it therefore refuses (degraded mode).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strain {
    /// Nothing is refused.
    #[default]
    None,
    /// Low priority.
    Low,
    /// Low and normal priority.
    Normal,
    /// Everything.
    Core,
}

impl Strain {
    /// All of them, by number.
    pub const ALL: [Self; 4] = [Self::None, Self::Low, Self::Normal, Self::Core];

    /// Its number on the wire and in metrics.
    #[must_use]
    pub const fn number(self) -> u32 {
        self as u32
    }

    /// From its number; an unknown one, of a newer version, is the highest.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.get(number as usize).copied().unwrap_or(Self::Core)
    }

    /// Publishes of this priority are refused.
    #[must_use]
    pub const fn refuses(self, priority: Priority) -> bool {
        (priority.rank() as u32) < self.number()
    }

    /// What is refused, in words; empty if nothing is.
    #[must_use]
    pub const fn refused(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Low => "low priority",
            Self::Normal => "low and normal priority",
            Self::Core => "everything",
        }
    }
}
