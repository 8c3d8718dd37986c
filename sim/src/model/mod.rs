//! Simulated hosts and their environment: what the shells and the operating system provide in production.
//!
//! - [`data_node`], [`observer_node`], [`client`]: hosts that wrap the production cores.
//! - [`disk`], [`storage`], [`corruption`]: the write-ahead log, segments, and corruption of both.
//! - [`network`], [`stream`]: links and connections.
//! - [`object_store`]: the bucket of a tiered topic.

mod bad_checksum;
pub mod client;
pub mod corruption;
pub mod data_node;
pub mod disk;
pub mod network;
pub mod object_store;
pub mod observer_node;
pub mod shards;
pub mod storage;
pub mod stream;
