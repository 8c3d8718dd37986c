//! The loads that benchmarks, drills and tests publish.
//!
//! - `generator`: the open loop ([`OpenLoop`]) and the closed loop ([`closed_loop`]).
//! - `spec` and `source`: the parameters of a load, and the records of one producer.
//! - [`orders`]: sample CSV rows for `quorate dev` and the tests.

mod generator;
pub mod orders;
mod source;
mod spec;

pub use generator::{closed_loop, Ack, ClosedLoopResult, LoadStats, LoadTracker, OpenLoop};
pub use spec::{LoadSpec, DEFAULT_KEYS};
