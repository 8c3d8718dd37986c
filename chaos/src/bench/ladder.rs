//! `bench ladder`: latency at each of several rates, up to the first that the cluster cannot sustain.

use super::figures::{LadderFigures, LadderStep};
use super::fixed_rate::{FixedRate, FixedRateRun};
use super::harness::Harness;
use super::report::Report;
use super::target::{ProgressFn, Target};
use crate::audit::{end_offsets, Audit};
use crate::Error;

/// Runs `load` at each of `rates` in ascending order, on one topic. Each step is read back before the next one starts.
///
/// # Errors
/// The cluster cannot be started, reached or read, or `rates` is empty.
pub async fn ladder(
    target: Target,
    load: &FixedRate,
    rates: &[f64],
    progress: ProgressFn<'_>,
) -> Result<Report, Error> {
    let mut rates = rates.to_vec();
    rates.sort_by(f64::total_cmp);
    let bench = Harness::prepare(target, load.partitions, progress).await?;
    let (mut figures, mut audit, mut findings, mut highest) =
        (LadderFigures::default(), Audit::default(), vec![], None);
    for (number, &rate) in (0..).zip(&rates) {
        progress(&format!("publishing {rate} records per second"));
        let mut report = step(&bench, &FixedRate { rate, ..load.clone() }, bench.run_id.wrapping_add(number)).await?;
        let sustained = report.sustained == Some(true);
        audit.add(&report.audit);
        findings.extend(report.findings.drain(..).map(|finding| format!("at {rate} msgs/s: {finding}")));
        figures.steps.push(LadderStep {
            rate,
            sustained,
            msgs_per_s: report.msgs_per_s,
            latency_ms: report.latency_ms,
            cpu_us_per_record: report.cpu_us_per_record,
            busiest_threads: report.busiest_threads.clone(),
            context_switches_per_s: report.context_switches_per_s,
        });
        if sustained || highest.is_none() {
            highest = Some(report);
        }
        if !sustained {
            break;
        }
    }
    figures.skipped_rates = rates[figures.steps.len()..].to_vec();
    let mut report = highest.ok_or_else(|| Error::new("a ladder needs at least one rate"))?;
    report.set("rates", rates);
    Ok(Report { audit, findings, ladder: Some(figures), ..report })
}

async fn step(bench: &Harness, load: &FixedRate, run_id: u64) -> Result<Report, Error> {
    let from = end_offsets(&bench.client, &bench.topic).await?;
    let mut report = load.report("ladder");
    let mut run = FixedRateRun::start(bench, load, run_id).await?;
    run.measure(load.overdue(), &mut report).await;
    bench.audit(&from, run.finish().await?, &mut report).await?;
    Ok(report)
}
