//! A cluster of real processes on this host, and the faults that can be injected into it.
//!
//! - [`Cluster`]: starts `quorate dev`, kills its processes and starts them again.
//! - [`ClusterAccess`]: connects to any cluster.
//! - [`ClusterView`]: asks the observers of any cluster about its nodes and partitions.
//! - [`process`]: signals and `/proc`.
//! - [`fault`]: every fault of a host. It uses [`network`] for namespaces and [`volume`] for file systems.
//! - [`store`]: a private object store, and its faults.

mod access;
pub mod fault;
mod handle;
mod ioctl;
pub mod network;
pub mod process;
pub mod store;
mod view;
pub mod volume;

use std::time::Duration;

pub use access::ClusterAccess;
pub use handle::{Cluster, LaunchOptions, RestartGuard, DEV_WAL_SIZE};
pub(crate) use view::supervisor_of;
pub use view::{ClusterView, LocalProcess};

/// Longest wait for a state that the cluster must reach by itself.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
