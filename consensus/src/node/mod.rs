//! The data node's core: [`NodeCore`] owns every replica that the node hosts, its session with the observers,
//! the leases it holds, and its heartbeat token. Shells and simulator feed [`NodeEvent`]s and execute [`NodeEffect`]s.

mod apply;
mod config;
mod core;
pub mod effect;
pub mod event;
mod handoff;
mod hosting;
mod limits;
mod local;
mod membership;
mod partition_replica;
mod peers;
mod publish;
mod read;
mod refuse;
pub mod retention;
mod scheduler;
mod session;
mod status;
pub mod stored;
mod time;
mod wal_health;

pub use self::core::NodeCore;
pub use config::{MachineImage, NodeConfig, NodeLimits};
pub use effect::NodeEffect;
pub use event::NodeEvent;
pub use hosting::first_members;
pub use status::{NodeCounters, NodeStatus, PartitionStatus};

#[cfg(test)]
mod tests;
