//! Invariant: at most one leader serves a partition at any instant, and serving terms never decrease (protocol F1, V1).
//!
//! An interval starts when the core publishes its `serve_until` time. It ends when the holder's clock reaches that time
//! or the core withdraws it. Reader threads use exactly this value.

use std::ops::{Deref, DerefMut};

use super::intervals::ExclusiveIntervals;

/// Checker name in violation reports.
pub const NAME: &str = "one serving leader";

/// Serving intervals.
#[derive(Debug)]
pub struct ServingIntervals(ExclusiveIntervals);

impl Default for ServingIntervals {
    fn default() -> Self {
        Self(ExclusiveIntervals::new(NAME))
    }
}

impl Deref for ServingIntervals {
    type Target = ExclusiveIntervals;
    fn deref(&self) -> &ExclusiveIntervals {
        &self.0
    }
}

impl DerefMut for ServingIntervals {
    fn deref_mut(&mut self) -> &mut ExclusiveIntervals {
        &mut self.0
    }
}
