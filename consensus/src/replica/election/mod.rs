//! Elections.

pub mod gate;
