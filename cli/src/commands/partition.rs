//! `quorate partition`, and the parsing and JSON form of partitions that other commands share.

use std::process::ExitCode;

use clap::Subcommand;
use quorate_client::admin::PartitionDescription;
use quorate_client::{NodeId, PartitionNo};
use serde_json::{json, Value};

use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::time::format_timestamp;

#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// Show a partition's leader and replicas
    #[command(
        after_help = "The exit code is 10 if it has no leader.\n\nExample:\n  quorate partition describe orders/0"
    )]
    Describe {
        /// Topic and partition number, as in orders/0
        partition: String,
    },
    /// Last resort: recover a partition from one node's log, which may lose records
    #[command(after_help = "\
Without --plan, this only shows every known log, what would be lost, and a plan token.
Read docs/runbooks/needs-operator.md first.

Examples:
  quorate partition break-glass orders/0 --node node-2
  quorate partition break-glass orders/0 --node node-2 --plan 7F3A-92")]
    BreakGlass {
        /// Topic and partition number, as in orders/0
        partition: String,
        /// Name or ID of the node whose log becomes authoritative
        #[arg(long)]
        node: String,
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
}

pub async fn run(command: PartitionCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let partition = match command {
        PartitionCommand::Describe { partition } => partition,
        PartitionCommand::BreakGlass { partition, node, plan } => {
            return break_glass(&partition, &node, plan.as_deref(), global, output).await;
        }
    };
    let (topic, number) = parse(&partition)?;
    let admin = admin(global).await?;
    let found = admin.describe_partition(&topic, PartitionNo(number)).await?;
    if output.json {
        let mut value = to_json(&found);
        value["schema"] = "quorate.partition.v1".into();
        output.json(&value);
    } else {
        show(output, &found);
    }
    // Scripts use the exit code to check for a leader. Without an observer majority, that is unknown.
    let led = found.leader_node.is_some() && found.authoritative;
    Ok(if led { Exit::Ok.into() } else { Exit::Unhealthy.into() })
}

async fn break_glass(
    partition: &str,
    node: &str,
    plan: Option<&str>,
    global: &GlobalArgs,
    output: &Output,
) -> Result<ExitCode, CliError> {
    let (topic, number) = parse(partition)?;
    let admin = admin(global).await?;
    let answer = admin.unstable().break_glass(&topic, PartitionNo(number), node, plan).await?;
    if output.json {
        output.json(&json!({
            "schema": "quorate.break_glass.v1",
            "done": answer.done,
            "plan": answer.plan,
            "effect": answer.effect,
        }));
    } else if answer.done {
        output.line(&format!("{partition}: {node} may now lead; see `quorate audit show`."));
        output.line(&format!("`quorate why {partition}` shows whether it has been elected."));
    } else {
        output.line(&format!("{partition}: nothing was changed. The plan would do the following:"));
        for line in &answer.effect {
            output.item(line);
        }
        output.line(&format!("plan {}, valid 10 min. To execute it:", answer.plan));
        output.line(&format!("  quorate partition break-glass {partition} --node {node} --plan {}", answer.plan));
    }
    Ok(Exit::Ok.into())
}

/// Parses `topic/number`. The topic may itself contain a slash (`namespace/name`).
pub fn parse(text: &str) -> Result<(String, u32), CliError> {
    let parts = text.rsplit_once('/').and_then(|(topic, number)| Some((topic.to_owned(), number.parse().ok()?)));
    parts.ok_or_else(|| CliError::usage(format!("`{text}` is not a partition; write topic/number, as in orders/0")))
}

/// An argument that names a topic or one partition. `orders/0` could also be topic `0` in namespace `orders`, so the
/// existing topics decide. A final slash always marks a topic.
pub fn topic_or_partition(text: &str, exists: impl Fn(&str) -> bool) -> Result<(String, Option<u32>), CliError> {
    if let Some(topic) = text.strip_suffix('/') {
        return Ok((topic.to_owned(), None));
    }
    let Ok((topic, number)) = parse(text) else { return Ok((text.to_owned(), None)) };
    match (exists(text), exists(&topic)) {
        (true, true) => Err(CliError::usage(format!(
            "`{text}` is both a topic and a partition; write {text}/ for the topic or default/{text} for the partition"
        ))),
        (true, false) => Ok((text.to_owned(), None)),
        (false, _) => Ok((topic, Some(number))),
    }
}

/// The leader's name, or a dash.
pub fn leader(partition: &PartitionDescription) -> String {
    partition.leader.clone().unwrap_or_else(|| "-".to_owned())
}

/// One partition as JSON.
pub fn to_json(p: &PartitionDescription) -> Value {
    let replicas: Vec<Value> = p
        .replicas
        .iter()
        .map(|r| {
            json!({
                "node": r.node_name,
                "node_id": r.node.get(),
                "replica": r.replica,
                "state": r.state.as_str(),
                "disk": r.disk_problem().unwrap_or_default(),
                "last_index": r.last_index,
                "lag": r.lag,
            })
        })
        .collect();
    json!({
        "topic": p.topic,
        "partition": p.partition.get(),
        "raft_group_id": p.raft_group_id,
        "leader": p.leader,
        "leader_id": p.leader_node.map(NodeId::get),
        "epoch": p.leader_epoch.get(),
        "term": p.term,
        "permit_epoch": p.permit_epoch,
        "replicas": replicas,
        "lease_remaining_ms": p.lease_remaining.map(|left| left.as_millis() as u64),
        "low_watermark": p.low_watermark.get(),
        "high_watermark": p.high_watermark.get(),
        "oldest_record_us": p.oldest_record_at.map(|at| at.0),
        "tiering": crate::commands::topic::tiering::to_json(p),
        "keys_since_us": p.keys_since.map(|at| at.0),
        "key_window_shortened": p.key_window_shortened,
        "shed_priorities": p.shed_priorities.refused(),
        "digest": p.digest,
        "pinned_to": p.pinned_to,
        "authoritative": p.authoritative,
        "as_of_us": p.as_of.0,
    })
}

fn show(output: &Output, p: &PartitionDescription) {
    let lease = p.lease_remaining.map_or("unknown".to_owned(), |left| format!("{} ms", left.as_millis()));
    output.line(&format!("{}/{} (group {})", p.topic, p.partition.get(), p.raft_group_id));
    output.line(&format!(
        "leader {}, epoch {}, lease {lease}, end offset {}",
        leader(p),
        p.leader_epoch.get(),
        p.high_watermark.get()
    ));
    if let Some(at) = p.oldest_record_at {
        output.line(&format!("earliest offset {}, appended {}", p.low_watermark.get(), format_timestamp(at.0)));
    }
    if let Some(since) = p.keys_since {
        let short = if p.key_window_shortened { ": SHORTER than 24 h (docs/runbooks/keys-short.md)" } else { "" };
        output.line(&format!("idempotency keys kept since {}{short}", format_timestamp(since.0)));
    }
    if let Some(refused) = p.shed_priorities.refused() {
        output.line(&format!("DEGRADED: the log is behind; refusing {refused} (docs/runbooks/log-behind.md)"));
    }
    if let Some(node) = &p.pinned_to {
        output.line(&format!("pinned to {node} (`quorate leader unpin` removes the pin)"));
    }
    if let Some(digest) = &p.digest {
        output.line(&format!("digest {digest}"));
    }
    let rows = p.replicas.iter().map(|r| {
        vec![
            r.node_name.clone(),
            r.replica.to_string(),
            r.disk_problem().map_or(r.state.to_string(), |disk| format!("{}, {disk}", r.state)),
            r.last_index.to_string(),
            r.lag.to_string(),
        ]
    });
    output.table(&["node", "replica", "state", "last index", "lag"], rows.collect(), &[1, 3, 4]);
    let source = if p.authoritative {
        "from the observer leader"
    } else {
        "not authoritative: no recent report from its leader or the observer leader"
    };
    output.line(&format!("as of {}, {source}", format_timestamp(p.as_of.0)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_with_a_numeric_name_is_not_mistaken_for_a_partition() {
        let named = |text, topics: &[&str]| topic_or_partition(text, |topic| topics.contains(&topic)).ok();
        assert_eq!(named("orders/0", &["orders"]), Some(("orders".to_owned(), Some(0))));
        assert_eq!(named("orders/0", &["orders/0"]), Some(("orders/0".to_owned(), None)));
        assert_eq!(named("bank/orders", &[]), Some(("bank/orders".to_owned(), None)));
        let both = ["orders", "orders/0"];
        assert_eq!(named("orders/0", &both), None);
        assert_eq!(named("orders/0/", &both), Some(("orders/0".to_owned(), None)));
        assert_eq!(named("orders/0/1", &both), Some(("orders/0".to_owned(), Some(1))));
        assert_eq!(named("default/orders/0", &both), Some(("default/orders".to_owned(), Some(0))));
    }

    #[test]
    fn a_partition_is_named_by_topic_and_number() {
        assert_eq!(parse("orders/2").ok(), Some(("orders".to_owned(), 2)));
        assert_eq!(parse("bank/orders/2").ok(), Some(("bank/orders".to_owned(), 2)));
        assert!(parse("orders").is_err() && parse("orders/x").is_err());
    }
}
