//! Measurements of a load, of the cluster and of the machine.
//!
//! - `latency` and `timeline`: percentiles, counts per second and acknowledgement gaps, as the client sees them.
//! - [`metrics`]: scrapes a node's Prometheus endpoint.
//! - [`slo`]: summarises the failovers that the observers recorded.
//! - [`usage`]: CPU time and disk writes of processes.
//! - [`probe`]: the machine's own disk and loopback limits.

mod latency;
pub mod metrics;
pub mod probe;
pub mod slo;
mod timeline;
pub mod usage;

pub use latency::{ms, Latency, LatencyMs, Percentiles};
pub use timeline::{Gap, GapTracker, Second, Timeline};
