//! What the command line, the console and the drills share to inspect a cluster from outside.
//!
//! - [`health`]: what keeps a cluster from being healthy.
//! - [`slo`]: summarises the failovers that the observers recorded, with [`percentiles`].
//! - [`mod@verify`]: compares the replicas' data on disk and in the object store.
//! - [`dev_layout`], [`parent_pipe`]: the ports and files of `quorate dev`, and how its processes end with it.

pub mod dev_layout;
pub mod health;
pub mod parent_pipe;
pub mod percentiles;
mod secret;
pub mod slo;
pub mod verify;

pub use secret::Secret;
