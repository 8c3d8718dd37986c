//! A data node runs one [`NodeCore`](super::NodeCore) per shard, each on its own thread with its own replicas.
//!
//! ```text
//!   clients, peers, WAL, storage ── by group ──► shard k ──► one WAL, with one group commit for all shards
//!   observers ──► primary ── split ───────────► shard k ──► primary ──► observers
//! ```
//! The shards share no state. Each sends its own heartbeats and lease requests. The primary also sends the hello, keeps
//! the directory, and probes the links to the peers. It must handle a session's events before it passes them on, so
//! that the hello precedes the messages of the other shards.
//!
//! - `routing`: which shards get an event.
//! - `summary`, `exchange`: the few figures that shards tell each other.
//! - `trust`: when all shards have recovered from a suspect WAL.

mod exchange;
mod routing;
mod summary;
#[cfg(test)]
mod tests;
mod trust;

pub(crate) use exchange::ShardExchange;
pub use routing::{owner, split};
pub use summary::ShardSummary;
pub use trust::LogTrust;
