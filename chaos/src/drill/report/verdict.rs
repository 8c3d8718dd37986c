//! The verdict: a pure function of a report's plan and measurements, so that `chaos verify` can recompute it.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{format_ms, Report};
use crate::measure::ms;

/// The outcome of a drill. Only `Pass` counts as a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every fault took effect, the audit is clean, and all checks and objectives hold.
    Pass,
    /// The audit, a check or an objective failed.
    Fail,
    /// Nothing failed, but a fault did not take effect.
    NotExercised,
    /// Nothing failed, but the drill ended early.
    Aborted,
    /// The drill did not start.
    Skipped,
}

impl Verdict {
    /// Every verdict.
    pub const ALL: [Self; 5] = [Self::Pass, Self::Fail, Self::NotExercised, Self::Aborted, Self::Skipped];
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::NotExercised => "not_exercised",
            Self::Aborted => "aborted",
            Self::Skipped => "skipped",
        })
    }
}

/// A verdict and its reasons.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Judgement {
    /// The verdict.
    pub verdict: Verdict,
    /// Why it is not a pass. Empty for a pass.
    pub reasons: Vec<String>,
    /// Each declared objective beside its measurement.
    pub objectives: Vec<Objective>,
}

/// A declared limit and the measured value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Objective {
    /// Its key in the plan.
    pub key: String,
    /// What it limits, in words.
    pub name: String,
    /// `ms`, or empty for a count.
    pub unit: String,
    /// The highest value that passes.
    pub limit: f64,
    /// The measured value; absent if the event that ends the measurement never happened.
    pub value: Option<f64>,
    /// Whether a value was measured and is within the limit.
    pub met: bool,
}

impl Objective {
    /// Formats the limit or the value with its unit.
    #[must_use]
    pub fn format(&self, figure: Option<f64>) -> String {
        match figure {
            None => "not reached".to_owned(),
            Some(figure) if self.unit.is_empty() => figure.to_string(),
            Some(figure) => format_ms(figure),
        }
    }
}

impl Report {
    /// Derives the verdict. The field `judgement` is not read.
    #[must_use]
    pub fn judge(&self) -> Judgement {
        let objectives = self.objectives();
        if let Some(skip) = &self.skipped {
            return Judgement { verdict: Verdict::Skipped, reasons: vec![skip.reason.clone()], objectives };
        }
        let ineffective = self.faults.iter().filter(|fault| !fault.took_effect);
        let mut unexercised: Vec<String> = ineffective.map(|fault| format!("no effect seen: {}", fault.what)).collect();
        if self.faults.is_empty() || self.audit.acknowledged == 0 {
            unexercised.push("no fault was injected under load".to_owned());
        }
        // A missing figure is not a failure if the drill ended early, or if its fault had no effect.
        let complete = self.aborted.is_none() && unexercised.is_empty();
        let mut failures = self.broken_guarantees();
        for objective in objectives.iter().filter(|objective| !objective.met && (complete || objective.value.is_some()))
        {
            let (value, limit) = (objective.format(objective.value), objective.format(Some(objective.limit)));
            failures.push(format!("{}: {value} (limit {limit})", objective.name));
        }
        let (verdict, reasons) = match self.aborted.clone() {
            aborted if !failures.is_empty() => (Verdict::Fail, failures.into_iter().chain(aborted).collect()),
            Some(reason) => (Verdict::Aborted, vec![reason]),
            None if !complete => (Verdict::NotExercised, unexercised),
            None => (Verdict::Pass, Vec::new()),
        };
        Judgement { verdict, reasons, objectives }
    }

    /// Failures of the audit and of the checks. These fail a drill whatever its objectives say.
    #[must_use]
    pub fn broken_guarantees(&self) -> Vec<String> {
        let audit = &self.audit;
        let mut counts = vec![
            (audit.lost, "acknowledged records were lost"),
            (audit.duplicate, "records are duplicates"),
            (audit.reordered, "records are out of order"),
            (audit.phantom, "refused records are in the log"),
            (audit.corrupt, "records are corrupt"),
        ];
        if self.aborted.is_none() {
            let settled = audit.acknowledged.saturating_add(audit.refused).saturating_add(audit.unresolved);
            counts.push((audit.unconfirmed, "acknowledged records could not be read back"));
            counts.push((audit.sent.abs_diff(settled), "records have no outcome"));
        }
        let records = counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
        let group = self.group_audit.iter().flat_map(|audit| audit.violations(self.aborted.is_none()));
        let kafka = self.kafka_audit.iter().flat_map(|audit| audit.violations(self.aborted.is_none()));
        let checks = self.checks.iter().filter(|check| !check.passed);
        records
            .chain(group)
            .chain(kafka)
            .chain(checks.map(|check| format!("check failed: {}: {}", check.name, check.detail)))
            .collect()
    }

    fn objectives(&self) -> Vec<Objective> {
        let (declared, measured) = (&self.plan.objectives, &self.measured);
        let objective = |key: &str, name: &str, unit: &str, limit: Option<f64>, value: Option<f64>| {
            let (key, name, unit, limit) = (key.to_owned(), name.to_owned(), unit.to_owned(), limit?);
            Some(Objective { key, name, unit, limit, value, met: value.is_some_and(|value| value <= limit) })
        };
        let time = |key, name, limit: Option<Duration>, value| objective(key, name, "ms", limit.map(ms), value);
        let count = |key, name, limit: Option<u64>, value: u64| {
            objective(key, name, "", limit.map(|limit| limit as f64), self.skipped.is_none().then_some(value as f64))
        };
        let failed = self.audit.refused.saturating_add(self.audit.unresolved);
        [
            time("max_gap", "Longest acknowledgement gap", declared.max_gap, measured.gap_ms),
            count("max_zero_ack_seconds", "Zero-ack seconds", declared.max_zero_ack_seconds, measured.zero_ack_seconds),
            count("max_failed_records", "Failed records", declared.max_failed_records, failed),
            time("max_resume", "Time until publishing resumed", declared.max_resume, measured.resume_ms),
            time("max_redundancy", "Time to full redundancy", declared.max_redundancy, measured.redundancy_ms),
            time("max_leader_move", "Time until the leader moved", declared.max_leader_move, measured.leader_move_ms),
            count("max_leader_changes", "Leader changes", declared.max_leader_changes, measured.leader_changes),
            time("max_settled_p99", "p99 latency late in the fault", declared.max_settled_p99, measured.settled_p99_ms),
            time("max_takeover", "Takeover by another consumer", declared.max_takeover, measured.takeover_ms),
            time(
                "max_unmoved_pause",
                "Pause of unmoved partitions",
                declared.max_unmoved_pause,
                measured.unmoved_pause_ms,
            ),
            time("max_effect_gap", "Effect gap (commit to ack)", declared.max_effect_gap, measured.effect_gap_ms),
            time("max_kafka_gap", "Longest gap of a Kafka producer", declared.max_kafka_gap, measured.kafka_gap_ms),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::GroupAudit;

    fn verdict_after(change: impl FnOnce(&mut Report)) -> Verdict {
        let mut report = Report::example();
        change(&mut report);
        report.judge().verdict
    }

    #[test]
    fn any_broken_guarantee_or_missed_objective_fails() {
        assert_eq!(verdict_after(|_| {}), Verdict::Pass);
        let changes: [fn(&mut Report); 14] = [
            |report| report.audit.lost = 1,
            |report| report.audit.duplicate = 1,
            |report| report.audit.reordered = 1,
            |report| report.audit.phantom = 1,
            |report| report.audit.corrupt = 1,
            |report| report.audit.unconfirmed = 1,
            |report| report.audit.sent += 1,
            |report| report.checks[0].passed = false,
            |report| report.measured.gap_ms = Some(2_000.01),
            |report| report.measured.redundancy_ms = None,
            |report| report.group_audit = Some(GroupAudit { stale_acks: 1, lag: Some(0), ..GroupAudit::default() }),
            |report| report.group_audit = Some(GroupAudit { lag: Some(1), ..GroupAudit::default() }),
            |report| report.kafka_audit = Some(crate::kafka::KafkaAudit::default()),
            |report| report.plan.objectives.max_effect_gap = Some(Duration::from_secs(5)),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            assert_eq!(verdict_after(change), Verdict::Fail, "change {number}");
        }
    }

    #[test]
    fn an_ineffective_or_aborted_drill_never_passes_or_hides_a_loss() {
        assert_eq!(verdict_after(|report| report.faults[0].took_effect = false), Verdict::NotExercised);
        assert_eq!(verdict_after(|report| report.faults.clear()), Verdict::NotExercised);
        assert_eq!(verdict_after(|report| report.aborted = Some("interrupted".into())), Verdict::Aborted);
        let aborted_with_loss = |report: &mut Report| (report.aborted, report.audit.lost) = (Some("gap".into()), 1);
        assert_eq!(verdict_after(aborted_with_loss), Verdict::Fail);
    }
}
