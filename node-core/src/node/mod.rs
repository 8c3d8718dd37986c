//! The pure core of a data node. A shell, or the simulator, feeds [`NodeEvent`]s to [`NodeCore`] and executes the
//! [`NodeEffect`]s that it returns.
//!
//! Two routers hold the parts and pass events to them. Each part owns its state and the decisions about it.
//!
//! ```text
//!   core                  NodeCore, the router of the node
//!   ├ hosting             which replicas the node hosts
//!   ├ scheduler           which partitions need a tick, a report or work at the end of the iteration
//!   ├ session             heartbeats, reports and lease requests to the observers
//!   ├ peers               the other data nodes, and slow links to them
//!   ├ shards              how events and limits are divided if the node runs several cores
//!   ├ wal_health          WAL stalls and failures
//!   ├ limits              node-wide bounds, and each partition's share of them
//!   ├ time                cluster time and log time
//!   └ partition_replica   PartitionReplica, the router of one partition
//!     ├ local             the Raft replica and its state machine; every part below acts on them
//!     ├ publish           admission, batching and answers for publishes and resolves
//!     ├ offsets           claims and commits of consumer groups
//!     ├ read              linearizable reads
//!     ├ apply             the apply queue, the key index, checkpoints and snapshots
//!     ├ retention         expiry of records and idempotency keys
//!     ├ tiering           uploads to the object store
//!     ├ handoff           planned transfer of leadership
//!     └ membership        replica changes
//! ```
//! A partition's parts see their node only through the borrowed `Context`.

mod apply;
mod config;
mod context;
mod core;
pub mod effect;
pub mod event;
mod handoff;
mod hosting;
mod limits;
mod local;
mod membership;
mod offsets;
mod partition_replica;
mod peers;
mod publish;
mod read;
mod refuse;
pub mod retention;
mod scheduler;
mod session;
pub mod shards;
mod status;
pub mod stored;
pub mod tiering;
mod time;
mod wal_health;

pub use self::core::NodeCore;
pub use config::{NodeConfig, NodeLimits, StateMachineImage, TieringLimits};
pub use effect::NodeEffect;
pub use event::NodeEvent;
pub use hosting::initial_members;
pub use offsets::query::GroupLags;
pub use offsets::{OffsetsCall, OffsetsReport, OffsetsRequest, OffsetsResponse};
pub use refuse::recovering as recovering_refusal;
pub use status::{NodeCounters, NodeStatus, PartitionStatus};

#[cfg(test)]
mod tests;
