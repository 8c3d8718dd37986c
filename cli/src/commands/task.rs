//! `quorate task`: rebalances, removals of nodes and membership changes that are running or have finished.

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use quorate_client::Admin;
use quorate_proto::v1::TaskDescription;
use serde_json::{json, Value};

use crate::support::connect::{client, with_timeout};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::time::format_timestamp;

/// How often `wait` polls the task.
const POLL: Duration = Duration::from_millis(300);
const MAX_LISTED: u32 = 50;

#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// List the newest tasks
    List,
    /// Show a task
    Show {
        /// Task ID
        task: u64,
    },
    /// Wait until a task has finished; the exit code is 1 if it was cancelled
    Wait {
        /// Task ID
        task: u64,
    },
    /// Cancel a rebalance, a removal, or a replacement whose new replica is still a learner
    Cancel {
        /// Task ID
        task: u64,
    },
}

pub async fn run(command: TaskCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = client(global).await?.admin();
    match command {
        TaskCommand::List => {
            let list = with_timeout(global, "task list", async { Ok(admin.list_tasks(MAX_LISTED).await?) }).await?;
            if output.json {
                let tasks: Vec<Value> = list.tasks.iter().map(to_json).collect();
                output.json(
                    &json!({ "schema": "quorate.tasks.v1", "tasks": tasks, "authoritative": list.authoritative }),
                );
            } else if list.tasks.is_empty() {
                output.line("There are no tasks.");
            } else {
                let row = |t: &TaskDescription| {
                    vec![t.id.to_string(), t.subject.clone(), movement(t), state(t), format_timestamp(t.started_at_us)]
                };
                let header = ["task", "subject", "change", "state", "started"];
                output.table(&header, list.tasks.iter().map(row).collect(), &[0]);
            }
            Ok(Exit::Ok.into())
        }
        TaskCommand::Show { task } => {
            let found = with_timeout(global, "task show", async { Ok(admin.describe_task(task).await?) }).await?;
            show(&found, output);
            Ok(Exit::Ok.into())
        }
        TaskCommand::Wait { task } => wait(&admin, task, global, output).await,
        TaskCommand::Cancel { task } => {
            let found = with_timeout(global, "task cancel", async { Ok(admin.cancel_task(task).await?) }).await?;
            show(&found, output);
            Ok(Exit::Ok.into())
        }
    }
}

pub async fn wait(admin: &Admin, task: u64, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    loop {
        let found = with_timeout(global, "task wait", async { Ok(admin.describe_task(task).await?) }).await?;
        if found.ended_at_us != 0 {
            output.progress("");
            show(&found, output);
            return Ok(if found.state == "done" { Exit::Ok.into() } else { Exit::Error.into() });
        }
        if global.time_left().is_some_and(|left| left < 2 * POLL) {
            output.progress("");
            let waits = if found.waits_for.is_empty() { "its next step".to_owned() } else { found.waits_for };
            return Err(CliError::error(format!(
                "task {task} is still {} and waits for {waits}; it continues, see `quorate task show {task}`",
                found.state
            )));
        }
        output.progress(&format!("{}: {}", found.subject, state(&found)));
        tokio::time::sleep(POLL).await;
    }
}

fn is_replacement(t: &TaskDescription) -> bool {
    t.kind == "replace_replica"
}

fn movement(t: &TaskDescription) -> String {
    if !is_replacement(t) {
        if t.kind == "rebalance" { "rebalance" } else { "remove" }.to_owned()
    } else if t.from_node == t.to_node {
        format!("{} in place", t.to_node)
    } else {
        format!("{} -> {}", t.from_node, t.to_node)
    }
}

fn state(t: &TaskDescription) -> String {
    match (t.state.as_str(), t.leader_index) {
        ("learning", _) if t.snapshot_bytes > 0 => {
            format!("copied {} MiB", t.snapshot_bytes.div_ceil(1 << 20))
        }
        ("learning", goal) if goal > 0 => format!("copied {}/{goal}", t.replica_index),
        ("running", _) => format!("moved {}/{}", t.moves_done, t.moves_planned),
        _ => t.state.clone(),
    }
}

pub fn show(t: &TaskDescription, output: &Output) {
    if output.json {
        let mut value = to_json(t);
        value["schema"] = "quorate.task.v1".into();
        output.json(&value);
        return;
    }
    output.line(&format!("task {}: {}, {}, {}", t.id, t.subject, movement(t), state(t)));
    output.line(&format!("  reason     {}", t.reason));
    if is_replacement(t) {
        output.line(&format!("  replicas   {} replaces {}", t.add_replica, t.remove_replica));
    } else {
        output.line(&format!("  replicas   {} moved, {} planned", t.moves_done, t.moves_planned));
    }
    output.line(&format!("  started    {}", format_timestamp(t.started_at_us)));
    if t.ended_at_us != 0 {
        output.line(&format!("  ended      {}", format_timestamp(t.ended_at_us)));
    }
    if !t.waits_for.is_empty() {
        output.line(&format!("  waits for  {}", t.waits_for));
    }
    if !t.cancel_reason.is_empty() {
        output.line(&format!("  cancelled  {}", t.cancel_reason));
    }
}

pub fn to_json(t: &TaskDescription) -> Value {
    json!({
        "task": t.id,
        "kind": t.kind,
        "subject": t.subject,
        "state": t.state,
        "reason": t.reason,
        "from_node": t.from_node,
        "to_node": t.to_node,
        "remove_replica": t.remove_replica,
        "add_replica": t.add_replica,
        "replica_index": t.replica_index,
        "leader_index": t.leader_index,
        "snapshot_bytes": t.snapshot_bytes,
        "parent": (t.parent != 0).then_some(t.parent),
        "moves_done": t.moves_done,
        "moves_planned": t.moves_planned,
        "waits_for": t.waits_for,
        "cancel_reason": t.cancel_reason,
        "started_at_us": t.started_at_us,
        "ended_at_us": t.ended_at_us,
    })
}
