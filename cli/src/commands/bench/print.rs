//! The text form of a benchmark's result.

use quorate_chaos::bench::{
    ConsumeFigures, EndToEnd, FailoverFigures, GroupFigures, LadderFigures, Report, SoakFigures, Suite, TieredFigures,
};
use quorate_chaos::measure::LatencyMs;

use crate::support::output::{plural, Output};

pub fn report(report: &Report, output: &Output) {
    report.findings.iter().for_each(|finding| output.note(finding));
    if output.json {
        return output.json(report);
    }
    output.line(&report.summary());
    report.ladder.iter().for_each(|figures| ladder(figures, output));
    report.tiered.iter().for_each(|figures| tiered(figures, output));
    report.consume.iter().for_each(|figures| consume(figures, output));
    report.group.iter().for_each(|figures| group(report, figures, output));
    report.soak.iter().for_each(|figures| soak(figures, output));
    cost(report, output);
    report.failover.iter().for_each(|figures| failover(figures, output));
}

pub fn suite(suite: &Suite, output: &Output) {
    if output.json {
        return output.json(suite);
    }
    let rows = suite.thresholds.iter().map(|threshold| {
        vec![threshold.name.clone(), threshold.limit.clone(), threshold.measured.clone(), threshold.outcome.to_string()]
    });
    output.table(&["requirement", "limit", "measured", "result"], rows.collect(), &[]);
}

fn cost(report: &Report, output: &Output) {
    let machine = &report.machine;
    output.line(&format!(
        "this machine: append+fdatasync {} µs, sequential write {} MB/s, loopback gRPC {} µs, {}",
        machine.flush_us,
        machine.write_mb_s,
        machine.grpc_rtt_us,
        plural(machine.cpus, "CPU")
    ));
    if let (Some(cpu), Some(written)) = (report.cpu_us_per_record, report.bytes_written_per_byte) {
        output.line(&format!("cost: {cpu} µs CPU per record over all processes, {written} bytes written per byte"));
    }
    for (thread, cpu) in &report.cpu_us_by_thread {
        output.line(&format!("    {thread:<24}{cpu:>10.1} µs"));
    }
    if let Some(switches) = report.context_switches_per_s {
        output.line(&format!("cluster: {switches} context switches per second; its busiest threads, per record:"));
    }
    for busy in &report.busiest_threads {
        let name = format!("{}/{}", busy.process, busy.thread);
        output.line(&format!("    {name:<24}{:>10.2} µs", busy.cpu_us_per_record));
    }
}

fn failover(figures: &FailoverFigures, output: &Output) {
    output.line(&format!("gaps (ms): {:?}", figures.gap_ms.all));
    let pause = &figures.longest_pause_ms;
    output.line(&format!("longest pause of any cause: p50 {} ms, max {} ms", pause.p50, pause.max));
    output.line(&format!("records failed: {}, resent: {}", figures.failed, figures.resent));
    if figures.resent_after_release > 0 {
        output.line(&format!("    {} first sent after the old leader's release", figures.resent_after_release));
    }
    for (phase, median) in &figures.phases_ms {
        output.line(&format!("    {:<24}{median:>10.2} ms (median)", phase.replace('_', " ")));
    }
}

fn tiered(figures: &TieredFigures, output: &Output) {
    output.line(&format!(
        "object store: {} MiB in {}; {} MiB read, {} requests per GiB",
        figures.object_bytes >> 20,
        plural(figures.objects, "object"),
        figures.store_read_bytes >> 20,
        figures.requests_per_gib
    ));
    output.line(&format!(
        "plain GETs ({} MiB, {} in parallel): {} MB/s; catch-up reached {:.0} % of that",
        figures.plain_get_bytes >> 20,
        figures.plain_get_parallelism,
        figures.plain_get_mb_s,
        figures.ratio * 100.0
    ));
}

fn consume(figures: &ConsumeFigures, output: &Output) {
    for EndToEnd { groups, latency_ms: latency, publish_latency_ms: publish } in &figures.end_to_end {
        output.line(&format!(
            "end to end, {}: p50 {} ms, p99 {} ms (publish p99 {} ms)",
            plural(*groups, "group"),
            latency.p50,
            latency.p99,
            publish.p99
        ));
    }
    let audit = &figures.delivery_audit;
    output.line(&format!(
        "deliveries: {}; {} missing, {} duplicate, {} reordered; lag {}",
        audit.read, audit.lost, audit.duplicate, audit.reordered, figures.lag
    ));
}

/// A table row: the label, and then p50, p99, p99.9, p99.99 and the maximum.
fn latency_row(label: String, latency: LatencyMs) -> Vec<String> {
    let cells = [latency.p50, latency.p99, latency.p999, latency.p9999, latency.max].map(|ms| format!("{ms:.2}"));
    [label].into_iter().chain(cells).collect()
}

fn ladder(figures: &LadderFigures, output: &Output) {
    let rows = figures.steps.iter().map(|step| {
        let mut row = latency_row(step.rate.to_string(), step.latency_ms);
        row.extend([format!("{:.0}", step.msgs_per_s), if step.sustained { "yes" } else { "no" }.to_owned()]);
        row
    });
    let header = ["rate", "p50 ms", "p99", "p99.9", "p99.99", "max", "msgs/s", "sustained"];
    output.table(&header, rows.collect(), &[0, 1, 2, 3, 4, 5, 6]);
    if !figures.skipped_rates.is_empty() {
        let rates: Vec<String> = figures.skipped_rates.iter().map(f64::to_string).collect();
        output.line(&format!("not tried: {}", rates.join(", ")));
    }
}

fn group(report: &Report, figures: &GroupFigures, output: &Output) {
    let rows = [("publish", report.latency_ms), ("end to end", figures.end_to_end_ms)];
    let rows = rows.map(|(label, latency)| latency_row(label.to_owned(), latency));
    output.table(&["latency", "p50 ms", "p99", "p99.9", "p99.99", "max"], rows.into(), &[1, 2, 3, 4, 5]);
    output.line(&format!("{} MB/s of payload; lag at the end: {}", report.payload_mb_s, or_unknown(figures.lag)));
}

fn soak(figures: &SoakFigures, output: &Output) {
    output.line(&format!(
        "measured for {:.0} s from {:.0}; records deleted by retention: {}",
        figures.measured_seconds,
        figures.started_at,
        or_unknown(figures.deleted_records)
    ));
    output.line(&format!("{} above 200 ms", plural(figures.pauses.len(), "pause")));
    for pause in &figures.pauses {
        output.line(&format!("  {}: {} delayed for {} ms", pause.time(), pause.kind, pause.duration_ms));
        pause.evidence().iter().for_each(|line| output.line(&format!("      {line}")));
    }
    let mut rows = Vec::new();
    for process in &figures.processes {
        for (name, trend) in process.trends() {
            let mut row = vec![process.name.clone(), name.to_owned()];
            row.extend(trend.thirds.map(|mean| format!("{mean:.0}")));
            row.extend([format!("{:+.2}", trend.slope_per_minute), trend.verdict.to_string()]);
            rows.push(row);
        }
    }
    output.line("means of each third of the run, and growth per minute in its second half:");
    output.table(&["process", "figure", "first", "middle", "last", "growth", "trend"], rows, &[2, 3, 4, 5]);
    let nodes = figures.processes.iter().filter(|process| process.data_node);
    let keys: Vec<String> = nodes.map(|node| format!("{} {}", node.name, or_unknown(node.keys))).collect();
    output.line(&format!("idempotency keys: {}", keys.join(", ")));
    if figures.processes.iter().any(|process| process.keys > Some(0)) {
        output.line("    memory grows until the key window is full; --no-idempotency-keys excludes that");
    }
}

fn or_unknown(count: Option<u64>) -> String {
    count.map_or_else(|| "unknown".to_owned(), |count| count.to_string())
}
