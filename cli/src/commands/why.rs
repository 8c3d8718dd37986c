//! `quorate why`: explains the state of partitions, and what the operator should do.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use quorate_client::admin::{ExplainReport, Explanation, FailoverCause, Remark};
use quorate_client::{PartitionNo, Reason};
use quorate_proto::time::human_duration;
use serde_json::{json, Value};

use crate::commands::partition::topic_or_partition;
use crate::support::connect::{admin_of, client};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::time::format_timestamp;

/// If partitions in the same state have more different explanations than this, only the first one is printed.
const MAX_VARIANTS: usize = 4;
/// The explanation to print if no observer can give one.
const NO_OBSERVER: &str =
    "no observer answers: leaders stop serving when their leases end, within 8 s, and no new ones are elected. \
                           Start the observers, then ask again: docs/runbooks/observers-lost.md";

#[derive(Debug, Args)]
#[command(after_help = "\
Any observer can answer, even without a majority. The exit code is 10 if a partition is not served.

Examples:
  quorate why orders/0
  quorate why orders
  quorate why")]
pub struct WhyArgs {
    /// A partition (orders/0) or a topic (orders); a final slash marks a topic [default: the whole cluster]
    partition: Option<String>,
}

pub async fn run(args: WhyArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let client = match client(global).await {
        Ok(client) => client,
        Err(failed) if failed.has_reason(Reason::Unreachable) => return Err(failed.with_hint(NO_OBSERVER)),
        Err(failed) => return Err(failed),
    };
    let exists = |topic: &str| client.partition_count(topic).is_some();
    let (topic, number) = args.partition.map(|text| topic_or_partition(&text, exists)).transpose()?.unzip();
    let number = number.flatten();
    let admin = admin_of(&client, global);
    let answer = match (&topic, number) {
        (Some(topic), Some(number)) => admin.explain_partition(topic, PartitionNo(number)).await?,
        (Some(topic), None) => admin.explain_topic(topic).await?,
        (None, _) => admin.explain_cluster().await?,
    };
    if output.json {
        output.json(&to_json(&answer));
    } else {
        show(&answer, number.is_some(), output);
    }
    Ok(if all_is_served(&answer) { Exit::Ok } else { Exit::Unhealthy }.into())
}

pub fn all_is_served(answer: &ExplainReport) -> bool {
    answer.serving == answer.partitions && !answer.directory_lost && !is_uninformed(answer)
}

/// Only the observer leader can state that there are no partitions. Another observer may have just started.
fn is_uninformed(answer: &ExplainReport) -> bool {
    answer.partitions == 0 && !answer.authoritative
}

fn remark_json(remark: &Remark) -> Value {
    json!({ "text": remark.text, "runbook": remark.runbook })
}

pub fn to_json(answer: &ExplainReport) -> Value {
    let one = |e: &Explanation| {
        let remarks: Vec<Value> = e.remarks.iter().map(remark_json).collect();
        json!({
            "topic": e.topic,
            "partition": e.partition.get(),
            "state": e.state.as_str(),
            "cause": e.cause.map(FailoverCause::as_str),
            "serving": e.serving,
            "leader": e.leader,
            "since_ms": e.since.map(|since| since.as_millis() as u64),
            "summary": e.summary,
            "waits_for": e.waits_for,
            "next": e.next,
            "action": e.action,
            "runbook": e.runbook,
            "remarks": remarks,
        })
    };
    json!({
        "schema": "quorate.why.v1",
        "partitions": answer.partitions,
        "serving": answer.serving,
        "remarks": answer.remarks.iter().map(remark_json).collect::<Vec<Value>>(),
        "explanations": answer.explanations.iter().map(one).collect::<Vec<Value>>(),
        "observer": answer.observer,
        "authoritative": answer.authoritative,
        "observers_have_majority": answer.observers_have_majority,
        "directory_lost": answer.directory_lost,
        "directory_version": answer.directory_version,
        "as_of_us": answer.as_of.0,
    })
}

fn show(answer: &ExplainReport, one: bool, output: &Output) {
    if one {
        answer.explanations.iter().for_each(|explanation| show_one(explanation, output));
    } else {
        show_all(answer, output);
    }
    answer.remarks.iter().for_each(|remark| print_remark(remark, output));
    let source = if answer.authoritative {
        format!("from {}, which leads the observers", answer.observer)
    } else if answer.observers_have_majority {
        format!("from {}, not the observer leader", answer.observer)
    } else {
        format!("from {} alone (no majority)", answer.observer)
    };
    output.line(&format!("as of {}, {source}", format_timestamp(answer.as_of.0)));
}

/// Groups the partitions by state and explanation, and prints each explanation once.
fn show_all(answer: &ExplainReport, output: &Output) {
    if answer.directory_lost {
        output.line("Nothing is served: the observers lost their directory.");
        return;
    }
    let (all, serving) = (answer.partitions, answer.serving);
    let all_serve =
        if all == 1 { "The only partition serves".to_owned() } else { format!("All {all} partitions serve") };
    output.line(&match (serving == all, answer.explanations.len()) {
        _ if is_uninformed(answer) => {
            "The state of the partitions is unknown until the observers elect a leader.".to_owned()
        }
        (true, 0) if !answer.remarks.is_empty() => format!("{all_serve}, but see below."),
        (true, 0) => format!("{all_serve}. Nothing to do."),
        (true, left) => format!("{all_serve}; {left} with warnings."),
        (false, _) if all - serving == 1 => format!("1 of {} is not served.", plural(all, "partition")),
        (false, _) => format!("{} of {all} partitions are not served.", all - serving),
    });
    let mut groups: BTreeMap<(bool, &str, Option<&str>), Vec<&Explanation>> = BTreeMap::new();
    for explanation in &answer.explanations {
        let key = (explanation.serving, explanation.state.as_str(), explanation.cause.map(FailoverCause::as_str));
        groups.entry(key).or_default().push(explanation);
    }
    for group in groups.values() {
        let mut variants: BTreeMap<(&str, &str, &str), Vec<&Explanation>> = BTreeMap::new();
        for explanation in group {
            let texts = (explanation.summary.as_str(), explanation.waits_for.as_str(), explanation.action.as_str());
            variants.entry(texts).or_default().push(explanation);
        }
        let variants =
            if variants.len() > MAX_VARIANTS { vec![group.clone()] } else { variants.into_values().collect() };
        for group in variants {
            output.line("");
            group[1..].iter().for_each(|other| header(other, output));
            show_one(group[0], output);
        }
    }
    if !answer.explanations.is_empty() {
        output.line("");
    }
}

fn print_remark(remark: &Remark, output: &Output) {
    let page = remark.runbook.as_ref().map(|page| format!(" ({page})")).unwrap_or_default();
    output.paragraph("also", &format!("{}{page}", remark.text));
}

fn header(e: &Explanation, output: &Output) {
    let cause = e.cause.map(|cause| format!(" ({})", cause.as_str().replace('_', " "))).unwrap_or_default();
    let since = e.since.map(|since| format!(", for {}", human_duration(since))).unwrap_or_default();
    output.line(&format!("{}/{}: {}{cause}{since}", e.topic, e.partition.get(), e.state.as_str().replace('_', " ")));
}

fn show_one(e: &Explanation, output: &Output) {
    header(e, output);
    output.paragraph("", &e.summary);
    output.paragraph("waits", &e.waits_for);
    output.paragraph("next", &e.next);
    output.paragraph("do", &e.action);
    if let Some(page) = &e.runbook {
        output.paragraph("runbook", page);
    }
    e.remarks.iter().for_each(|remark| print_remark(remark, output));
}

#[cfg(test)]
mod tests {
    use quorate_client::filled;

    use super::*;

    #[test]
    fn only_the_observer_leader_is_trusted_to_report_no_partitions() {
        for authoritative in [false, true] {
            assert_eq!(all_is_served(&filled!(ExplainReport { authoritative })), authoritative);
        }
    }
}
