//! The planned handoff of a partition's leadership (protocol H1, H2). `outgoing` is the old leader's side, and
//! `incoming` the new leader's.
//!
//! ```text
//!  old leader    permit ─► proposals paused ─► all applied, target has the whole log ─► release, time-out-now
//!                   │ 1 s                                                                  │ 1 s
//!                   ▼ resume: held publishes are proposed here                             ▼ held publishes: HANDOFF
//!  winner known  held publishes, and those still in transit, are forwarded ─► answers are relayed to the clients
//!  new leader    forwarded publishes wait until it serves, and are then admitted like any other
//! ```
//! Every step is triggered by an event; only the deadline needs a tick. A forwarded publish keeps its identity, so a
//! client that times out and retries gets the same result.

pub(crate) mod incoming;
pub(crate) mod outgoing;

use std::time::Duration;

/// A handoff succeeds or fails within this time (H2). A forwarded publish waits this long for its leader to serve.
const DEADLINE: Duration = Duration::from_secs(1);
