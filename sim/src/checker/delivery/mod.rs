//! Invariants that clients observe: no duplicates or gaps, order, linearizability and final key outcomes.

pub mod duplicates;
pub mod halted_keys;
pub mod key_outcomes;
pub mod linearizability;
pub mod ordering;
pub mod resume_gaps;
pub mod topic_isolation;
