//! What the tests of all crates share: one way to skip a test, and one way to wait for a condition.

mod poll;
mod skip;

pub use poll::{eventually, until, Probe};
pub use skip::{has_programs, skip};
