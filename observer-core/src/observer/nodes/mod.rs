//! The observer's side of its contact with data nodes and their supervisors (protocol S2, P2, V4).
//!
//! - `sessions`: the open sessions, and the assignments that are pushed over them.
//! - `registration`: which process may register under a node ID.
//! - `exit_notices`: supervisors' reports that a process has exited.

mod exit_notices;
mod registration;
mod sessions;

pub use exit_notices::ExitNotices;
pub use registration::Registrar;
pub use sessions::{acknowledge_heartbeat, Rejection, Sessions};
