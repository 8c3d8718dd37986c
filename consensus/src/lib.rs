//! The pure cores of Quorate: everything that replicas and observers must agree on.
//!
//! A core is single-threaded and deterministic. It takes `(now, event)` and pushes ordered effects. It has no clock,
//! randomness, IO or `await`, so the shells (`server`, `observer`) and the simulator (`sim`) run the same code.
//!
//! ```text
//!   observer::ObserverCore            node::NodeCore
//!    ├ directory (state machine)       ├ observer session, leases
//!    ├ arbiter (permits), balance      └ node::PartitionReplica, one per hosted replica
//!    ├ lease (grants)                      ├ publish pipeline (admission, batching, responses)
//!    └ replica::Replica (self-electing)    ├ partition (state machine)
//!                                          └ replica::Replica (governed: vote gate, fence)
//! ```
//!
//! The shell reads `now` *after* it has dequeued the event, and again for every event (protocol V2).

pub mod arbiter;
pub mod balance;
pub mod directory;
pub mod effect;
pub mod envelope;
pub mod lease;
pub mod node;
pub mod observer;
pub mod partition;
pub mod replica;
pub mod rule;
pub mod runbook;
mod small_map;
pub mod space;
pub mod timing;
pub mod why;
