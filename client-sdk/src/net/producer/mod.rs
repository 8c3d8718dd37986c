//! The async producer. `handle` is the public API, and `driver` runs the core over one `publish_stream` per node.
//! `resume` takes over named producers, and `telemetry` reports metrics and stalls.

mod buffer;
mod driver;
pub(super) mod handle;
mod publish_stream;
pub(super) mod resume;
mod telemetry;
