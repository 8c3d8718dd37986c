//! `bench large`: large records at a fixed rate from many producers, to a consumer group with many members.

use quorate_proto::control::Retention;

use super::fixed_rate::{FixedRate, FixedRateRun};
use super::harness::Harness;
use super::live_group::LiveGroup;
use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::Error;

/// Large records need few keys. The default of a million for each of many partitions may exceed a node's capacity.
const KEYS_PER_PARTITION: u32 = 100_000;

/// Measures publish and end-to-end latency. The audit compares the group's deliveries with the receipts.
///
/// # Errors
/// The cluster cannot be started or reached.
pub async fn large(
    target: Target,
    load: &FixedRate,
    consumers: u32,
    progress: ProgressFn<'_>,
) -> Result<Report, Error> {
    let retention = Retention { keys: Some(KEYS_PER_PARTITION), ..Retention::default() };
    let bench = Harness::prepare_with(target, load.partitions, retention, progress).await?;
    let members = LiveGroup::join(&bench, consumers, load.partitions).await?;
    progress(&format!("publishing {} records at {} per second", load.records(), load.rate));
    let mut report = load.report("large");
    report.set("consumers", consumers);
    let mut run = FixedRateRun::start(&bench, load, bench.run_id).await?;
    let group = LiveGroup::start(members, &run.tracker(), load.warm_up);
    run.measure(load.overdue(), &mut report).await;
    progress("waiting for the last deliveries");
    let reached_end = group.finish(&bench, &mut report).await;
    bench.conclude(run.finish().await?, reached_end, &mut report);
    Ok(report)
}
