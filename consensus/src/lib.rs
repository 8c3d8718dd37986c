//! What the pure cores of the data node and of the observer share: the Raft replica, the directory and the timeouts.
//!
//! A core is single-threaded and deterministic. It takes `(now, event)` and pushes ordered effects. It has no clock,
//! randomness, IO or `await`, so the shells (`server`, `observer`) and the simulator (`sim`) run the same code.
//!
//! The shell reads `now` *after* it has dequeued the event, and again for every event (protocol V2).

pub mod directory;
pub mod effect;
pub mod envelope;
pub mod replica;
pub mod rule;
pub mod runbook;
pub mod small_map;
pub mod space;
pub mod timing;
