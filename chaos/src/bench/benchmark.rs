//! One benchmark with its parameters.

use std::future::Future;

use super::catch_up::{catch_up, CatchUpSettings};
use super::consume::{consume, ConsumeSettings};
use super::failover::{failover, FailoverSettings};
use super::fixed_rate::FixedRate;
use super::ladder::ladder;
use super::large::large;
use super::publish::{publish, PublishSettings};
use super::report::Report;
use super::soak::{soak, SoakSettings};
use super::steady::steady;
use super::target::{ProgressFn, Target};
use crate::Error;

/// A benchmark with its parameters.
#[derive(Clone, Debug)]
pub enum Benchmark {
    /// Throughput with a fixed number of records in flight.
    Publish(PublishSettings),
    /// Latency at a fixed rate.
    Steady(FixedRate),
    /// The same with many producers, under its own name.
    Producers(FixedRate),
    /// Latency at each of these rates, which replace that of the load.
    Ladder(FixedRate, Vec<f64>),
    /// Large records, to a group with this many members.
    Large(FixedRate, u32),
    /// A long run with retention and a group.
    Soak(SoakSettings),
    /// The acknowledgement gap during a fault.
    Failover(FailoverSettings),
    /// Reads from a backlog.
    CatchUp(CatchUpSettings),
    /// Throughput and end-to-end latency of consumer groups.
    Consume(ConsumeSettings),
}

impl Benchmark {
    /// Whether it kills or pauses processes, or moves leaders.
    #[must_use]
    pub fn injects_faults(&self) -> bool {
        matches!(self, Self::Failover(_))
    }

    /// Runs it. A soak ends early and reports when `stop` completes; the others ignore `stop`. Afterwards, call
    /// [`Target::clean_up`].
    ///
    /// # Errors
    /// The cluster cannot be started, reached or read.
    pub async fn run(
        &self,
        target: Target,
        stop: impl Future<Output = ()>,
        progress: ProgressFn<'_>,
    ) -> Result<Report, Error> {
        let cluster = target.clone();
        let mut report = match self {
            Self::Publish(settings) => publish(cluster, settings, progress).await?,
            Self::Steady(load) => steady(cluster, load, progress).await?,
            Self::Producers(load) => Report { benchmark: "producers", ..steady(cluster, load, progress).await? },
            Self::Ladder(load, rates) => ladder(cluster, load, rates, progress).await?,
            Self::Large(load, consumers) => large(cluster, load, *consumers, progress).await?,
            Self::Soak(settings) => soak(cluster, settings, stop, progress).await?,
            Self::Failover(settings) => failover(cluster, settings, progress).await?,
            Self::CatchUp(settings) => catch_up(cluster, settings, progress).await?,
            Self::Consume(settings) => consume(cluster, settings, progress).await?,
        };
        target.describe(&mut report);
        Ok(report)
    }
}
