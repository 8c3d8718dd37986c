//! The two clocks by which entries are stamped (protocol W5). A node's own wall clock is never used.
//!
//! - `cluster_time`: the observers' time, one per node.
//! - `log_clock`: the time of one log, which takes over after a clock jump.

pub(crate) mod cluster_time;
pub(crate) mod log_clock;
