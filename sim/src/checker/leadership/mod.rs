//! Invariants of elections, permits, leases, fencing and handoffs.

pub mod election_safety;
pub mod fence_window;
pub mod fenced_reads;
pub mod handoff_target;
pub mod handoff_timeout;
pub mod intervals;
pub mod lease_renewals;
pub mod leases;
pub mod permits;
pub mod single_leader;
