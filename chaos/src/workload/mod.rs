//! The loads that benchmarks, drills and tests publish.
//!
//! - `generator`: the open loop ([`OpenLoop`]) and the closed loop ([`closed_loop`]).
//! - `shape` and `source`: the parameters of a load, and the records of one producer.
//! - [`payload`]: the self-describing payload that the audit checks.
//! - [`orders`]: sample CSV rows for `quorate dev` and the tests.

mod generator;
pub mod orders;
pub mod payload;
mod shape;
mod source;

pub use generator::{closed_loop, Ack, Closed, OpenLoop, Progress, Run};
pub use shape::{Shape, KEYS};
