//! Invariant: at most one leader of a partition is inside its fence window at any instant (protocol C2, V1, V2).
//!
//! A window ends at the leader's last quorum contact plus F, as its core computes it after every event. The lease and
//! the leader's no-op entry are ignored, because they would mask faults of the vote gate and of the first contact.

use std::ops::{Deref, DerefMut};

use super::intervals::ExclusiveIntervals;

/// Checker name in violation reports.
pub const NAME: &str = "one leader inside its fence window";

/// Fence windows.
#[derive(Debug)]
pub struct FenceWindows(ExclusiveIntervals);

impl Default for FenceWindows {
    fn default() -> Self {
        Self(ExclusiveIntervals::new(NAME))
    }
}

impl Deref for FenceWindows {
    type Target = ExclusiveIntervals;
    fn deref(&self) -> &ExclusiveIntervals {
        &self.0
    }
}

impl DerefMut for FenceWindows {
    fn deref_mut(&mut self) -> &mut ExclusiveIntervals {
        &mut self.0
    }
}
