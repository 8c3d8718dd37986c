//! Deterministic simulation of Quorate. It runs the production cores of the data nodes, observers and client in virtual
//! time, on one thread, from one seed.
//!
//! - [`world`]: one run, with its event loop, workloads and fault injection.
//! - [`plan`]: the faults of a run, by mode.
//! - [`checker`]: the invariants that must hold despite the faults.
//! - [`model`]: simulated hosts, disks and network.
//! - [`mutant`]: the production code with one protocol rule disabled. A checker must catch each mutant.
//! - [`runner`], [`regressions`]: batches of runs, and seeds that found bugs.
//! - [`time`], [`rng`], [`trace`], [`coverage`]: virtual time, randomness and a run's output.
//!
//! `docs/internals/testing.md` describes what the simulator does not cover.

pub mod checker;
pub mod coverage;
mod hosts;
pub mod model;
pub mod mutant;
pub mod plan;
pub mod regressions;
pub mod rng;
pub mod runner;
pub mod time;
pub mod trace;
pub mod world;
