//! The data node: the shell around [`quorate_node_core::node`], with its storage and its client interface.
//!
//! | module | role |
//! |---|---|
//! | [`grpc`] | the gRPC adapter: listener, identity, wire format |
//! | [`broker`] | the protocol-neutral interface: publish, fetch, offsets, key outcomes |
//! | [`limits`] | quotas and memory budgets for clients |
//! | [`read`] | the tail cache and catch-up reads |
//! | [`node`] | the process: recovery, the event loop around the core, shutdown ([`run_node`]) |
//! | [`storage`] | segments, idempotency keys, checkpoints, snapshots, scrub |
//! | [`tiering`] | uploads to the object store, and deletions there |
//! | [`session`] | the connections to the observers |
//! | [`audit`] | the audit records of calls that this node executes |
//! | [`supervisor`] | the parent process, which reports exits and restarts the node ([`run_supervisor`]) |
//!
//! | thread | work |
//! |---|---|
//! | main | the event loop that runs the core; connections to peers and observers |
//! | `shard-N` | the event loop of each further shard |
//! | `peer-io` (several) | connections to peers, except on two CPUs |
//! | `client-io` (several) | client connections and the broker, so that no client can stall the core |
//! | WAL writer | group commit for all partitions |
//! | `storage` | writes segments, key runs and checkpoints |
//! | `keys-in`, `keys-out` | idempotency keys that do not fit in memory |
//! | `catch-up` (several) | reads records that have left the tail cache |
//! | `object-store` (several) | all requests to the object store, if one is configured |

pub mod audit;
pub mod broker;
pub mod config;
pub mod error;
pub mod grpc;
pub mod limits;
pub mod node;
mod object_store;
pub mod read;
pub mod session;
pub mod storage;
pub mod supervisor;
pub mod tiering;

pub use config::ServerConfig;
pub use error::ServerError;
pub use node::{check, run_node, CheckedDir, CheckedPartition, KafkaListener};
pub use supervisor::{run_supervisor, ChildCommand};
