//! Every TCP connection of a data node, an observer or a supervisor begins in this module.
//!
//! - [`accept`]: binds listeners and accepts connections from clients, peers and metrics scrapers.
//! - [`dial`]: opens connections to peers and observers.
//!
//! Anything that must apply to all connections, such as TLS, belongs in these two places. A test in
//! `sim/tests/layering.rs` checks that no other code in `host`, `server` or `observer` binds, accepts or dials.

pub mod accept;
mod ack_gate;
pub mod dial;
mod failure_log;
#[cfg(test)]
pub(crate) mod tests;

pub use failure_log::impersonation as log_impersonation;
