//! The report of one drill. It is stored as JSON and rendered as an HTML page with the same fields.

mod chart;
pub mod html;
mod verdict;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use serde::{Deserialize, Serialize};

pub use verdict::{Judgement, Objective, Verdict};

use super::plan::Plan;
use crate::audit::Audit;
use crate::group::GroupAudit;
use crate::kafka::KafkaAudit;

/// The value of [`Report::schema`].
pub const SCHEMA: &str = "quorate.drill.v1";

/// Everything that is known about one drill. Times named `*_at_ms` count from the start of the load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// [`SCHEMA`].
    pub schema: String,
    /// Position in the library, from 1 and without gaps. 0 until the report is stored.
    pub number: u64,
    /// The plan's name.
    pub name: String,
    /// The verdict, its reasons and the objectives. [`Report::judge`] derives them from the other fields.
    #[serde(flatten)]
    pub judgement: Judgement,
    /// Version of the `quorate` binary that ran the drill.
    pub version: String,
    /// Seed of the drill's random choices.
    pub seed: u64,
    /// When the drill started.
    pub started_at: Timestamp,
    /// Monday of the calendar week, in the schedule's time zone.
    pub week_of: Date,
    /// Duration of the whole drill, including its checks.
    pub duration_ms: f64,
    /// ID of the cluster; empty if the drill did not reach it.
    pub cluster_id: String,
    /// Whether the drill reached the cluster over TLS.
    #[serde(default)]
    pub secure: bool,
    /// The plan as declared before the run.
    pub plan: Plan,
    /// Why the drill did not start.
    pub skipped: Option<Skip>,
    /// Why the drill ended early.
    pub aborted: Option<String>,
    /// The faults that were injected.
    pub faults: Vec<FaultRecord>,
    /// The audit of the canary records.
    pub audit: Audit,
    /// The audit of the consumer group; absent if the drill had none.
    pub group_audit: Option<GroupAudit>,
    /// The audit of the Kafka clients; absent if the drill had none.
    pub kafka_audit: Option<KafkaAudit>,
    /// What the canary client measured.
    #[serde(flatten)]
    pub measured: Measurements,
    /// The checks after the last fault.
    pub checks: Vec<Check>,
    /// The failovers of canary partitions, as the observers recorded them.
    pub failovers: Vec<Failover>,
    /// One entry for each second of load.
    pub timeline: Vec<Second>,
    /// The first errors that the client saw and the first records that failed the audit.
    pub findings: Vec<String>,
}

/// Why a drill did not start. No fault was injected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    /// The class of reason.
    pub cause: SkipCause,
    /// The reason in words.
    pub reason: String,
}

/// The classes of [`Skip`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SkipCause {
    /// The cluster is unreachable or not fully healthy.
    Unhealthy,
    /// The drill would overlap a blackout.
    Blackout,
    /// Another drill is running.
    Busy,
    /// The plan needs root, a tool, or access to the hosts.
    Unsupported,
}

/// One injected fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultRecord {
    /// What was done.
    pub what: String,
    /// Names of the victims.
    pub victims: Vec<String>,
    /// When it was injected.
    pub injected_at_ms: f64,
    /// When it was undone.
    pub ended_at_ms: f64,
    /// When full redundancy was seen again; absent if it was not.
    pub recovered_at_ms: Option<f64>,
    /// Whether there is evidence of the fault for every victim.
    pub took_effect: bool,
    /// The evidence, or what is missing from it.
    pub evidence: Vec<String>,
}

/// The figures that objectives limit. Each is the worst over all faults; an absent one could not be measured.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurements {
    /// Longest time between two acknowledgements of one partition.
    pub gap_ms: Option<f64>,
    /// Whole seconds in which records were sent and no partition acknowledged any.
    pub zero_ack_seconds: u64,
    /// From the end of a fault until every partition had acknowledged again.
    pub resume_ms: Option<f64>,
    /// From the end of a fault until full redundancy.
    pub redundancy_ms: Option<f64>,
    /// From the start of a fault until the victims' partitions acknowledged under another leader.
    pub leader_move_ms: Option<f64>,
    /// Most leader changes of one partition.
    pub leader_changes: u64,
    /// p99 acknowledgement latency of the records due in the last third of a fault.
    pub settled_p99_ms: Option<f64>,
    /// Median acknowledgement latency of the whole run.
    pub p50_ms: Option<f64>,
    /// p99 acknowledgement latency of the whole run.
    pub p99_ms: Option<f64>,
    /// From a consumer's SIGKILL until other members had received records of all its partitions.
    pub takeover_ms: Option<f64>,
    /// Longest time between two deliveries of a partition that kept its consumer and its leader, from the start of a
    /// fault until full redundancy.
    pub unmoved_pause_ms: Option<f64>,
    /// Longest time from the commit of a record until a consumer's ack of it was durable.
    pub effect_gap_ms: Option<f64>,
    /// Longest time between two acknowledgements of one partition that a Kafka producer received.
    pub kafka_gap_ms: Option<f64>,
}

/// A check that a passing drill must satisfy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// What must hold.
    pub name: String,
    /// Whether it held.
    pub passed: bool,
    /// What was found.
    pub detail: String,
}

/// One leader change of a canary partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failover {
    /// Partition number.
    pub partition: u32,
    /// Name of the old leader's node.
    pub from: String,
    /// Name of the new leader's node.
    pub to: String,
    /// What started it, as in `quorate slo`.
    pub cause: String,
    /// Its phases, in order.
    pub phases: Vec<Phase>,
}

/// One phase of a [`Failover`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Phase {
    /// The event that ends the phase.
    pub name: String,
    /// Its duration.
    pub duration_ms: f64,
}

/// One second of load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Records handed to the SDK.
    pub sent: u64,
    /// Records acknowledged.
    pub acknowledged: u64,
    /// Records refused or abandoned.
    pub failed: u64,
    /// Highest latency of the records that were due in this second and were acknowledged.
    pub max_latency_ms: f64,
}

impl Report {
    /// The report of a drill that starts now and has measured nothing yet.
    #[must_use]
    pub fn begin(plan: &Plan, seed: u64, zone: &TimeZone) -> Self {
        let started_at = Timestamp::now();
        Self {
            schema: SCHEMA.to_owned(),
            number: 0,
            name: plan.name.clone(),
            judgement: Judgement { verdict: Verdict::Skipped, reasons: Vec::new(), objectives: Vec::new() },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            seed,
            started_at,
            week_of: monday_of(started_at, zone),
            duration_ms: 0.0,
            cluster_id: String::new(),
            secure: false,
            plan: plan.clone(),
            skipped: None,
            aborted: None,
            faults: Vec::new(),
            audit: Audit::default(),
            group_audit: None,
            kafka_audit: None,
            measured: Measurements::default(),
            checks: Vec::new(),
            failovers: Vec::new(),
            timeline: Vec::new(),
            findings: Vec::new(),
        }
    }

    /// The report of a drill that does not start.
    #[must_use]
    pub fn skipped(plan: &Plan, seed: u64, zone: &TimeZone, skip: Skip) -> Self {
        let mut report = Self { skipped: Some(skip), ..Self::begin(plan, seed, zone) };
        report.judgement = report.judge();
        report
    }

    /// The report's file name in the library, without its extension.
    #[must_use]
    pub fn file_stem(&self) -> String {
        format!("{:04}-{}", self.number, self.name)
    }
}

/// The Monday that starts the calendar week of `instant`.
#[must_use]
pub fn monday_of(instant: Timestamp, zone: &TimeZone) -> Date {
    let date = instant.to_zoned(zone.clone()).date();
    date.saturating_sub(i64::from(date.weekday().to_monday_zero_offset()).days())
}

/// Formats milliseconds for people: `8.4 ms`, `312 ms`, `1.42 s`.
#[must_use]
pub fn format_ms(ms: f64) -> String {
    match ms {
        ..10.0 => format!("{ms:.1} ms"),
        ..1_000.0 => format!("{ms:.0} ms"),
        ..10_000.0 => format!("{:.2} s", ms / 1_000.0),
        _ => format!("{:.1} s", ms / 1_000.0),
    }
}

/// As [`format_ms`], with a dash for a figure that was not measured.
#[must_use]
pub fn format_optional_ms(ms: Option<f64>) -> String {
    ms.map_or_else(|| "-".to_owned(), format_ms)
}

#[cfg(test)]
impl Report {
    /// A weekly report that passes.
    pub(super) fn example() -> Self {
        let plan = super::config::Config::default().weekly_plan(7, super::plan::ClusterKind::Private).unwrap();
        let mut report = Self::begin(&plan, 7, &TimeZone::UTC);
        report.audit = Audit { sent: 400, acknowledged: 400, read: 400, ..Audit::default() };
        report.measured = Measurements { gap_ms: Some(80.0), redundancy_ms: Some(900.0), ..Measurements::default() };
        report.faults = vec![FaultRecord { took_effect: true, recovered_at_ms: Some(900.0), ..FaultRecord::default() }];
        report.checks = vec![Check { name: "Replica digests agree".into(), passed: true, detail: String::new() }];
        report.timeline = vec![Second { sent: 200, acknowledged: 200, failed: 0, max_latency_ms: 3.0 }; 2];
        report.judgement = report.judge();
        report
    }
}
