//! Compares the results with the requirements of an exchange's order bus (`docs/benchmarks.md`).

use serde::Serialize;

use super::{Run, RunResult};
use crate::audit::Audit;
use crate::bench::{LadderStep, Report};
use crate::drill::report::format_ms;

/// The limits of steady latency, in milliseconds.
pub(super) const P99_LIMIT_MS: f64 = 10.0;
const P999_LIMIT_MS: f64 = 20.0;
/// The rates of the ladder at which they are checked.
const ORDER_RATES: [f64; 2] = [5_000.0, 20_000.0];
const SOAK_P9999_LIMIT_MS: f64 = 50.0;
pub(super) const SOAK_MAX_LIMIT_MS: f64 = 200.0;
const SOAK_SECONDS: f64 = 7_200.0;
const FAILURE_LIMIT_MS: f64 = 10_000.0;
const HANDOFF_LIMIT_MS: f64 = 3_000.0;

/// One requirement, and how the results compare with it.
#[derive(Clone, Debug, Serialize)]
pub struct Threshold {
    /// What is measured.
    pub name: String,
    /// The limit.
    pub limit: String,
    /// The measurement, or why there is none.
    pub measured: String,
    /// The result of the comparison.
    pub outcome: Outcome,
}

/// Whether a [`Threshold`] is met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The measurement is within the limit.
    Met,
    /// It is not.
    Missed,
    /// These benchmarks do not decide it.
    NotMeasured,
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Met => "met",
            Self::Missed => "missed",
            Self::NotMeasured => "not measured here",
        })
    }
}

/// The text of a measurement, and its outcome.
type Measurement = (String, Outcome);

pub(super) fn evaluate(runs: &[Run]) -> Vec<Threshold> {
    let report = |name: &str| runs.iter().find(|run| run.name == name)?.report();
    let mut all = Vec::new();
    let mut add = |name: &str, limit: &str, measurement: Option<Measurement>| {
        let (measured, outcome) = measurement.unwrap_or(("-".to_owned(), Outcome::NotMeasured));
        all.push(Threshold { name: name.to_owned(), limit: limit.to_owned(), measured, outcome });
    };
    for rate in ORDER_RATES {
        let p99 = at_rate(report("ladder"), rate, |step| within(step.latency_ms.p99, P99_LIMIT_MS));
        add(&format!("Publish p99, 200 B at {rate} msgs/s"), "10 ms", p99);
    }
    for rate in ORDER_RATES {
        let p999 = at_rate(report("ladder"), rate, |step| within(step.latency_ms.p999, P999_LIMIT_MS));
        add(&format!("Publish p99.9, 200 B at {rate} msgs/s"), "20 ms", p999);
    }
    add("p99.99 and maximum in a soak of 2 h", "50 ms, 200 ms", report("soak").and_then(soak));
    let gap = |name, limit| Some(within(report(name)?.failover.as_ref()?.gap_ms.max, limit));
    add("Write outage when a node is killed", "10 s", gap("failover-kill", FAILURE_LIMIT_MS));
    add("Write outage when a host falls silent", "10 s", gap("failover-pause", FAILURE_LIMIT_MS));
    let mut audit = Audit::default();
    runs.iter().filter_map(Run::report).for_each(|report| audit.add(&report.audit));
    let none = |count: u64| (audit.acknowledged > 0).then(|| judge(count.to_string(), count == 0));
    add("Acknowledged records lost", "0", none(audit.lost).filter(|_| audit.lost > 0 || audit.unconfirmed == 0));
    add("Records reordered within a key", "0", none(audit.reordered));
    add("Write outage when a leader is moved", "3 s", gap("failover-handoff", HANDOFF_LIMIT_MS));
    add("Recovery without an operator", "always", recovery(runs));
    all
}

fn judge(text: String, met: bool) -> Measurement {
    (text, if met { Outcome::Met } else { Outcome::Missed })
}

fn within(ms: f64, limit_ms: f64) -> Measurement {
    judge(format_ms(ms), ms <= limit_ms)
}

/// A rate that the ladder did not sustain, or did not reach, misses every limit.
fn at_rate(report: Option<&Report>, rate: f64, check: impl Fn(&LadderStep) -> Measurement) -> Option<Measurement> {
    let ladder = report?.ladder.as_ref()?;
    match ladder.steps.iter().find(|step| step.rate == rate) {
        Some(step) if step.sustained => Some(check(step)),
        None if !ladder.skipped_rates.contains(&rate) => None,
        _ => Some(judge("not sustained".to_owned(), false)),
    }
}

/// A short soak cannot meet the limits. It can miss that of the maximum, which a longer run would not lower.
fn soak(report: &Report) -> Option<Measurement> {
    let (latency, seconds) = (report.latency_ms, report.soak.as_ref()?.measured_seconds);
    let text = format!("{}, {} in {seconds:.0} s", format_ms(latency.p9999), format_ms(latency.max));
    if seconds < SOAK_SECONDS && latency.max <= SOAK_MAX_LIMIT_MS {
        return Some((text, Outcome::NotMeasured));
    }
    Some(judge(text, latency.p9999 <= SOAK_P9999_LIMIT_MS && latency.max <= SOAK_MAX_LIMIT_MS))
}

/// A failover benchmark finishes only if the cluster recovers from each fault by itself.
fn recovery(runs: &[Run]) -> Option<Measurement> {
    let faults = runs.iter().filter(|run| matches!(run.name.as_str(), "failover-kill" | "failover-pause"));
    let repeats = |run: &Run| match &run.result {
        RunResult::Report(report) => Some(report.failover.as_ref()?.repeats),
        _ => None,
    };
    let faults = faults.map(repeats).sum::<Option<u32>>().filter(|faults| *faults > 0)?;
    Some(judge(format!("{faults} of {faults} faults"), true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::{LadderFigures, SoakFigures};
    use crate::measure::LatencyMs;

    fn outcomes(name: &str, report: Report, requirement: &str) -> Vec<Outcome> {
        let all = evaluate(&[Run { name: name.to_owned(), result: RunResult::Report(Box::new(report)) }]);
        all.iter()
            .filter(|threshold| threshold.name.starts_with(requirement))
            .map(|threshold| threshold.outcome)
            .collect()
    }

    #[test]
    fn latency_is_judged_at_each_rate_and_an_unreached_rate_misses() {
        let latency_ms = LatencyMs { p99: 9.0, p999: 21.0, ..LatencyMs::default() };
        let steps = vec![LadderStep { rate: 5_000.0, sustained: true, latency_ms, ..LadderStep::default() }];
        let report = Report { ladder: Some(LadderFigures { steps, skipped_rates: vec![2e4] }), ..Report::default() };
        assert_eq!(outcomes("ladder", report.clone(), "Publish p99,"), [Outcome::Met, Outcome::Missed]);
        assert_eq!(outcomes("ladder", report.clone(), "Publish p99.9,"), [Outcome::Missed; 2]);
        assert_eq!(outcomes("ladder", report, "Write outage when a node"), [Outcome::NotMeasured]);
    }

    #[test]
    fn a_short_soak_can_miss_its_threshold_but_not_meet_it() {
        let soak = |measured_seconds, max| {
            let soak = Some(SoakFigures { measured_seconds, ..SoakFigures::default() });
            let report = Report { soak, latency_ms: LatencyMs { max, ..LatencyMs::default() }, ..Report::default() };
            outcomes("soak", report, "p99.99")[0]
        };
        assert_eq!(
            [soak(90.0, 10.0), soak(90.0, 300.0), soak(7_200.0, 10.0)],
            [Outcome::NotMeasured, Outcome::Missed, Outcome::Met]
        );
    }
}
