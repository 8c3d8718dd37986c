//! The data node's core: [`NodeCore`] owns every replica that the node hosts, its session with the observers,
//! the leases it holds, and its heartbeat token. Shells and simulator feed [`NodeEvent`]s and execute [`NodeEffect`]s.

mod agenda;
mod applying;
mod checkpoints;
mod cluster_time;
mod config;
mod disk;
mod dispatch;
mod early_keys;
pub mod effect;
pub mod event;
mod execute;
mod handoff;
mod hosting;
mod inspect;
mod key_index;
mod key_room;
mod known;
mod links;
mod log_clock;
mod marks;
mod membership;
mod partition_replica;
mod pipeline;
mod publish;
mod reading;
mod reads;
mod receiving;
mod refuse;
mod resolves;
mod rest;
pub mod retention;
mod rng;
mod session;
mod shares;
mod stalls;
mod status;
pub mod stored;
mod strain;
mod told;
mod window;

pub use config::{MachineImage, NodeConfig, NodeLimits};
pub use dispatch::NodeCore;
pub use effect::NodeEffect;
pub use event::NodeEvent;
pub use hosting::first_members;
pub use status::{NodeCounters, NodeStatus, PartitionStatus};

#[cfg(test)]
mod tests;
