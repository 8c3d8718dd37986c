//! The HTML page of `bench all`. A section appears only if its benchmark finished.

use maud::{html, Markup};

use super::chart::{bars, Axis, Bar, LineChart};
use super::thresholds::{Outcome, P99_LIMIT_MS, SOAK_MAX_LIMIT_MS};
use super::{RunResult, Suite};
use crate::bench::{LadderFigures, ProcessSample, Report, SoakFigures};
use crate::drill::report::format_ms;
use crate::html::page;
use crate::measure::probe::MachineLimits;
use crate::measure::{Growth, LatencyMs, Percentiles};

/// Rows of the soak's table of pauses. The JSON file has all of them.
const PAUSE_ROWS_MAX: usize = 10;
const PERCENTILES: [&str; 5] = ["p50", "p99", "p99.9", "p99.99", "max"];

type Section = fn(&Report) -> Markup;

pub(super) fn render(suite: &Suite) -> String {
    let all = |kind: &str| -> Vec<&Report> {
        suite.reports().map(|(_, report)| report).filter(|report| report.benchmark == kind).collect()
    };
    let sections: [(&str, Section); 6] = [
        ("ladder", ladder),
        ("producers", producers),
        ("large", large),
        ("consume", consume),
        ("catch-up", catch_up),
        ("soak", soak),
    ];
    let body = html! {
        (header(suite))
        (machine(suite))
        (thresholds(suite))
        (throughput(&all("publish")))
        @for (kind, section) in sections { @for report in all(kind) { (section(report)) } }
        (failovers(&all("failover")))
        (audits(suite))
        footer {
            "Quorate " (env!("CARGO_PKG_VERSION")) " · written by " code { "quorate bench all" }
            " · each benchmark's data is in the JSON file of its name"
        }
    };
    page("Quorate benchmarks", include_str!("style.css"), &body)
}

fn header(suite: &Suite) -> Markup {
    let first = suite.reports().next().map(|(_, report)| report);
    let failed = suite.runs.iter().filter(|run| matches!(run.result, RunResult::Error(_))).count();
    let clean = suite.reports().all(|(_, report)| report.is_clean());
    html! {
        header {
            div {
                p.kicker { "Quorate" }
                h1 { "Benchmarks" }
                p.soft {
                    (suite.started_at.strftime("%Y-%m-%d %H:%M UTC")) " · " (suite.seconds) " s"
                    @if let Some(report) = first {
                        " · " (report.settings["cluster"].as_str().unwrap_or_default()) " cluster"
                        @if report.settings["secure"] == true { " with TLS and access control" }
                    }
                }
            }
            @if !clean { span.verdict.fail { "audit failed" } }
            @else if failed > 0 { span.verdict { "incomplete" } }
            @else { span.verdict.pass { "audit clean" } }
        }
        @if suite.quick { div.notice { "This quick run is too short for meaningful figures." } }
        @if cfg!(debug_assertions) { div.notice { "This is a development build. A release build is much faster." } }
    }
}

fn machine(suite: &Suite) -> Markup {
    let median = |of: fn(&MachineLimits) -> f64| {
        Percentiles::new(suite.reports().map(|(_, report)| of(&report.machine)).collect()).p50
    };
    html! {
        h2 { "This machine's limits" }
        p.soft { "Measured without Quorate, on the host that ran the benchmarks. A private cluster shares it." }
        div.tiles {
            (tile(median(|machine| machine.cpus as f64), "logical CPUs"))
            (tile(format!("{} µs", count(median(|machine| machine.flush_us))), "flush, p50"))
            (tile(format!("{} µs", count(median(|machine| machine.flush_p99_us))), "flush, p99"))
            (tile(format!("{} MB/s", count(median(|machine| machine.write_mb_s))), "sequential write"))
            (tile(format!("{} µs", count(median(|machine| machine.grpc_rtt_us))), "gRPC round trip"))
        }
    }
}

fn thresholds(suite: &Suite) -> Markup {
    html! {
        h2 { "Requirements of an order bus" }
        div.scroll { table {
            tr { th { "Requirement" } th.number { "Limit" } th.number { "Measured" } th.outcome { "Result" } }
            @for threshold in &suite.thresholds {
                @let (class, mark) = match threshold.outcome {
                    Outcome::Met => ("good", "✓ "),
                    Outcome::Missed => ("bad", "✕ "),
                    Outcome::NotMeasured => ("soft", ""),
                };
                tr {
                    td { (threshold.name) }
                    td.number { (threshold.limit) }
                    td.number { (threshold.measured) }
                    td class=(format!("outcome {class}")) { (mark) (threshold.outcome) }
                }
            }
        } }
    }
}

fn throughput(reports: &[&Report]) -> Markup {
    let label = |report: &Report| {
        format!("{} × {} in flight, {}", report.settings["producers"], report.settings["in_flight"], size(report))
    };
    let bar = |report: &&Report| {
        let text = format!("{} msgs/s · {:.1} MB/s", count(report.msgs_per_s), report.payload_mb_s);
        Bar { label: label(report), value: report.msgs_per_s, text }
    };
    let row = |report: &&Report| {
        let busiest = report.busiest_threads.first().map(|thread| thread.cpu_us_per_record);
        latency_row(label(report), report.latency_ms, [micros(report.cpu_us_per_record), micros(busiest)])
    };
    html! {
        @if !reports.is_empty() {
            h2 { "Throughput" }
            p.soft { "Each producer keeps a fixed number of records in flight, on one partition." }
            (bars("Throughput", &reports.iter().map(bar).collect::<Vec<_>>()))
            (latency_table(&["CPU per record", "Busiest thread"], reports.iter().map(row)))
        }
    }
}

fn ladder(report: &Report) -> Markup {
    let Some(figures @ LadderFigures { steps, .. }) = &report.ladder else { return html! {} };
    let line = |of: fn(&LatencyMs) -> f64| (0..).map(f64::from).zip(steps.iter().map(|s| of(&s.latency_ms))).collect();
    let chart = LineChart {
        title: "Publish latency by records per second (dashed: the limit for p99)",
        axis: Axis::Latency { limit_ms: P99_LIMIT_MS },
        lines: vec![("p50", line(|l| l.p50)), ("p99", line(|l| l.p99)), ("p99.9", line(|l| l.p999))],
    };
    let suffix = |sustained| if sustained { "" } else { ", not sustained" };
    let rows = steps.iter().map(|step| {
        let label = format!("{} msgs/s{}", count(step.rate), suffix(step.sustained));
        latency_row(label, step.latency_ms, [count(step.msgs_per_s), micros(step.cpu_us_per_record)])
    });
    html! {
        h2 { "Rate ladder" }
        p.soft { (shape(report)) ". The cluster " (figures.conclusion()) "." }
        (chart.over_steps(steps.iter().map(|step| count(step.rate) + suffix(step.sustained)).collect()))
        (latency_table(&["Acknowledged/s", "CPU per record"], rows))
    }
}

fn producers(report: &Report) -> Markup {
    html! { h2 { "Many producers" } (fixed_rate(report)) }
}

fn large(report: &Report) -> Markup {
    html! { h2 { "Large records with consumers" } (fixed_rate(report)) }
}

/// The shape, the achieved rate and the latency of an open-loop load.
fn fixed_rate(report: &Report) -> Markup {
    let end_to_end = report.group.iter().map(|group| latency_row("End to end".to_owned(), group.end_to_end_ms, []));
    html! {
        p.soft {
            (shape(report)) ". Offered " (count(number(report, "rate"))) " msgs/s, acknowledged "
            (count(report.msgs_per_s)) " msgs/s (" (format!("{:.1}", report.payload_mb_s)) " MB/s). "
            @if report.sustained == Some(false) { span.bad { "The rate was not sustained." } }
        }
        (latency_table(&[], [latency_row("Publish".to_owned(), report.latency_ms, [])].into_iter().chain(end_to_end)))
    }
}

fn consume(report: &Report) -> Markup {
    let Some(figures) = &report.consume else { return html! {} };
    let bar = |label: &str, value| Bar { label: label.to_owned(), value, text: format!("{} msgs/s", count(value)) };
    let rates =
        [bar("One producer publishes", report.msgs_per_s), bar("One group consumes", figures.consume_msgs_per_s)];
    let label = |groups| format!("End to end, {} at {} msgs/s", plural(groups, "group"), count(number(report, "rate")));
    let rows = figures.end_to_end.iter().map(|run| latency_row(label(run.groups.into()), run.latency_ms, []));
    html! {
        h2 { "Consumer groups" }
        p.soft { "Records of " (size(report)) ". Each group receives and acknowledges every record." }
        (bars("Throughput of a producer and of a group", &rates))
        (latency_table(&[], rows))
    }
}

fn catch_up(report: &Report) -> Markup {
    let Some(figures) = &report.catch_up else { return html! {} };
    let rows =
        [("Publish, without readers", figures.baseline_latency_ms), ("Publish, with readers", report.latency_ms)];
    html! {
        h2 { "Catch-up reads" }
        p.soft {
            (plural(number(report, "readers"), "reader")) " read a backlog of "
            (count(number(report, "backlog") / f64::from(1 << 20))) " MiB at " (count(figures.catch_up_mb_s))
            " MB/s, while a producer published " (count(number(report, "rate"))) " msgs/s."
        }
        (latency_table(&[], rows.into_iter().map(|(label, latency)| latency_row(label.to_owned(), latency, []))))
    }
}

fn soak(report: &Report) -> Markup {
    let Some(figures) = &report.soak else { return html! {} };
    let nodes = || figures.processes.iter().filter(|process| process.data_node);
    let chart = |title, of: fn(&ProcessSample) -> Option<f64>| {
        let lines = nodes().map(|node| (node.name.as_str(), node.series(of))).collect();
        LineChart { title, axis: Axis::Linear, lines }.over_time()
    };
    let latency = LineChart {
        title: "Highest publish latency in each second (dashed: the limit)",
        axis: Axis::Latency { limit_ms: SOAK_MAX_LIMIT_MS },
        lines: vec![("max", figures.worst_latency_ms.clone())],
    };
    html! {
        h2 { "Soak of " (format!("{:.0}", figures.measured_seconds)) " s, with retention and a consumer group" }
        (fixed_rate(report))
        (latency.over_time())
        (pauses(figures))
        (chart("Resident memory (MiB)", |sample| sample.memory_mib))
        (chart("Open file descriptors", |sample| sample.descriptors))
        (trends(figures))
        p { small {
            @if let Some(deleted) = figures.deleted_records {
                "Retention deleted " (count(deleted as f64)) " records. "
            }
            @if let Some(keys) = nodes().filter_map(|node| node.keys).max() {
                "A node holds up to " (count(keys as f64)) " idempotency keys. "
                "Its memory grows until their window is full. "
            }
            "To find a leak, run " code { "quorate bench soak" } " for its default of 30 minutes."
        } }
    }
}

fn pauses(figures: &SoakFigures) -> Markup {
    html! {
        p.soft { (plural(figures.pauses.len() as f64, "pause")) " above 200 ms." }
        @if !figures.pauses.is_empty() {
            table {
                tr { th { "Start" } th { "Delayed" } th.number { "Length" } th { "Evidence" } }
                @for pause in figures.pauses.iter().take(PAUSE_ROWS_MAX) {
                    tr {
                        td { (pause.time()) }
                        td { (pause.kind) }
                        td.number { (format_ms(pause.duration_ms)) }
                        td { @for line in pause.evidence() { div { small { (line) } } } }
                    }
                }
            }
        }
    }
}

fn trends(figures: &SoakFigures) -> Markup {
    html! {
        div.scroll { table {
            tr {
                th {} th {}
                @for name in ["First third", "Middle third", "Last third", "Per minute, 2nd half"] {
                    th.number { (name) }
                }
                th.outcome { "Trend" }
            }
            @for node in figures.processes.iter().filter(|process| process.data_node) {
                @for (name, trend) in node.trends() {
                    tr {
                        td.nowrap { (node.name) }
                        td { (name) }
                        @for mean in trend.thirds { td.number { (count(mean)) } }
                        td.number { (format!("{:+.1}", trend.slope_per_minute)) }
                        @let is = |verdict| trend.verdict == verdict;
                        td.outcome.good[is(Growth::LevelledOff)].warn[is(Growth::StillGrowing)] { (trend.verdict) }
                    }
                }
            }
        } }
    }
}

fn failovers(reports: &[&Report]) -> Markup {
    let bar = |report: &&Report| {
        let figures = report.failover.as_ref()?;
        let event = match report.settings["fault"].as_str()? {
            "kill" => "The leader's process is killed",
            "pause" => "The leader's host is paused",
            "handoff" => "Planned handoff",
            other => other,
        };
        let Percentiles { p50, max, .. } = figures.gap_ms;
        let text = format!("{} · longest of {}: {}", format_ms(p50), figures.repeats, format_ms(max));
        Some(Bar { label: event.to_owned(), value: p50, text })
    };
    let discarded: u32 = reports.iter().flat_map(|report| &report.failover).map(|figures| figures.discarded).sum();
    html! {
        @if !reports.is_empty() {
            h2 { "Failover" }
            p.soft {
                "The median gap between two acknowledgements at the client. Attempts that were discarded and repeated, \
                 because a leader had moved beforehand or a handoff was refused: " (discarded) "."
            }
            (bars("Failover gaps", &reports.iter().filter_map(bar).collect::<Vec<_>>()))
        }
    }
}

fn audits(suite: &Suite) -> Markup {
    html! {
        h2 { "Audit of every record" }
        div.scroll { table {
            tr {
                th { "Benchmark" }
                @for name in ["Acknowledged", "Lost", "Duplicate", "Reordered", "Phantom"] { th.number { (name) } }
                th.outcome { "Result" }
            }
            @for run in &suite.runs {
                tr {
                    td.nowrap { (run.name) }
                    @match &run.result {
                        RunResult::Report(report) => {
                            @let audit = &report.audit;
                            td.number { (count(audit.acknowledged as f64)) }
                            @for errors in [audit.lost, audit.duplicate, audit.reordered, audit.phantom] {
                                td.number.bad[errors > 0] { (errors) }
                            }
                            @if report.is_clean() { td.outcome.good { "✓ clean" } }
                            @else { td.outcome.bad { "✕ not clean" } }
                        }
                        RunResult::Skipped(reason) => { td.soft colspan="6" { "Skipped, because " (reason) "." } }
                        RunResult::Error(error) => { td.bad.note colspan="6" { (error) } }
                    }
                }
            }
        } }
    }
}

fn tile(value: impl std::fmt::Display, caption: &str) -> Markup {
    html! { div { b { (value) } small { (caption) } } }
}

/// `extra` names the columns after the percentiles.
fn latency_table(extra: &[&str], rows: impl Iterator<Item = Markup>) -> Markup {
    html! {
        div.scroll { table {
            tr { th {} @for name in PERCENTILES.iter().chain(extra) { th.number { (name) } } }
            @for row in rows { (row) }
        } }
    }
}

fn latency_row<const N: usize>(label: String, latency: LatencyMs, extra: [String; N]) -> Markup {
    let cells = [latency.p50, latency.p99, latency.p999, latency.p9999, latency.max].map(format_ms);
    html! { tr { td { (label) } @for cell in cells.iter().chain(&extra) { td.number { (cell) } } } }
}

/// `12 producers, 24 partitions, records of 200 B`.
fn shape(report: &Report) -> String {
    let parts = [("producers", "producer"), ("consumers", "consumer"), ("partitions", "partition")];
    let parts = parts.iter().filter(|(setting, _)| report.settings.contains_key(setting));
    let parts: Vec<String> = parts.map(|(setting, noun)| plural(number(report, setting), noun)).collect();
    format!("{}, records of {}", parts.join(", "), size(report))
}

fn number(report: &Report, setting: &str) -> f64 {
    report.settings.get(setting).and_then(serde_json::Value::as_f64).unwrap_or_default()
}

fn size(report: &Report) -> String {
    match number(report, "size") {
        bytes if bytes % 1_024.0 == 0.0 => format!("{} KiB", bytes / 1_024.0),
        bytes => format!("{bytes} B"),
    }
}

fn plural(count: f64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1.0 { "" } else { "s" })
}

fn micros(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.1} µs"))
}

/// A whole number, with a narrow space between groups of three digits.
fn count(value: f64) -> String {
    let mut digits = format!("{:.0}", value.max(0.0));
    for at in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(at, '\u{202f}');
    }
    digits
}
