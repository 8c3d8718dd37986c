//! The benchmarks of `quorate bench`. Each runs a load, audits every record, and reports figures without judging them.
//!
//! - [`publish()`]: throughput with a fixed number of records in flight.
//! - [`steady()`]: latency at a fixed rate.
//! - [`failover()`]: the acknowledgement gap that a client sees during a fault.
//! - [`catch_up()`]: read throughput from a backlog, and publish latency in the meantime.
//! - [`consume()`]: a consumer group's throughput, and end-to-end latency.
//!
//! `harness` prepares the cluster and the topic for all of them; `report` holds their result.

mod catch_up;
mod consume;
mod failover;
mod harness;
mod publish;
mod report;
mod steady;

pub use catch_up::{catch_up, CatchUpSettings};
pub use consume::{consume, ConsumeSettings};
pub use failover::{failover, FailoverSettings, Fault};
pub use harness::{ProgressFn, Target};
pub use publish::{publish, PublishSettings};
pub use report::{BusyThread, CatchUpFigures, ConsumeFigures, EndToEnd, FailoverFigures, Report};
pub use steady::{steady, SteadySettings};
