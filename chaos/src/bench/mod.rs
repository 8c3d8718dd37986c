//! The benchmarks of `quorate bench`. Each runs a load, audits every record, and reports figures without judging them.
//!
//! - `publish`: throughput with a fixed number of records in flight.
//! - `steady`: latency at a fixed rate, from one producer or from many.
//! - `ladder`: latency at rising rates.
//! - `large`: large records, with a consumer group.
//! - `soak`: a long run, with its pauses and the trends of memory and file descriptors.
//! - [`failover()`]: the acknowledgement gap that a client sees during a fault.
//! - `catch_up`: read throughput from a backlog, and publish latency in the meantime. `tiered` adds an object store.
//! - `consume`: a consumer group's throughput, and end-to-end latency.
//!
//! [`Benchmark`] runs any one of them, and [`suite()`] runs them all. `target` is the cluster, `harness` prepares the
//! topic, and `report` holds the result. `fixed_rate` and `live_group` are a load and a consumer group that several
//! benchmarks share.

mod benchmark;
mod catch_up;
mod consume;
mod failover;
mod figures;
mod fixed_rate;
mod harness;
mod ladder;
mod large;
mod live_group;
mod publish;
mod report;
mod soak;
mod steady;
mod suite;
mod target;
mod tiered;

pub use benchmark::Benchmark;
pub use catch_up::CatchUpSettings;
pub use consume::ConsumeSettings;
pub use failover::{failover, FailoverSettings, Fault};
pub use figures::{BusyThread, GroupFigures, LadderFigures, LadderStep, SoakFigures, TieredFigures};
pub use fixed_rate::FixedRate;
pub use publish::PublishSettings;
pub use report::{CatchUpFigures, ConsumeFigures, EndToEnd, FailoverFigures, Report};
pub use soak::{Bucket, Pause, ProcessResources, ProcessSample, SlowWal, SoakSettings};
pub use suite::{suite, Outcome, Run, RunResult, Suite, Threshold};
pub use target::{ProgressFn, RunningCluster, Target};
pub use tiered::TieredSettings;
