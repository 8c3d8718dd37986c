//! Summarises the recorded failovers: their number and duration by cause, and how many were false.
//!
//! A failover is *false* if the observers wrongly suspected the old leader. Only the cause `silence` is a suspicion.
//! All other causes are reported by the process, its supervisor or its replicas. Two cases count as false:
//!
//! - A permit was issued, but the old leader continued in its term (`withdrawn`). Clients noticed nothing.
//! - The cause was silence, and the same process was heard from before the failover was recorded.
//!
//! Both are upper bounds, because a 2 s pause or a healed network cut looks the same to the observers. Planned handoffs
//! are listed separately, and are never false.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::admin::FailoverCause;
use quorate_proto::v1::{Failover, ListFailoversResponse, OldProcess};
use serde::Serialize;

use crate::percentiles::{ms, Percentiles};

/// No rate per day is extrapolated from a shorter window.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(3_600);
const DAY: f64 = 86_400.0;

/// Percentiles of durations, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct DurationStats {
    /// Median.
    pub p50: f64,
    /// 99th percentile by nearest rank, which is the maximum for fewer than 100 values.
    pub p99: f64,
    /// Maximum.
    pub max: f64,
}

impl DurationStats {
    fn of(all: Vec<f64>) -> Self {
        let repeats = Percentiles::new(all);
        Self { p50: repeats.p50, p99: repeats.p99, max: repeats.max }
    }
}

/// Failovers of one cause.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CauseSummary {
    /// As recorded: `exit_notice`, `silence` …
    pub cause: String,
    /// The number of these failovers that changed the leader.
    pub count: usize,
    /// Their total durations. `None` if none changed the leader.
    pub total_ms: Option<DurationStats>,
    /// The durations of each phase, by name.
    pub phases_ms: BTreeMap<String, DurationStats>,
    /// Permits after which the old leader continued.
    pub withdrawn: usize,
    /// False failovers, including withdrawn ones.
    #[serde(rename = "false")]
    pub false_count: usize,
}

/// A period in which one partition acknowledged nothing. It may consist of several records.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Outage {
    /// `namespace/name`.
    pub topic: String,
    /// The partition's number.
    pub partition: u32,
    /// Its start, in microseconds since the Unix epoch on cluster time.
    pub at_us: i64,
    /// Its length.
    pub duration_ms: f64,
    /// The cause of its first record.
    pub cause: String,
}

/// Merges the unplanned failovers and the stalls that overlap into outages, oldest first.
pub fn outages<'a>(records: impl IntoIterator<Item = &'a Failover>) -> Vec<Outage> {
    let is_outage =
        |record: &&Failover| record.stall || (!record.withdrawn && record.cause() != FailoverCause::Handoff);
    let mut records: Vec<&Failover> = records.into_iter().filter(is_outage).collect();
    records.sort_by_key(|record| (&record.topic, record.partition, record.at_us));
    let mut outages: Vec<Outage> = Vec::new();
    for record in records {
        let start_ms = |outage: &Outage| record.at_us.saturating_sub(outage.at_us) as f64 / 1e3;
        let (topic, partition, duration_ms) = (record.topic.clone(), record.partition, ms(total(record)));
        match outages.last_mut() {
            Some(last) if last.topic == topic && last.partition == partition && start_ms(last) <= last.duration_ms => {
                last.duration_ms = last.duration_ms.max(start_ms(last) + duration_ms);
            }
            _ => outages.push(Outage {
                topic,
                partition,
                at_us: record.at_us,
                duration_ms,
                cause: record.cause().to_string(),
            }),
        }
    }
    outages.sort_by_key(|outage| outage.at_us);
    outages
}

/// The failovers and outages of a time window.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Summary {
    /// Start of the window, in microseconds since the Unix epoch on cluster time.
    pub since_us: i64,
    /// End of the window.
    pub as_of_us: i64,
    /// Length of the window.
    pub window_s: f64,
    /// By cause, planned handoffs last.
    pub causes: Vec<CauseSummary>,
    /// Unplanned leader changes.
    pub failovers: usize,
    /// Durations of all unplanned leader changes.
    pub total_ms: Option<DurationStats>,
    /// Every period in which a partition acknowledged nothing, with or without a failover, oldest first.
    pub outages: Vec<Outage>,
    /// Failovers that needed a break-glass permit.
    pub by_operator: usize,
    /// False failovers in the window.
    pub false_failovers: usize,
    /// False failovers per day. `None` for a window of less than an hour.
    pub false_per_day: Option<f64>,
}

/// Whether the observers wrongly suspected the old leader.
#[must_use]
pub fn is_false(failover: &Failover) -> bool {
    let guessed = failover.cause() == FailoverCause::Silence && failover.old_process() == OldProcess::Alive;
    failover.cause() != FailoverCause::Handoff && !failover.stall && (failover.withdrawn || guessed)
}

/// The time from the last sign of life of the old leader to the end of the last phase.
#[must_use]
pub fn total(failover: &Failover) -> Duration {
    Duration::from_micros(failover.phases.iter().map(|phase| phase.duration_us).sum())
}

/// Summarises all records, or only those of the last `within`.
#[must_use]
pub fn summary(recorded: &ListFailoversResponse, within: Option<Duration>) -> Summary {
    let as_of = recorded.as_of_us;
    let oldest = recorded.failovers.first().map_or(as_of, |failover| failover.at_us);
    let known = if recorded.recorded_since_us > 0 { recorded.recorded_since_us } else { oldest };
    let wanted = within.map(|duration| as_of.saturating_sub(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)));
    let since = wanted.map_or(known, |wanted| wanted.max(known)).min(as_of);
    let window = Duration::from_micros(u64::try_from(as_of - since).unwrap_or_default());
    let mut by: BTreeMap<(bool, &str), Vec<&Failover>> = BTreeMap::new();
    let in_window = || recorded.failovers.iter().filter(|failover| failover.at_us >= since);
    for failover in in_window().filter(|failover| !failover.stall) {
        by.entry((failover.cause() == FailoverCause::Handoff, failover.cause().as_str())).or_default().push(failover);
    }
    let unplanned = by.iter().filter(|((planned, _), _)| !planned).flat_map(|(_, all)| all.iter().copied());
    let changed: Vec<f64> = unplanned.filter(|f| !f.withdrawn).map(|f| ms(total(f))).collect();
    let causes: Vec<CauseSummary> = by.iter().map(|((_, cause), all)| by_cause(cause, all)).collect();
    let false_failovers: usize = causes.iter().map(|cause| cause.false_count).sum();
    #[allow(clippy::cast_precision_loss)]
    let rate = false_failovers as f64 * DAY / window.as_secs_f64();
    Summary {
        since_us: since,
        as_of_us: as_of,
        window_s: window.as_secs_f64(),
        causes,
        outages: outages(in_window()),
        by_operator: recorded.failovers.iter().filter(|f| f.at_us >= since && f.by_operator).count(),
        failovers: changed.len(),
        total_ms: (!changed.is_empty()).then(|| DurationStats::of(changed)),
        false_failovers,
        false_per_day: (window >= MIN_RATE_WINDOW).then_some(rate),
    }
}

fn by_cause(cause: &str, all: &[&Failover]) -> CauseSummary {
    let changed: Vec<&&Failover> = all.iter().filter(|failover| !failover.withdrawn).collect();
    let mut phases: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for phase in changed.iter().flat_map(|failover| &failover.phases) {
        phases.entry(phase.name().to_string()).or_default().push(ms(Duration::from_micros(phase.duration_us)));
    }
    let totals: Vec<f64> = changed.iter().map(|failover| ms(total(failover))).collect();
    CauseSummary {
        cause: cause.to_owned(),
        count: changed.len(),
        total_ms: (!totals.is_empty()).then(|| DurationStats::of(totals)),
        phases_ms: phases.into_iter().map(|(name, all)| (name, DurationStats::of(all))).collect(),
        withdrawn: all.len() - changed.len(),
        false_count: all.iter().filter(|failover| is_false(failover)).count(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{FailoverPhase, Phase};

    use super::*;

    const SECOND: i64 = 1_000_000;

    fn failover(at_s: i64, cause: FailoverCause, duration_ms: u64, old_process: OldProcess) -> Failover {
        let phase = |name: FailoverPhase, part: u64| Phase { name: name.into(), duration_us: part * 1_000 };
        Failover {
            cause: cause.into(),
            at_us: at_s * SECOND,
            phases: vec![
                phase(FailoverPhase::Suspected, duration_ms / 2),
                phase(FailoverPhase::Elected, duration_ms - duration_ms / 2),
            ],
            old_process: old_process.into(),
            ..Failover::default()
        }
    }

    fn recorded(failovers: Vec<Failover>, hours: i64) -> ListFailoversResponse {
        ListFailoversResponse { failovers, recorded_since_us: SECOND, as_of_us: SECOND + hours * 3_600 * SECOND }
    }

    #[test]
    fn failovers_are_grouped_by_cause_and_handoffs_are_listed_separately() {
        let mut all: Vec<Failover> =
            (1..=200).map(|n| failover(n, FailoverCause::ExitNotice, n as u64, OldProcess::Dead)).collect();
        all.push(failover(300, FailoverCause::Handoff, 900, OldProcess::Alive));
        all.push(failover(301, FailoverCause::Silence, 1_400, OldProcess::Silent));
        let sum = summary(&recorded(all, 24), None);
        let causes: Vec<(&str, usize)> = sum.causes.iter().map(|c| (c.cause.as_str(), c.count)).collect();
        assert_eq!(causes, [("exit_notice", 200), ("silence", 1), ("handoff", 1)]);
        let exit = sum.causes[0].total_ms.expect("measured");
        assert_eq!((exit.p50, exit.p99, exit.max), (100.0, 198.0, 200.0));
        assert_eq!(sum.causes[0].phases_ms["suspected"].max, 100.0);
        assert_eq!((sum.failovers, sum.total_ms.map(|t| t.max)), (201, Some(1_400.0)), "a handoff is not a failover");
        assert_eq!((sum.false_failovers, sum.false_per_day), (0, Some(0.0)));
    }

    #[test]
    fn stalls_count_as_outages_and_overlapping_records_are_merged() {
        let stall = |at_s, duration_ms| Failover {
            stall: true,
            withdrawn: true,
            ..failover(at_s, FailoverCause::CommitStall, duration_ms, OldProcess::Unknown)
        };
        let all =
            vec![failover(13, FailoverCause::FenceLost, 1_500, OldProcess::Alive), stall(10, 3_200), stall(60, 2_000)];
        let sum = summary(&recorded(all, 24), None);
        assert_eq!((sum.failovers, sum.false_failovers), (1, 0));
        assert_eq!(sum.outages.iter().map(|outage| outage.duration_ms).collect::<Vec<_>>(), [4_500.0, 2_000.0]);
    }

    #[test]
    fn only_a_wrong_suspicion_is_a_false_failover() {
        let mut withdrawn = failover(5, FailoverCause::Unheard, 1_600, OldProcess::Alive);
        withdrawn.withdrawn = true;
        let all = vec![
            failover(1, FailoverCause::Silence, 1_400, OldProcess::Dead),
            failover(2, FailoverCause::Silence, 1_400, OldProcess::Silent),
            failover(3, FailoverCause::Silence, 1_400, OldProcess::Alive),
            failover(4, FailoverCause::FenceLost, 1_400, OldProcess::Alive),
            withdrawn,
        ];
        let sum = summary(&recorded(all, 48), None);
        assert_eq!((sum.false_failovers, sum.false_per_day), (2, Some(1.0)));
        let unheard = sum.causes.iter().find(|c| c.cause == "unheard").expect("listed");
        assert_eq!((unheard.count, unheard.withdrawn, unheard.false_count, unheard.total_ms), (0, 1, 1, None));
        assert_eq!(sum.failovers, 4, "a withdrawn permit does not change the leader");
    }

    #[test]
    fn a_window_excludes_older_records_and_a_short_one_has_no_rate() {
        let all = vec![
            failover(10, FailoverCause::Silence, 10, OldProcess::Alive),
            failover(7_000, FailoverCause::Silence, 10, OldProcess::Alive),
        ];
        let all = recorded(all, 2);
        assert_eq!(summary(&all, None).false_per_day, Some(24.0));
        let half = summary(&all, Some(Duration::from_secs(1_800)));
        assert_eq!((half.failovers, half.window_s, half.false_per_day), (1, 1_800.0, None));
        let longer = summary(&all, Some(Duration::from_secs(1 << 40)));
        assert_eq!(longer.window_s, 7_200.0, "the window is limited to the recorded period");
    }
}
