//! The shell that hosts Raft groups for either kind of node. It knows nothing of partitions or directories:
//! it executes effects of the pure cores (`quorate-consensus`) and reports what came of them.
//!
//! - [`wal`]: one raft-engine and one writer thread per node; group commit; disk faults (W1, B1, B3, B4).
//! - [`transport`]: frames between nodes of one kind, on lanes of their own; snapshots.
//! - [`turn`]: the bounded mailbox and the event loop that both kinds of node run.
//! - [`clock`]: `CLOCK_BOOTTIME` behind a trait, and the boot id.
//! - [`data_dir`]: exclusive lock, identity, incarnation (B1).
//! - [`copies`]: how fast data may be copied to other nodes.
//! - [`remover`]: deletes large files without making anybody wait.
//! - [`space`]: free bytes and inodes, the ballast (B5).
//! - [`usage`]: what a thread had fetched from disks.
//! - [`write_back`]: starts writing a part of a file without waiting for it.
//! - [`config`], [`telemetry`], [`listen`], [`signals`]: what every process of Quorate needs at its start.

pub mod clock;
pub mod config;
pub mod copy_throttle;
pub mod data_dir;
pub mod event_loop;
pub mod file_deleter;
pub mod net;
pub mod signals;
pub mod space;
pub mod telemetry;
pub mod thread_io;
pub mod transport;
pub mod wal;
pub mod write_back;

pub use net::accept as listen;
