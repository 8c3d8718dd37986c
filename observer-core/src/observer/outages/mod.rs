//! The outage records that the directory keeps for `quorate slo`.
//!
//! - `failovers`: the phases of each leader change.
//! - `stalls`: outages during which the leader did not change.

mod failovers;
mod stalls;

pub use failovers::{Failovers, RecordBuilder};
pub use stalls::Stalls;
