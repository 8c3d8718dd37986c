//! Drives a cluster of real processes from outside, and checks that it keeps its guarantees.
//!
//! Building blocks:
//! - [`cluster`]: starts a cluster on this host, and injects process, network and disk faults.
//! - [`workload`]: open-loop and closed-loop load generators.
//! - [`audit`]: reads a load back and accounts for every record.
//! - [`group`]: a consumer group of real processes, and its audit.
//! - [`kafka`]: a load of real Kafka clients, and its audit.
//! - [`measure`]: latency, gaps, resource usage and metrics.
//!
//! The commands that are built from them:
//! - [`mod@bench`]: `quorate bench`.
//! - [`drill`]: `quorate chaos`: plans, the weekly job, and signed reports.

pub mod audit;
pub mod bench;
pub mod cluster;
pub mod drill;
mod error;
pub mod group;
pub mod html;
pub mod kafka;
pub mod measure;
pub mod workload;

pub use error::Error;
