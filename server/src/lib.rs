//! The data node: the shell around [`quorate_consensus::node`], its storage, its public `Log` service, its session
//! with the observers, and the supervisor process that stands over it.
//!
//! ```text
//!   thread       what runs there
//!   I/O + shard  tokio (current thread): sockets, gRPC services, and the turn: drain → NodeCore::handle → flush → effects
//!   wal          host::wal: one writer, group commit over all partitions
//!   storage      segments, key runs, checkpoints, snapshots
//!   keys-in/-out idempotency keys that do not fit into memory
//!   catch-up     reads of records that have left the tail cache
//! ```
//!
//! [`run_node`] is the node process; [`run_supervisor`] its parent (protocol S2).

pub mod broker;
pub mod config;
pub mod error;
pub mod grpc;
pub mod limits;
pub mod node;
pub mod read;
pub mod session;
pub mod storage;
pub mod supervisor;

pub use config::ServerConfig;
pub use error::ServerError;
pub use node::{check, run_node, CheckedDir, CheckedPartition};
pub use supervisor::{run_supervisor, ChildCommand};
