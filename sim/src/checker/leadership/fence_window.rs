//! Invariant: at most one leader of a partition is inside its fence window at any instant (protocol C2, V1, V2).
//!
//! A window ends at the leader's last quorum contact plus F, as its core computes it after every event. The lease and
//! the leader's no-op entry are ignored, because they would mask faults of the vote gate and of the first contact.

use std::ops::{Deref, DerefMut};

use super::intervals::Rights;

/// Checker name in violation reports.
pub const NAME: &str = "one leader inside its fence window";

/// Fence windows.
#[derive(Debug)]
pub struct Fenced(Rights);

impl Default for Fenced {
    fn default() -> Self {
        Self(Rights::new(NAME))
    }
}

impl Deref for Fenced {
    type Target = Rights;
    fn deref(&self) -> &Rights {
        &self.0
    }
}

impl DerefMut for Fenced {
    fn deref_mut(&mut self) -> &mut Rights {
        &mut self.0
    }
}
