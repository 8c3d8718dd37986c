//! The write path of a partition's leader: requests that become log entries and are answered when those are applied.
//!
//! - `publisher`: publishes from arrival to answer. It uses:
//!   - `admission`: whether a publish is accepted, refused or a duplicate;
//!   - `overload`: load shedding while the log is behind;
//!   - `pipeline`: batching into entries, and the entries in flight;
//!   - `forwarded`: answers to publishes that the previous leader forwarded;
//!   - `stalls`: the periods without acknowledgements.
//! - `resolves`: requests to decide the outcome of an idempotency key.
//! - `proposals`: matches applied entries with the requests that wait for them, for any kind of request.

mod admission;
pub(crate) mod forwarded;
mod overload;
mod pipeline;
pub(crate) mod proposals;
pub(crate) mod publisher;
pub(crate) mod resolves;
pub(crate) mod stalls;
