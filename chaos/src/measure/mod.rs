//! Measurements of a load, of the cluster and of the machine.
//!
//! - `latency` and `timeline`: percentiles, counts per second and acknowledgement gaps, as the client sees them.
//! - `pauses`: the periods in which records, or this process, waited too long.
//! - `trend`: whether a quantity has levelled off.
//! - [`metrics`]: scrapes a node's Prometheus endpoint.
//! - [`tiering`]: requests to the object store, and the progress of uploads.
//! - [`usage`]: CPU time and disk writes of processes.
//! - [`probe`]: the machine's own disk and loopback limits.

mod latency;
pub mod metrics;
mod pauses;
pub mod probe;
pub mod tiering;
mod timeline;
mod trend;
pub mod usage;

pub use latency::{Latency, LatencyMs};
pub use pauses::{Pauses, StallProbe};
pub use quorate_ops::percentiles::{ms, Percentiles};
pub use timeline::{Gap, GapTracker, Second, Timeline};
pub use trend::{Growth, Trend};
