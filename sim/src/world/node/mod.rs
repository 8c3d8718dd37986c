//! The shell of a data node: process lifecycle, event loop, effects, WAL, retention, tiering and membership changes.

mod effects;
mod event_loop;
mod lifecycle;
mod membership;
mod retention;
mod tiering;
mod wal;

pub(crate) use super::payload::JobInFlight;
