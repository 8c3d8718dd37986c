//! Invariants of stored data: acknowledged records survive, corruption is contained, and nothing expires early.

pub mod acknowledged;
pub mod corrupt_replicas;
pub mod expiry;
pub mod majority;
pub mod retained_records;
pub mod stored_records;
pub mod tiered_records;
