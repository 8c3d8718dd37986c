//! `quorate topic`: creates, lists, describes, alters, deletes, restores, purges and recovers topics.

mod alter;
pub mod args;
mod recover;
pub mod tiering;

use std::collections::BTreeMap;
use std::process::ExitCode;

use quorate_client::admin::{DeletionPlan, Partitioner, TopicDescription, TopicList, TopicSpec};
use quorate_client::{Admin, Reason, TopicId};
use quorate_proto::control::{KeyWindowLimits, Retention, RetentionChange};
use serde_json::{json, Value};

use crate::support::connect::{admin_of, client};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::time::format_timestamp;
use crate::support::units::format_size;

use alter::Change;
use args::{RetentionArgs, TopicCommand};

pub async fn run(command: TopicCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    if let TopicCommand::Recover(args) = &command {
        return recover::run(args, global, output).await.map(|()| Exit::Ok.into());
    }
    let client = client(global).await?;
    let admin = admin_of(&client, global);
    match command {
        TopicCommand::Create { topic, partitions, partitioner, if_not_exists, retention } => {
            let keep = retention_change(retention).apply_to(Retention::default());
            let spec = TopicSpec::new(&topic).partitions(partitions).partitioner(partitioner).options(keep.into());
            match admin.create_topic(spec).await {
                Err(failed) if if_not_exists && failed.reason == Reason::AlreadyExists => {
                    let found = admin.describe_topic(&topic).await?;
                    if (found.partition_count, found.partitioner) != (partitions, Some(partitioner))
                        || retention_change(retention).apply_to(found.settings.retention) != found.settings.retention
                    {
                        output.note("warning: the topic has other settings than those given; it was not changed");
                    }
                    print_result(
                        output,
                        &found,
                        &format!("{} exists, with {}", found.name, plural(found.partition_count, "partition")),
                    );
                }
                topic_after => {
                    let topic_after = topic_after?;
                    print_result(
                        output,
                        &topic_after,
                        &format!(
                            "created {} with {}",
                            topic_after.name,
                            plural(topic_after.partition_count, "partition")
                        ),
                    );
                    print_settings(output, &topic_after);
                }
            }
        }
        TopicCommand::Alter { topic, retention, plan } => {
            let change = retention_change(retention);
            let token = match plan {
                Some(token) => token,
                None => {
                    let token = admin.plan_topic_change(&topic, change.into()).await?.token;
                    let before = admin.describe_topic(&topic).await?;
                    let change = Change::new(&before, change);
                    if let Some(loss) = change.loss(&client, global).await {
                        change.preview(&loss, &token, output);
                        return Ok(Exit::Error.into());
                    }
                    token
                }
            };
            let topic_after = admin.alter_topic_now(&topic, change.into(), &token).await?;
            print_result(
                output,
                &topic_after,
                &format!("{}: records are kept {}", topic_after.name, topic_after.settings.retention),
            );
            print_settings(output, &topic_after);
        }
        TopicCommand::Recover(_) => unreachable!("it may run without a cluster, and has returned above"),
        TopicCommand::List { deleted } => list(&admin, deleted, output).await?,
        TopicCommand::Describe { topic } => {
            let found = admin.describe_topic(&topic).await?;
            if output.json {
                output.json(&to_json("quorate.topic.v1", &found));
            } else {
                show(output, &found);
            }
        }
        TopicCommand::Delete { topic, plan: None } => {
            deleted(output, &topic, Some(admin.plan_topic_deletion(&topic).await?))
        }
        TopicCommand::Delete { topic, plan: Some(token) } => {
            admin.delete_topic(&topic, &token).await?;
            deleted(output, &topic, None);
        }
        TopicCommand::Purge { topic, id, plan } => purge(&admin, &topic, parse_id(id)?, plan, output).await?,
        TopicCommand::Restore { topic, id } => {
            let back = match parse_id(id)? {
                Some(id) => admin.restore_topic_with_id(&topic, id).await?,
                None => admin.restore_topic(&topic).await?,
            };
            print_result(
                output,
                &back,
                &format!("restored {} with {}", back.name, plural(back.partition_count, "partition")),
            );
        }
    }
    Ok(Exit::Ok.into())
}

fn parse_id(id: Option<String>) -> Result<Option<TopicId>, CliError> {
    let unreadable =
        |text: &str| CliError::usage(format!("`{text}` is not a valid topic ID: see `topic list --deleted`"));
    id.map(|text| TopicId::from_hex(&text).ok_or_else(|| unreadable(&text))).transpose()
}

async fn purge(
    admin: &Admin,
    topic: &str,
    id: Option<TopicId>,
    token: Option<String>,
    output: &Output,
) -> Result<(), CliError> {
    let plan = match &token {
        Some(token) => admin.purge_topic(topic, id, token).await.map(|()| DeletionPlan::default())?,
        None => admin.plan_topic_purge(topic, id).await?,
    };
    let done = token.is_some();
    if output.json {
        output.json(
            &json!({ "schema": "quorate.topic_purge.v1", "done": done, "plan": plan.token, "effect": plan.effect }),
        );
    } else if done {
        output.line(&format!("Purged {topic}; see `quorate audit show`."));
    } else {
        let id = id.map(|id| format!(" --id {id}")).unwrap_or_default();
        print_plan(output, topic, &plan, &format!("purge {topic}{id}"));
    }
    Ok(())
}

fn print_plan(output: &Output, topic: &str, plan: &DeletionPlan, command: &str) {
    output.line(&format!("{topic}: nothing was changed. The plan would do the following:"));
    plan.effect.iter().for_each(|line| output.item(line));
    output.line(&format!("plan {}, valid 10 min. To execute it:", plan.token));
    output.line(&format!("  quorate topic {command} --plan {}", plan.token));
}

fn retention_change(args: RetentionArgs) -> RetentionChange {
    RetentionChange {
        age: args.retention_age.map(|bound| bound.0),
        bytes: args.retention_bytes.map(|bound| bound.0),
        keys: args.keys,
        until_consumed: args.retain_until_consumed,
        trace_bytes: args.trace_history.map(|bytes| bytes as u64),
        tiered: args.tiered,
        local_age: args.local_retention_age.map(|bound| bound.0),
        local_bytes: args.local_retention_bytes.map(|bound| bound.0),
    }
}

/// The minimum and maximum bytes that a topic's key windows use on the node with most of its replicas.
struct KeyWindowCost {
    disk: [u64; 2],
    memory: [u64; 2],
}

impl KeyWindowCost {
    fn of(topic: &TopicDescription) -> Self {
        let KeyWindowLimits { min: least, max: most } = topic.settings.retention.key_window_limits();
        let mut held = BTreeMap::<&str, u64>::new();
        for replica in topic.partitions.iter().flat_map(|partition| &partition.replicas) {
            *held.entry(&replica.node_name).or_default() += 1;
        }
        let held = held.into_values().max().unwrap_or_default();
        let keys = [least, most].map(|each| held * u64::from(each));
        Self {
            disk: keys.map(KeyWindowLimits::disk_bytes),
            memory: keys.map(|keys| KeyWindowLimits::memory_bytes(keys, held)),
        }
    }
}

/// Prints the settings other than the limits for records, and the cost of the key window.
fn print_settings(output: &Output, topic: &TopicDescription) {
    if output.json || output.quiet {
        return;
    }
    let (KeyWindowLimits { min: least, max: most }, cost) =
        (topic.settings.retention.key_window_limits(), KeyWindowCost::of(topic));
    let [disk, memory] = [cost.disk, cost.memory].map(|bytes| bytes.map(format_size).join(" to "));
    output.line(&format!("idempotency keys: kept for 24 h, {least} to {most} per partition;"));
    output.line(&format!("  {disk} of disk and {memory} of memory per node,"));
    output.line("  limited by the node's `node_keys_max`");
    let retention = topic.settings.retention;
    output.line(&format!("trace history: {}", retention.describe_trace_history()));
    if tiering::uses_object_store(topic) {
        output.line(&format!("tiered storage: {}", retention.describe_tiering()));
    }
    if retention.until_consumed && retention.is_unlimited() {
        output.line("--retain-until-consumed is set, but has no effect without an age or size limit");
    }
    if let Some(enforced) = &topic.enforced_settings {
        let hours = topic.grace_period.as_secs().div_ceil(3_600);
        output
            .line(&format!("A change that deletes data is pending. For up to {hours} h, these settings still apply:"));
        output.item(&format!("records are kept {}", enforced.retention));
        output.item(&format!("at least {} idempotency keys per partition", enforced.keys_min));
        output.item(&format!("trace history: {}", enforced.retention.describe_trace_history()));
        output.line("To undo it, set them again. To apply it now, repeat it with `quorate topic alter`.");
    }
}

fn print_result(output: &Output, topic: &TopicDescription, line: &str) {
    if output.json {
        output.json(&to_json("quorate.topic.v1", topic));
    } else if !output.quiet {
        output.line(line);
    }
}

fn deleted(output: &Output, topic: &str, plan: Option<DeletionPlan>) {
    let done = plan.is_none();
    let plan = plan.unwrap_or_default();
    if output.json {
        output.json(&json!({
            "schema": "quorate.topic_delete.v1",
            "done": done,
            "plan": plan.token,
            "effect": plan.effect,
        }));
    } else if done {
        output.line(&format!("Deleted {topic}; see `quorate audit show`."));
        output.line("It can be restored until it is purged (`quorate topic list --deleted`):");
        output.line(&format!("  quorate topic restore {topic}"));
    } else {
        print_plan(output, topic, &plan, &format!("delete {topic}"));
    }
}

async fn list(admin: &Admin, deleted: bool, output: &Output) -> Result<(), CliError> {
    let TopicList { directory_version, topics, .. } =
        if deleted { admin.list_deleted_topics().await? } else { admin.list_topics().await? };
    if output.json {
        let topics: Vec<Value> = topics.iter().map(summary).collect();
        let schema = "quorate.topics.v1";
        output.json(&json!({ "schema": schema, "directory_version": directory_version, "topics": topics }));
    } else if deleted {
        let row = |t: &TopicDescription| {
            let hours = t.restorable_for.as_millis().div_ceil(3_600_000);
            vec![
                t.name.clone(),
                t.id.to_string(),
                format_timestamp(t.deleted_at.unwrap_or_default().0),
                format!("{hours} h"),
            ]
        };
        output.table(&["topic", "id", "deleted", "left"], topics.iter().map(row).collect(), &[3]);
    } else {
        let row = |t: &TopicDescription| {
            vec![t.name.clone(), t.partition_count.to_string(), led(t), format_timestamp(t.created_at.0)]
        };
        output.table(&["topic", "partitions", "with leader", "created"], topics.iter().map(row).collect(), &[1, 2]);
    }
    Ok(())
}

/// The number of partitions that have a leader.
fn led(topic: &TopicDescription) -> String {
    topic.partitions.iter().filter(|p| p.leader_node.is_some()).count().to_string()
}

fn partitioner(topic: &TopicDescription) -> &'static str {
    topic.partitioner.map_or("unknown", Partitioner::as_str)
}

fn summary(topic: &TopicDescription) -> Value {
    let retention = topic.settings.retention;
    let mut value = json!({
        "topic": topic.name,
        "topic_id": topic.id.to_string(),
        "partitions": topic.partition_count,
        "partitioner": partitioner(topic),
        "created_at_us": topic.created_at.0,
        "retention_age_ms": retention.age.map(|age| age.as_millis() as u64),
        "retention_bytes": retention.bytes,
        "retain_until_consumed": retention.until_consumed,
        "trace_history_bytes": retention.trace_history_bytes(),
        "tiered": retention.tiered,
        "local_retention_age_ms": retention.local_age.map(|age| age.as_millis() as u64),
        "local_retention_bytes": retention.local_bytes,
        "keys_min": retention.key_window_limits().min,
    });
    if let Some(enforced) = &topic.enforced_settings {
        value["grace_period_ms"] = (topic.grace_period.as_millis() as u64).into();
        value["enforced"] = json!({
            "retention_age_ms": enforced.retention_age.map(|age| age.as_millis() as u64),
            "retention_bytes": enforced.retention_bytes,
            "retain_until_consumed": enforced.retain_until_consumed,
            "trace_history_bytes": enforced.trace_history_bytes,
            "keys_min": enforced.keys_min,
        });
    }
    if let Some(at) = topic.deleted_at {
        value["deleted_at_us"] = at.0.into();
        value["restorable_ms"] = (topic.restorable_for.as_millis() as u64).into();
    }
    value
}

pub fn to_json(schema: &str, topic: &TopicDescription) -> Value {
    let mut value = summary(topic);
    value["schema"] = schema.into();
    value["directory_version"] = topic.directory_version.into();
    let cost = KeyWindowCost::of(topic);
    value["keys_max"] = topic.settings.retention.key_window_limits().max.into();
    for (name, [least, most]) in [("keys_disk_bytes", cost.disk), ("keys_memory_bytes", cost.memory)] {
        value[name] = json!({ "min": least, "max": most });
    }
    value["partition"] = topic.partitions.iter().map(crate::commands::partition::to_json).collect();
    value
}

fn show(output: &Output, topic: &TopicDescription) {
    let (name, count) = (&topic.name, plural(topic.partition_count, "partition"));
    output.line(&format!("{name}: {count}, created {}", format_timestamp(topic.created_at.0)));
    output.line(&format!("records are kept {}", topic.settings.retention));
    output.line(&format!("partitioner: {}", partitioner(topic)));
    print_settings(output, topic);
    let oldest = topic.partitions.iter().filter_map(|p| Some((p.oldest_record_at?, p))).min_by_key(|(at, _)| *at);
    if let Some((at, p)) = oldest {
        let when = format_timestamp(at.0);
        let offset = p.low_watermark.get();
        output.line(&format!("oldest record {when}, at offset {offset} of partition {}", p.partition.get()));
    }
    let rows = topic.partitions.iter().map(|p| {
        let replicas: Vec<String> = p.replicas.iter().map(|r| format!("{}={}", r.node_name, r.state)).collect();
        vec![
            p.partition.get().to_string(),
            crate::commands::partition::leader(p),
            p.leader_epoch.get().to_string(),
            p.high_watermark.get().to_string(),
            replicas.join(" "),
        ]
    });
    output.table(&["partition", "leader", "epoch", "end", "replicas"], rows.collect(), &[0, 2, 3]);
    tiering::show(output, topic);
}
