//! The pure core of an observer. `quorate_consensus` describes what a core is.
//!
//! ```text
//!   observer::ObserverCore
//!    ├ Directory (state machine)
//!    ├ arbiter (permits), balance
//!    ├ lease (grants)
//!    └ Replica (self-electing)
//! ```

pub mod arbiter;
pub mod balance;
pub mod lease;
pub mod observer;
pub mod why;

#[cfg(test)]
mod fixtures;
