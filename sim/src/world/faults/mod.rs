//! Fault injection. `inject` dispatches the faults of the plan; the other modules implement the complex ones and the
//! simulated operator.

pub(super) mod clocks;
mod corruption;
mod exit_notices;
mod inject;
pub(super) mod operator;
mod recreate_topic;
mod scaling;
