//! The observer's core: directory, arbiter, leases, and the observers' own self-electing replica.
//!
//! ```text
//! sessions ──► view ──► arbiter ──► commands ──► replica ──► applied ──► directory ──► permits, leases, assignments,
//!              (what was heard)     (proposed)   (commit)                              routes: only from here
//! ```

mod admin;
mod config;
mod control;
mod core;
pub mod effect;
pub mod event;
mod health;
mod log;
mod nodes;
mod outages;
mod time;

pub use self::config::{observer_of, replica_of, ObserverConfig, StartError, SNAPSHOT_ENTRIES};
pub use self::core::ObserverCore;
pub use admin::break_glass::BreakGlassPlan;
pub use effect::ObserverEffect;
pub use event::ObserverEvent;
pub use admin::rebuild::RebuildPlan;
pub use admin::accept_time::TimePlan;
pub use admin::topics::DeletionPlan;

#[cfg(test)]
mod tests;
