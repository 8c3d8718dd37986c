//! `quorate topic`: creates, lists, describes, alters, deletes, restores and recovers topics.

mod alter;
pub mod args;
mod recover;
pub mod tiering;

use std::collections::BTreeMap;
use std::process::ExitCode;

use quorate_client::{Admin, Reason, Retention, RetentionChange, TopicId};
use quorate_proto::control::KeyWindowLimits;
use quorate_proto::v1::{DeleteTopicResponse, ListTopicsResponse, TopicDescription};
use serde_json::{json, Value};

use crate::support::connect::{client, with_timeout};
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
    let admin = client.admin();
    if let TopicCommand::Create { retention, .. } | TopicCommand::Alter { retention, .. } = &command {
        if retention.tiered == Some(true) {
            with_timeout(global, "config get", tiering::object_store_url(&admin)).await?;
        }
    }
    match command {
        TopicCommand::Create { topic, partitions, partitioner, if_not_exists, retention } => {
            let keep = retention_change(retention).apply_to(Retention::default());
            let call = async { Ok(admin.create_topic_with_partitioner(&topic, partitions, keep, partitioner).await?) };
            match with_timeout(global, "topic create", call).await {
                Err(failed) if if_not_exists && failed.has_reason(Reason::AlreadyExists) => {
                    let found =
                        with_timeout(global, "topic create", async { Ok(admin.describe_topic(&topic).await?) }).await?;
                    if (found.partitions, found.partitioner()) != (partitions, partitioner)
                        || retention_change(retention).apply_to(retention_of(&found)) != retention_of(&found)
                    {
                        output.note("warning: the topic has other settings than those given; it was not changed");
                    }
                    print_result(
                        output,
                        &found,
                        &format!("{} exists, with {}", found.name, plural(found.partitions, "partition")),
                    );
                }
                topic_after => {
                    let topic_after = topic_after?;
                    print_result(
                        output,
                        &topic_after,
                        &format!("created {} with {}", topic_after.name, plural(topic_after.partitions, "partition")),
                    );
                    print_settings(output, &topic_after);
                }
            }
        }
        TopicCommand::Alter { topic, retention, plan } => {
            let before = with_timeout(global, "topic alter", async { Ok(admin.describe_topic(&topic).await?) }).await?;
            let change = Change::new(&before, retention_change(retention));
            if let Some(token) = plan {
                change.check_token(&token)?;
            } else if let Some(loss) = change.loss(&client, global).await {
                change.preview(&loss, output);
                return Ok(Exit::Error.into());
            }
            let call = async { Ok(admin.alter_topic(&topic, retention_change(retention)).await?) };
            let topic_after = with_timeout(global, "topic alter", call).await?;
            print_result(
                output,
                &topic_after,
                &format!("{}: records are kept {}", topic_after.name, retention_of(&topic_after)),
            );
            print_settings(output, &topic_after);
        }
        TopicCommand::Recover(_) => unreachable!("it may run without a cluster, and has returned above"),
        TopicCommand::List { deleted } => list(&admin, deleted, global, output).await?,
        TopicCommand::Describe { topic } => {
            let call = async { Ok(admin.describe_topic(&topic).await?) };
            let found = with_timeout(global, "topic describe", call).await?;
            if output.json {
                output.json(&to_json("quorate.topic.v1", &found));
            } else {
                show(output, &found);
            }
        }
        TopicCommand::Delete { topic, plan } => {
            let call = async { Ok(admin.delete_topic(&topic, plan.as_deref()).await?) };
            let answer = with_timeout(global, "topic delete", call).await?;
            deleted(output, &topic, &answer);
        }
        TopicCommand::Restore { topic, id } => {
            let id = id.map(|text| {
                let unreadable =
                    || CliError::usage(format!("`{text}` is not a valid topic ID: see `topic list --deleted`"));
                TopicId::from_hex(&text).ok_or_else(unreadable)
            });
            let id = id.transpose()?;
            let call = async { Ok(admin.restore_topic(&topic, id).await?) };
            let back = with_timeout(global, "topic restore", call).await?;
            print_result(
                output,
                &back,
                &format!("restored {} with {}", back.name, plural(back.partitions, "partition")),
            );
        }
    }
    Ok(Exit::Ok.into())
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
        let KeyWindowLimits { min: least, max: most } = retention_of(topic).key_window_limits();
        let mut held = BTreeMap::<&str, u64>::new();
        for replica in topic.partition.iter().flat_map(|partition| &partition.replicas) {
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
        (retention_of(topic).key_window_limits(), KeyWindowCost::of(topic));
    let [disk, memory] = [cost.disk, cost.memory].map(|bytes| bytes.map(format_size).join(" to "));
    output.line(&format!("idempotency keys: kept for 24 h, {least} to {most} per partition;"));
    output.line(&format!("  {disk} of disk and {memory} of memory per node,"));
    output.line("  limited by the node's `node_keys_max`");
    let retention = retention_of(topic);
    output.line(&format!("trace history: {}", retention.describe_trace_history()));
    if tiering::uses_object_store(topic) {
        output.line(&format!("tiered storage: {}", retention.describe_tiering()));
    }
    if retention.until_consumed && retention.is_unlimited() {
        output.line("--retain-until-consumed is set, but has no effect without an age or size limit");
    }
}

fn print_result(output: &Output, topic: &TopicDescription, line: &str) {
    if output.json {
        output.json(&to_json("quorate.topic.v1", topic));
    } else if !output.quiet {
        output.line(line);
    }
}

fn deleted(output: &Output, topic: &str, answer: &DeleteTopicResponse) {
    if output.json {
        output.json(&json!({
            "schema": "quorate.topic_delete.v1",
            "done": answer.done,
            "plan": answer.plan,
            "effect": answer.effect,
        }));
    } else if answer.done {
        output.line(&format!("Deleted {topic}; see `quorate audit show`."));
        output.line("It can be restored until it is purged (`quorate topic list --deleted`):");
        output.line(&format!("  quorate topic restore {topic}"));
    } else {
        output.line(&format!("{topic}: nothing was changed. The plan would do the following:"));
        answer.effect.iter().for_each(|line| output.item(line));
        output.line(&format!("plan {}, valid 10 min. To execute it:", answer.plan));
        output.line(&format!("  quorate topic delete {topic} --plan {}", answer.plan));
    }
}

async fn list(admin: &Admin, deleted: bool, global: &GlobalArgs, output: &Output) -> Result<(), CliError> {
    let call = async {
        let list = if deleted { admin.list_deleted_topics().await } else { admin.list_topics().await };
        Ok(list?)
    };
    let ListTopicsResponse { directory_version, topics } = with_timeout(global, "topic list", call).await?;
    if output.json {
        let topics: Vec<Value> = topics.iter().map(summary).collect();
        let schema = "quorate.topics.v1";
        output.json(&json!({ "schema": schema, "directory_version": directory_version, "topics": topics }));
    } else if deleted {
        let row = |t: &TopicDescription| {
            let hours = t.restorable_ms.div_ceil(3_600_000);
            vec![t.name.clone(), id(t).to_string(), format_timestamp(t.deleted_at_us), format!("{hours} h")]
        };
        output.table(&["topic", "id", "deleted", "left"], topics.iter().map(row).collect(), &[3]);
    } else {
        let row = |t: &TopicDescription| {
            vec![t.name.clone(), t.partitions.to_string(), led(t), format_timestamp(t.created_at_us)]
        };
        output.table(&["topic", "partitions", "with leader", "created"], topics.iter().map(row).collect(), &[1, 2]);
    }
    Ok(())
}

/// The number of partitions that have a leader.
fn led(topic: &TopicDescription) -> String {
    topic.partition.iter().filter(|p| p.leader_node != 0).count().to_string()
}

fn id(topic: &TopicDescription) -> TopicId {
    TopicId::from_slice(&topic.topic_id).unwrap_or_default()
}

fn retention_of(topic: &TopicDescription) -> Retention {
    Retention::from(topic.settings)
}

fn summary(topic: &TopicDescription) -> Value {
    let retention = retention_of(topic);
    let mut value = json!({
        "topic": topic.name,
        "topic_id": id(topic).to_string(),
        "partitions": topic.partitions,
        "partitioner": topic.partitioner().to_string(),
        "created_at_us": topic.created_at_us,
        "retention_age_ms": retention.age.map(|age| age.as_millis() as u64),
        "retention_bytes": retention.bytes,
        "retain_until_consumed": retention.until_consumed,
        "trace_history_bytes": retention.trace_history_bytes(),
        "tiered": retention.tiered,
        "local_retention_age_ms": retention.local_age.map(|age| age.as_millis() as u64),
        "local_retention_bytes": retention.local_bytes,
        "keys_min": retention.key_window_limits().min,
    });
    if topic.deleted_at_us != 0 {
        value["deleted_at_us"] = topic.deleted_at_us.into();
        value["restorable_ms"] = topic.restorable_ms.into();
    }
    value
}

pub fn to_json(schema: &str, topic: &TopicDescription) -> Value {
    let mut value = summary(topic);
    value["schema"] = schema.into();
    value["directory_version"] = topic.directory_version.into();
    let cost = KeyWindowCost::of(topic);
    value["keys_max"] = retention_of(topic).key_window_limits().max.into();
    for (name, [least, most]) in [("keys_disk_bytes", cost.disk), ("keys_memory_bytes", cost.memory)] {
        value[name] = json!({ "min": least, "max": most });
    }
    value["partition"] = topic.partition.iter().map(crate::commands::partition::to_json).collect();
    value
}

fn show(output: &Output, topic: &TopicDescription) {
    let (name, count) = (&topic.name, plural(topic.partitions, "partition"));
    output.line(&format!("{name}: {count}, created {}", format_timestamp(topic.created_at_us)));
    output.line(&format!("records are kept {}", retention_of(topic)));
    output.line(&format!("partitioner: {}", topic.partitioner()));
    print_settings(output, topic);
    let oldest = topic.partition.iter().filter(|p| p.oldest_record_us != 0).min_by_key(|p| p.oldest_record_us);
    if let Some(p) = oldest {
        let (when, offset) = (format_timestamp(p.oldest_record_us), p.low_watermark);
        output.line(&format!("oldest record {when}, at offset {offset} of partition {}", p.partition));
    }
    let rows = topic.partition.iter().map(|p| {
        let replicas: Vec<String> = p.replicas.iter().map(|r| format!("{}={}", r.node_name, r.state)).collect();
        vec![
            p.partition.to_string(),
            crate::commands::partition::leader(p),
            p.epoch.to_string(),
            p.high_watermark.to_string(),
            replicas.join(" "),
        ]
    });
    output.table(&["partition", "leader", "epoch", "end", "replicas"], rows.collect(), &[0, 2, 3]);
    tiering::show(output, topic);
}
