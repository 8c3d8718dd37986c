//! The load-shedding level that a leader reports.

use crate::batch::Priority;
use crate::enums::LoadShedding;

/// The highest priority that a leader sheds because its log is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OverloadLevel {
    /// Nothing is shed.
    #[default]
    None,
    /// Low priority is shed.
    Low,
    /// Low and normal priority are shed.
    Normal,
    /// All priorities are shed.
    Core,
}

impl OverloadLevel {
    /// All values, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::None, Self::Low, Self::Normal, Self::Core];

    /// Its number on the wire and in metrics.
    #[must_use]
    pub const fn number(self) -> u32 {
        self as u32
    }

    /// The inverse of [`Self::number`]. An unknown number maps to `Core`.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.get(number as usize).copied().unwrap_or(Self::Core)
    }

    /// Whether publishes of this priority are refused.
    #[must_use]
    pub const fn refuses(self, priority: Priority) -> bool {
        (priority.rank() as u32) < self.number()
    }

    /// The level as clients see it.
    #[must_use]
    pub const fn shedding(self) -> LoadShedding {
        match self {
            Self::None => LoadShedding::None,
            Self::Low => LoadShedding::Low,
            Self::Normal => LoadShedding::LowAndNormal,
            Self::Core => LoadShedding::All,
        }
    }

    /// Describes the shed priorities for humans. Empty if there are none.
    #[must_use]
    pub fn shed_priorities(self) -> &'static str {
        self.shedding().refused().unwrap_or_default()
    }
}
