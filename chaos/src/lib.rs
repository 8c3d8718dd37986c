//! Workload, exact audit, faults, benchmarks: everything that drives a real cluster of real processes
//! from outside and says whether it kept its promises.
//!
//! - [`drill`]: `quorate chaos`: plans, the weekly job, reports and their library.
//! - [`fault`]: the faults that drills and benchmarks inject.
//! - [`load`]: open- and closed-loop generators; [`ledger`] and [`reader`]: the exact audit.
//! - [`cluster`]: real processes, real signals; [`proc`](mod@proc): what the kernel says of them; [`volume`] and [`network`]:
//!   disks that hang or are full, hosts that are cut off; [`metrics`]: what nodes say of themselves.
//! - [`mod@bench`]: the benchmarks; [`probe`]: the machine's own limits beside them.
//! - [`mod@verify`]: whether all replicas hold the same records on their disks.
//! - [`slo`]: recorded failovers summed up by cause.
//! - [`orders`]: seeded rows in the shape of real order events.

pub mod bench;
pub mod cluster;
pub mod drill;
pub mod error;
pub mod fault;
mod ioctl;
pub mod layout;
pub mod ledger;
pub mod lifeline;
pub mod load;
pub mod measure;
pub mod metrics;
pub mod network;
pub mod orders;
pub mod payload;
pub mod probe;
pub mod proc;
pub mod reader;
pub mod slo;
pub mod usage;
pub mod verify;
pub mod volume;

pub use error::Error;
