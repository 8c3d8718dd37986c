//! Self-contained HTML pages: one for each report, and the library's index. They load nothing and run no script.

use jiff::civil::Date;
use maud::{html, Markup};

use super::chart::{self, TrendPoint};
use super::{format_ms, format_optional_ms, Failover, Report, Verdict};
use crate::drill::plan::{ClusterKind, WEEKLY};
use crate::group::GroupAudit;
use crate::html::page;
use crate::kafka::KafkaAudit;

/// Rows of a report's failover table. The JSON file has all of them.
const MAX_FAILOVER_ROWS: usize = 12;
/// Bars of each trend chart.
const MAX_TREND_POINTS: usize = 104;

fn verdict(verdict: Verdict) -> Markup {
    html! { span class=(format!("verdict {verdict}")) { (verdict.to_string().replace('_', " ")) } }
}

fn result(holds: bool, yes: &str, no: &str) -> Markup {
    html! { @if holds { td.good.nowrap { "✓ " (yes) } } @else { td.bad.nowrap { "✕ " (no) } } }
}

fn started(report: &Report) -> String {
    report.started_at.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Renders one report.
#[must_use]
pub fn report(report: &Report) -> String {
    let cluster = if report.plan.cluster == ClusterKind::Private { "private cluster" } else { "installed cluster" };
    let cluster = if report.secure { format!("{cluster} with TLS") } else { cluster.to_owned() };
    let body = html! {
        header {
            div {
                p.kicker { "Quorate chaos drill · report " (report.number) }
                h1 { (report.name) }
                p { (report.plan.description) }
                p.soft { (started(report)) " · " (format_ms(report.duration_ms)) " · " (cluster) " · seed " (report.seed) }
            }
            (verdict(report.judgement.verdict))
        }
        @if !report.judgement.reasons.is_empty() {
            div.notice {
                @for reason in &report.judgement.reasons { p { (reason) } }
            }
        }
        @if !report.timeline.is_empty() { (summary(report)) (results(report)) }
        h2 { "Plan, as declared beforehand" }
        pre.plan { (toml::to_string(&report.plan).unwrap_or_default()) }
        footer {
            "Quorate " (report.version) @if !report.cluster_id.is_empty() { " · cluster " (report.cluster_id) }
            " · data in " (report.file_stem()) ".json · check with " code { "quorate chaos verify" }
        }
    };
    page(&format!("Drill {}: {} ({})", report.number, report.name, report.judgement.verdict), "", &body)
}

fn summary(report: &Report) -> Markup {
    let (audit, measured) = (&report.audit, &report.measured);
    let lost = if audit.unconfirmed > 0 && audit.lost == 0 { "unknown".to_owned() } else { audit.lost.to_string() };
    html! {
        div.tiles {
            div { b.bad[audit.lost > 0] { (lost) } small { "lost of " (audit.acknowledged) " acknowledged" } }
            div { b { (format_optional_ms(measured.gap_ms)) } small { "longest gap" } }
            div { b { (measured.zero_ack_seconds) } small { "zero-ack seconds" } }
            div { b { (format_optional_ms(measured.redundancy_ms)) } small { "to full redundancy" } }
        }
        @if let Some(group) = &report.group_audit {
            div.tiles {
                div { b.bad[group.unprocessed > 0] { (group.unprocessed) } small { "unprocessed records" } }
                div { b { (format_optional_ms(measured.takeover_ms)) } small { "consumer takeover" } }
                div { b { (format_optional_ms(measured.unmoved_pause_ms)) } small { "unmoved partitions' pause" } }
                div { b { (format_optional_ms(measured.effect_gap_ms)) } small { "effect gap (commit to ack)" } }
            }
        }
        h2 { "Timeline" }
        (chart::timeline(report))
        p { small {
            "Solid line: fault injected. Shaded: fault active. Dashed line: full redundancy. Latency of the whole run: "
            "p50 " (format_optional_ms(measured.p50_ms)) ", p99 " (format_optional_ms(measured.p99_ms)) "."
        } }
    }
}

fn results(report: &Report) -> Markup {
    let audit = &report.audit;
    let outcomes = [("Sent", audit.sent), ("Acknowledged", audit.acknowledged), ("Refused", audit.refused)];
    let outcomes = [&outcomes[..], &[("Unresolved", audit.unresolved), ("Read back", audit.read)]].concat();
    let errors = [("Lost", audit.lost), ("Duplicate", audit.duplicate), ("Reordered", audit.reordered)];
    let errors = [&errors[..], &[("Phantom", audit.phantom), ("Corrupt", audit.corrupt)]].concat();
    html! {
        @if !report.judgement.objectives.is_empty() {
            h2 { "Objectives" }
            table {
                tr { th { "Objective" } th.number { "Limit" } th.number { "Measured" } th { "Result" } }
                @for objective in &report.judgement.objectives {
                    tr {
                        td { (objective.name) }
                        td.number { (objective.format(Some(objective.limit))) }
                        td.number { (objective.format(objective.value)) }
                        (result(objective.met, "met", "missed"))
                    }
                }
            }
        }
        h2 { "Faults and proof of their effect" }
        table {
            tr { th { "At" } th { "Fault" } th { "Evidence" } th { "Effect" } }
            @for fault in &report.faults {
                tr {
                    td.nowrap { (format_ms(fault.injected_at_ms)) }
                    td { (fault.what) br; small { (fault.victims.join(", ")) } }
                    td { @for line in &fault.evidence { div { (line) } } }
                    (result(fault.took_effect, "seen", "not seen"))
                }
            }
        }
        h2 { "Audit of the canary records" }
        table {
            tr { @for (name, _) in outcomes.iter().chain(&errors) { th.number { (name) } } }
            tr {
                @for (_, count) in &outcomes { td.number { (count) } }
                @for (_, count) in &errors { td.number.bad[*count > 0] { (count) } }
            }
        }
        @if audit.unconfirmed > 0 { p.bad { (audit.unconfirmed) " acknowledged records were not read back." } }
        @if let Some(audit) = &report.group_audit { (group_audit(audit)) }
        @if let Some(audit) = &report.kafka_audit { (kafka_audit(audit, report.measured.kafka_gap_ms)) }
        @if !report.checks.is_empty() {
            h2 { "Checks after recovery" }
            table {
                @for check in &report.checks {
                    tr { td { (check.name) } td { (check.detail) } (result(check.passed, "holds", "failed")) }
                }
            }
        }
        @if !report.failovers.is_empty() { (failovers(&report.failovers)) }
        @if !report.findings.is_empty() { h2 { "First errors" } pre { (report.findings.join("\n")) } }
    }
}

fn group_audit(audit: &GroupAudit) -> Markup {
    let counts = [
        ("Delivered", audit.delivered),
        ("Redelivered", audit.redelivered),
        ("Acked", audit.acked),
        ("Fenced", audit.fenced),
    ];
    let errors = [
        ("Unprocessed", audit.unprocessed),
        ("After ack", audit.delivered_after_ack),
        ("Reordered", audit.reordered),
        ("Stale acks", audit.stale_acks),
        ("Shared grants", audit.shared_grants),
        ("Errors", audit.errors),
    ];
    html! {
        h2 { "Audit of the consumer group" }
        table {
            tr { @for (name, _) in counts.iter().chain(&errors) { th.number { (name) } } th.number { "Lag" } }
            tr {
                @for (_, count) in &counts { td.number { (count) } }
                @for (_, count) in &errors { td.number.bad[*count > 0] { (count) } }
                td.number.bad[audit.lag > Some(0)] { @if let Some(lag) = audit.lag { (lag) } @else { "-" } }
            }
        }
    }
}

fn kafka_audit(audit: &KafkaAudit, gap_ms: Option<f64>) -> Markup {
    let KafkaAudit { log, group, redelivered, .. } = audit;
    let counts = [
        ("Sent", log.sent),
        ("Acknowledged", log.acknowledged),
        ("Consumed", group.read),
        ("Redelivered", *redelivered),
    ];
    let errors =
        [("Lost", log.lost), ("Duplicate", log.duplicate), ("Reordered", log.reordered), ("Unconsumed", group.lost)];
    html! {
        h2 { "Audit of the Kafka clients" }
        table {
            tr { @for (name, _) in counts.iter().chain(&errors) { th.number { (name) } } th.number { "Longest gap" } }
            tr {
                @for (_, count) in &counts { td.number { (count) } }
                @for (_, count) in &errors { td.number.bad[*count > 0] { (count) } }
                td.number { (format_optional_ms(gap_ms)) }
            }
        }
    }
}

fn failovers(failovers: &[Failover]) -> Markup {
    html! {
        h2 { "Failovers" }
        table {
            tr { th { "Partition" } th { "Leader" } th { "Phases" } th.number { "Total" } }
            @for failover in failovers.iter().take(MAX_FAILOVER_ROWS) {
                @let total: f64 = failover.phases.iter().map(|phase| phase.duration_ms).sum();
                @let phases = failover.phases.iter().map(|phase| {
                    format!("{} {}", phase.name.replace('_', " "), format_ms(phase.duration_ms)).replace(' ', "\u{a0}")
                });
                tr {
                    td { (failover.partition) }
                    td.nowrap { (failover.from) " → " (failover.to) br; small { (failover.cause.replace('_', " ")) } }
                    td {
                        div.phases {
                            @for phase in &failover.phases {
                                i style=(format!("flex: {:.0}", 1_000.0 * phase.duration_ms / total.max(0.01))) {}
                            }
                        }
                        small { (phases.collect::<Vec<_>>().join(" · ")) }
                    }
                    td.number { (format_ms(total)) }
                }
            }
        }
        @if failovers.len() > MAX_FAILOVER_ROWS {
            p.soft { "The JSON file lists all " (failovers.len()) " failovers." }
        }
    }
}

/// Renders the library's index. `notes_of` gives the lines to show under a report.
#[must_use]
pub fn index(reports: &[Report], missed_weeks: &[Date], notes_of: impl Fn(u64) -> Vec<String>) -> String {
    let count = |wanted| reports.iter().filter(|report| report.judgement.verdict == wanted).count();
    let point = |label: String, report: &Report| {
        let passed = report.judgement.verdict == Verdict::Pass;
        report.measured.gap_ms.map(|gap| TrendPoint { label, gap_ms: Some(gap), passed })
    };
    let day = |date: Date| date.strftime("%m-%d").to_string();
    let (weekly, others): (Vec<&Report>, Vec<&Report>) = reports.iter().partition(|report| report.name == WEEKLY);
    let runs = weekly.iter().filter_map(|report| Some((report.week_of, point(day(report.week_of), report)?)));
    let missed = missed_weeks.iter().map(|week| (*week, TrendPoint { label: day(*week), gap_ms: None, passed: false }));
    let mut weeks: Vec<(Date, TrendPoint)> = runs.chain(missed).collect();
    weeks.sort_by_key(|(week, _)| *week);
    let trends: [(&str, Vec<TrendPoint>); 2] = [
        ("Weekly job, by week", weeks.into_iter().map(|(_, point)| point).collect()),
        (
            "Other drills, by report",
            others.iter().filter_map(|report| point(report.number.to_string(), report)).collect(),
        ),
    ];
    let body = html! {
        p.kicker { "Quorate" }
        h1 { "Chaos drills" }
        div.tiles {
            div { b { (count(Verdict::Pass)) } small { "passed of " (reports.len()) } }
            div { b.bad[count(Verdict::Fail) > 0] { (count(Verdict::Fail)) } small { "failed" } }
            div { b { (reports.len() - count(Verdict::Pass) - count(Verdict::Fail)) } small { "without a result" } }
            div { b.bad[!missed_weeks.is_empty()] { (missed_weeks.len()) } small { "missed weeks" } }
        }
        @if !missed_weeks.is_empty() {
            @let weeks: Vec<String> = missed_weeks.iter().map(Date::to_string).collect();
            div.notice { "The weekly job gave no result in the weeks of " (weeks.join(", ")) "." }
        }
        @for (title, points) in trends.iter().filter(|(_, points)| !points.is_empty()) {
            h2 { (title) }
            (chart::trend(&points[points.len().saturating_sub(MAX_TREND_POINTS)..]))
        }
        h2 { "Reports" }
        table {
            tr {
                th { "No." } th { "Started" } th { "Plan" } th { "Verdict" }
                th.number { "Longest gap" } th.number { "Redundancy" } th.number { "Lost" }
            }
            @for report in reports.iter().rev() {
                tr {
                    td { (report.number) }
                    td.nowrap { (started(report)) }
                    td {
                        a href=(format!("{}.html", report.file_stem())) { (report.name) }
                        @for note in notes_of(report.number) { div.note { small { (note) } } }
                    }
                    td { (verdict(report.judgement.verdict)) }
                    td.number { (format_optional_ms(report.measured.gap_ms)) }
                    td.number { (format_optional_ms(report.measured.redundancy_ms)) }
                    td.number { @if report.skipped.is_some() { "-" } @else { (report.audit.lost) } }
                }
            }
        }
        footer { "This page is derived from the signed reports. Check them with " code { "quorate chaos verify" } "." }
    };
    page("Quorate chaos drills", "", &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_outside_is_escaped_and_nothing_is_loaded() {
        let mut example = Report::example();
        example.findings.push("<script>alert(1)</script>".to_owned());
        for page in [report(&example), index(&[example.clone()], &[], |_| example.findings.clone())] {
            assert!(page.contains("&lt;script&gt;") && page.contains("<svg"));
            assert!(["<script", "<link", "src=", "url("].iter().all(|needle| !page.contains(needle)));
        }
    }
}
