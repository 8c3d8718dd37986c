//! `bench ladder`: latency at each of several rates, up to the first that the cluster cannot sustain.

use serde::Serialize;

use super::fixed_rate::{FixedRate, FixedRateRun};
use super::harness::{Harness, ProgressFn};
use super::report::{BusyThread, Report};
use super::target::Target;
use crate::audit::{end_offsets, Audit};
use crate::measure::LatencyMs;
use crate::Error;

/// The figures of `bench ladder`. The report's other figures are those of the highest sustained rate, or of the first
/// rate if none was sustained. Its audit covers all rates.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LadderFigures {
    /// The rates that were measured. Only the last one may be unsustained.
    pub steps: Vec<LadderStep>,
    /// The higher rates, which were not tried.
    pub skipped_rates: Vec<f64>,
}

/// One rate of a ladder. The fields are defined by [`Report`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct LadderStep {
    /// Records per second that were offered.
    pub rate: f64,
    /// Whether the cluster kept up.
    pub sustained: bool,
    /// Records acknowledged per second.
    pub msgs_per_s: f64,
    /// Acknowledgement latency.
    pub latency_ms: LatencyMs,
    /// CPU time of all local processes per record.
    pub cpu_us_per_record: Option<f64>,
    /// The cluster's busiest threads.
    pub busiest_threads: Vec<BusyThread>,
    /// Context switches per second in the cluster's processes.
    pub context_switches_per_s: Option<f64>,
}

impl LadderFigures {
    /// Says how far the ladder got.
    #[must_use]
    pub fn conclusion(&self) -> String {
        let highest = match self.steps.iter().rfind(|step| step.sustained) {
            Some(step) => format!("sustained {} msgs/s at p99 {} ms", step.rate, step.latency_ms.p99),
            None => "sustained no rate".to_owned(),
        };
        match self.steps.last().filter(|step| !step.sustained) {
            Some(LadderStep { rate, msgs_per_s, .. }) => {
                format!("{highest}, stopped because {rate} msgs/s was not sustained ({msgs_per_s:.0} acknowledged)")
            }
            None => highest,
        }
    }
}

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
