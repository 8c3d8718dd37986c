//! `quorate slo`: the durations of the recorded failovers, by cause and by phase.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate_chaos::measure::ms;
use quorate_client::admin::FailoverCause;
use quorate_ops::slo::{is_false, summary, total, CauseSummary, DurationStats, Summary};
use quorate_proto::time::human_duration;
use quorate_proto::v1::{Failover, OldProcess};
use serde_json::{json, Value};

use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::time::{format_timestamp, parse_duration};

/// The observers keep this many failover records.
const MAX_RECORDS: u32 = 5_000;

#[derive(Debug, Args)]
#[command(after_help = "\
A failover counts as false if its permit was withdrawn, or if its cause was silence and the same
process was heard from again. That is an upper bound: a process that was paused for 2 s looks the
same. Planned handoffs do not count as failovers.

Example:
  quorate slo --since 24h --limit 3")]
pub struct SloArgs {
    /// Number of recent failovers to show phase by phase
    #[arg(long, default_value_t = 10)]
    limit: u32,
    /// Count only this recent period, such as 10m, 24h or 7d [default: the newest 1000 failovers]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    since: Option<Duration>,
}

pub async fn run(args: SloArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let recorded = admin.unstable().list_failovers(MAX_RECORDS).await?;
    let sum = summary(&recorded, args.since);
    let counted: Vec<&Failover> = recorded.failovers.iter().filter(|f| f.at_us >= sum.since_us).collect();
    // A failover that is still in progress has no record yet.
    let open = admin.explain_cluster().await?;
    let open = open.partitions - open.serving;
    let newest = &counted[counted.len().saturating_sub(args.limit as usize)..];
    if output.json {
        let all: Vec<Value> = newest.iter().map(|failover| to_json(failover)).collect();
        output.json(&json!({ "schema": "quorate.slo.v1", "summary": sum, "not_served": open, "failovers": all }));
        return Ok(Exit::Ok.into());
    }
    show_summary(&sum, output);
    if let Some(longest) = sum.outages.iter().max_by(|a, b| a.duration_ms.total_cmp(&b.duration_ms)) {
        let duration = |ms: f64| human_duration(Duration::from_secs_f64(ms / 1e3));
        let total = duration(sum.outages.iter().map(|outage| outage.duration_ms).sum());
        output.line(&format!("outages, with or without a failover: {}, {total} in total", sum.outages.len()));
        let (topic, partition, cause) = (&longest.topic, longest.partition, longest.cause.replace('_', " "));
        output.line(&format!("longest outage: {} on {topic}/{partition} ({cause})", duration(longest.duration_ms)));
    }
    if open > 0 {
        let open = plural(open, "partition");
        output.line(&format!("not served now, and not counted above: {open}; see `quorate why`"));
    }
    for failover in newest {
        show(output, failover);
    }
    Ok(Exit::Ok.into())
}

fn show_summary(sum: &Summary, output: &Output) {
    let window = human_duration(Duration::from_secs_f64(sum.window_s));
    if sum.causes.is_empty() {
        output.line(&format!("no failovers recorded in {window}"));
        return;
    }
    let figures = |spread: Option<DurationStats>| {
        let parts = spread.map(|s| [s.p50, s.p99, s.max].map(|figure| format!("{figure:.1}")));
        parts.unwrap_or_else(|| ["-", "-", "-"].map(str::to_owned))
    };
    let row = |name: &str, count: usize, spread: Option<DurationStats>, false_count: String| {
        let [p50, p99, worst] = figures(spread);
        vec![name.to_owned(), count.to_string(), p50, p99, worst, false_count]
    };
    let false_count = |cause: &CauseSummary| {
        if cause.cause == FailoverCause::Handoff.as_str() {
            "-".to_owned()
        } else {
            cause.false_count.to_string()
        }
    };
    let mut rows: Vec<Vec<String>> =
        sum.causes.iter().map(|c| row(&c.cause.replace('_', " "), c.count, c.total_ms, false_count(c))).collect();
    rows.push(row("all unplanned", sum.failovers, sum.total_ms, sum.false_failovers.to_string()));
    output.table(&["cause", "count", "p50 ms", "p99 ms", "max ms", "false"], rows, &[1, 2, 3, 4, 5]);
    let rate = sum
        .false_per_day
        .map_or_else(|| "too short for a rate per day".to_owned(), |rate| format!("{rate:.2} per day"));
    output.line(&format!("false failovers: {} in {window} ({rate})", sum.false_failovers));
    if sum.by_operator > 0 {
        output.line(&format!("ended by break-glass: {}", sum.by_operator));
    }
}

fn phase_ms(micros: u64) -> f64 {
    ms(Duration::from_micros(micros))
}

pub fn to_json(f: &Failover) -> Value {
    let phases: Vec<Value> =
        f.phases.iter().map(|p| json!({ "name": p.name().as_str(), "ms": phase_ms(p.duration_us) })).collect();
    json!({
        "id": f.id,
        "topic": f.topic,
        "partition": f.partition,
        "raft_group_id": f.raft_group_id,
        "cause": f.cause().as_str(),
        "old_leader_id": f.old_leader_node,
        "new_leader_id": f.new_leader_node,
        "old_term": f.old_term,
        "new_term": f.new_term,
        "old_process": (f.old_process() != OldProcess::Unknown).then(|| f.old_process().as_str()),
        "withdrawn": f.withdrawn,
        "stall": f.stall,
        "by_operator": f.by_operator,
        "false": is_false(f),
        "at_us": f.at_us,
        "phases": phases,
        "total_ms": ms(total(f)),
    })
}

fn show(output: &Output, f: &Failover) {
    let remark = match (f.withdrawn, is_false(f)) {
        _ if f.stall => ", no failover",
        (true, _) if f.cause() == FailoverCause::Handoff => ", cancelled: the leader stayed",
        (true, _) => ", withdrawn: the leader stayed",
        (false, true) => ", false: the old leader was alive",
        _ => "",
    };
    output.line("");
    output.line(&format!(
        "{}/{}  node {} -> node {}  {}{remark}",
        f.topic,
        f.partition,
        f.old_leader_node,
        f.new_leader_node,
        f.cause()
    ));
    output.line(&format!("    {}, {} ms", format_timestamp(f.at_us), ms(total(f))));
    for phase in &f.phases {
        output.line(&format!(
            "    {:<24}{:>10.2} ms",
            phase.name().as_str().replace('_', " "),
            phase_ms(phase.duration_us)
        ));
    }
}
