//! Invariants of the observers' directory and admin calls.

pub mod access_policy;
pub mod admin_calls;
pub mod audit_log;
pub mod directory_agreement;
pub mod directory_rebuild;
pub mod grace_period;
pub mod placement;
