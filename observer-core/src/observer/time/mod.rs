//! The observers' notion of time (protocol W5).
//!
//! - `clock`: cluster time, the median of the observers' wall clocks.
//! - `steady`: cluster time without the clock jumps that no operator has accepted.

mod clock;
mod steady;

pub use clock::ClusterClock;
pub use steady::SteadyTime;
