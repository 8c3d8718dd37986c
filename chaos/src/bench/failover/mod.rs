//! `bench failover`: injects a fault repeatedly under an open-loop load, and measures the gap that the client sees.
//!
//! - `settings`: the faults and the other parameters.
//! - `readiness`: brings the cluster into the same state before each fault.
//! - `trial`: injects one fault and measures its gap.

mod readiness;
mod settings;
mod trial;

use std::collections::BTreeMap;
use std::time::Duration;

use super::harness::Harness;
use super::report::{FailoverFigures, Report};
use super::target::{ProgressFn, Target};
use crate::audit::end_offsets;
use crate::measure::{ms, Percentiles};
use crate::workload::{LoadSpec, LoadTracker, OpenLoop};
use crate::Error;
use readiness::Readiness;
pub use settings::{FailoverSettings, Fault};
use trial::{Sample, Trial};

/// Measures the gaps, then reads every record back. An attempt is discarded and repeated if a leader moved before it.
///
/// # Errors
/// The cluster cannot be started or reached, or it does not recover from a fault.
pub async fn failover(target: Target, settings: &FailoverSettings, progress: ProgressFn<'_>) -> Result<Report, Error> {
    let bench = Harness::prepare(target, settings.partitions, progress).await?;
    let from = end_offsets(&bench.client, &bench.topic).await?;
    let spec = LoadSpec::one_producer(&bench.topic, bench.run_id, settings.size);
    let load = OpenLoop::start(&bench.client, spec, settings.rate, None).await?;
    let figures = run_trials(&bench, settings, &load.tracker, progress).await;
    let elapsed = load.tracker.now();
    // Stop the load even if a trial failed.
    let stats = load.stop().await;
    let (figures, stats) = (figures?, stats?);

    let mut report = Report::new("failover");
    report.set("fault", settings.fault.name());
    report.set("repeat", settings.repeat);
    report.set("partitions", settings.partitions);
    report.set("rate", settings.rate);
    report.set("size", settings.size);
    report.set_rates(stats.ledger.acknowledged(), settings.size, elapsed, None);
    let (resent, resent_after_release) = (stats.resent, stats.resent_after_release);
    progress("reading everything back");
    bench.audit(&from, stats, &mut report).await?;
    let failed = report.audit.refused + report.audit.unresolved;
    report.failover = Some(FailoverFigures { failed, resent, resent_after_release, ..figures });
    Ok(report)
}

async fn run_trials(
    bench: &Harness,
    settings: &FailoverSettings,
    load: &LoadTracker,
    progress: ProgressFn<'_>,
) -> Result<FailoverFigures, Error> {
    let mut readiness = Readiness::new(bench, settings, load, progress);
    let (mut samples, mut discarded) = (Vec::new(), 0);
    while samples.len() < settings.repeat as usize {
        let baseline = readiness.prepare().await?;
        let sample = Trial { bench, settings, load, baseline: &baseline, progress }.run().await?;
        match (&sample, settings.fault) {
            // The observers refused the target, so they consider it unfit.
            (None, Fault::Handoff) => readiness.note_fault(baseline.handoff_target),
            (Some(_), fault) if fault != Fault::Handoff && fault.moves_leader() => {
                readiness.note_fault(Some(baseline.leader()));
            }
            _ => {}
        }
        match sample {
            Some(sample) => {
                progress(&format!("{}/{}: gap {} ms", samples.len() + 1, settings.repeat, ms(sample.gap)));
                samples.push(sample);
            }
            None if discarded < settings.repeat + 3 => discarded += 1,
            None => return Err(Error::new("too many attempts were discarded: the leaders are not stable")),
        }
    }
    Ok(FailoverFigures { repeats: settings.repeat, discarded, ..summarise(&samples) })
}

fn summarise(samples: &[Sample]) -> FailoverFigures {
    let mut phases: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for phase in samples.iter().flat_map(|sample| &sample.record).flat_map(|record| &record.phases) {
        phases.entry(phase.name().to_string()).or_default().push(ms(Duration::from_micros(phase.duration_us)));
    }
    FailoverFigures {
        gap_ms: Percentiles::new(samples.iter().map(|sample| ms(sample.gap)).collect()),
        longest_pause_ms: Percentiles::new(samples.iter().map(|sample| ms(sample.longest_pause)).collect()),
        phases_ms: phases.into_iter().map(|(name, all)| (name, Percentiles::new(all).p50)).collect(),
        phases_sum_ms: samples
            .iter()
            .map(|sample| sample.record.as_ref().map(quorate_ops::slo::total).map(ms))
            .collect(),
        ..FailoverFigures::default()
    }
}
