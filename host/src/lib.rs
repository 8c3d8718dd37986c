//! The runtime that data nodes and observers share. It executes the effects of the pure cores in `quorate-consensus`
//! and reports the results. It knows Raft groups, but not partitions or the directory.
//!
//! - [`wal`]: the write-ahead log, with group commit and disk-fault handling (protocol W1, B1, B3, B4).
//! - [`net`]: the only place where TCP connections are accepted and dialled, with or without TLS.
//! - [`security`]: authentication and authorization of clients.
//! - [`transport`]: Raft messages and snapshots between peers.
//! - [`event_loop`]: the bounded mailbox and the loop that drives a core.
//! - [`clock`]: `CLOCK_BOOTTIME` behind a trait, and the boot ID.
//! - [`data_dir`]: the exclusive lock, identity and incarnation of a node (B1).
//! - [`copy_throttle`]: the rate limit for snapshot transfers.
//! - [`file_deleter`]: deletes large files without stalling flushes.
//! - [`memory`]: the memory of the host or the container.
//! - [`space`]: free disk space and the ballast file (B5).
//! - [`thread_io`], [`write_back`]: wrappers of Linux I/O calls.
//! - [`config`], [`telemetry`], [`signals`]: process start-up.

pub mod clock;
pub mod config;
pub mod copy_throttle;
pub mod data_dir;
pub mod event_loop;
pub mod file_deleter;
pub mod memory;
pub mod net;
pub mod security;
pub mod signals;
pub mod space;
pub mod telemetry;
pub mod thread_io;
pub mod transport;
pub mod wal;
pub mod write_back;

pub use quorate_tls as tls;
