//! Invariant: at most one leader serves a partition at any instant, and serving terms never decrease (protocol F1, V1).
//!
//! An interval starts when the core publishes its `serve_until` time. It ends when the holder's clock reaches that time
//! or the core withdraws it. Reader threads use exactly this value.

use std::ops::{Deref, DerefMut};

use super::intervals::Rights;

/// Checker name in violation reports.
pub const NAME: &str = "one serving leader";

/// Serving intervals.
#[derive(Debug)]
pub struct Serving(Rights);

impl Default for Serving {
    fn default() -> Self {
        Self(Rights::new(NAME))
    }
}

impl Deref for Serving {
    type Target = Rights;
    fn deref(&self) -> &Rights {
        &self.0
    }
}

impl DerefMut for Serving {
    fn deref_mut(&mut self) -> &mut Rights {
        &mut self.0
    }
}
