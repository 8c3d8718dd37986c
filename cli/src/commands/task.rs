//! `quorate task`: rebalances, removals of nodes and membership changes that are running or have finished.

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use quorate_client::admin::{TaskDescription, TaskId, TaskKind, TaskState};
use quorate_client::Admin;
use serde_json::{json, Value};

use crate::support::connect::admin;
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
    let admin = admin(global).await?;
    match command {
        TaskCommand::List => {
            let list = admin.list_tasks(MAX_LISTED).await?;
            if output.json {
                let tasks: Vec<Value> = list.tasks.iter().map(to_json).collect();
                output.json(
                    &json!({ "schema": "quorate.tasks.v1", "tasks": tasks, "authoritative": list.authoritative }),
                );
            } else if list.tasks.is_empty() {
                output.line("There are no tasks.");
            } else {
                let row = |t: &TaskDescription| {
                    vec![
                        t.id.get().to_string(),
                        t.subject.clone(),
                        movement(t),
                        state(t),
                        format_timestamp(t.started_at.0),
                    ]
                };
                let header = ["task", "subject", "change", "state", "started"];
                output.table(&header, list.tasks.iter().map(row).collect(), &[0]);
            }
            Ok(Exit::Ok.into())
        }
        TaskCommand::Show { task } => {
            let found = admin.describe_task(TaskId(task)).await?;
            show(&found, output);
            Ok(Exit::Ok.into())
        }
        TaskCommand::Wait { task } => wait(&admin, TaskId(task), global, output).await,
        TaskCommand::Cancel { task } => {
            let found = admin.cancel_task(TaskId(task)).await?;
            show(&found, output);
            Ok(Exit::Ok.into())
        }
    }
}

pub async fn wait(admin: &Admin, id: TaskId, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let task = id.get();
    loop {
        let found = admin.describe_task(id).await?;
        if found.ended_at.is_some() {
            output.progress("");
            show(&found, output);
            return Ok(if found.state == TaskState::Done { Exit::Ok.into() } else { Exit::Error.into() });
        }
        if global.time_left().is_some_and(|left| left < 2 * POLL) {
            output.progress("");
            let waits = found.waits_for.as_deref().unwrap_or("its next step");
            return Err(CliError::error(format!(
                "task {task} is still {} and waits for {waits}; it continues, see `quorate task show {task}`",
                found.state
            )));
        }
        output.progress(&format!("{}: {}", found.subject, state(&found)));
        tokio::time::sleep(POLL).await;
    }
}

fn movement(t: &TaskDescription) -> String {
    match t.kind {
        TaskKind::ReplaceReplica if t.from_node == t.to_node => format!("{} in place", t.to_node),
        TaskKind::ReplaceReplica => format!("{} -> {}", t.from_node, t.to_node),
        TaskKind::RemoveNodes => "remove".to_owned(),
        kind => kind.to_string(),
    }
}

fn state(t: &TaskDescription) -> String {
    match (t.state, t.leader_index) {
        (TaskState::Learning, _) if t.snapshot_bytes > 0 => {
            format!("copied {} MiB", t.snapshot_bytes.div_ceil(1 << 20))
        }
        (TaskState::Learning, goal) if goal > 0 => format!("copied {}/{goal}", t.replica_index),
        (TaskState::Running, _) => format!("moved {}/{}", t.moves_done, t.moves_planned),
        _ => t.state.to_string(),
    }
}

pub fn show(t: &TaskDescription, output: &Output) {
    if output.json {
        let mut value = to_json(t);
        value["schema"] = "quorate.task.v1".into();
        output.json(&value);
        return;
    }
    output.line(&format!("task {}: {}, {}, {}", t.id.get(), t.subject, movement(t), state(t)));
    output.line(&format!("  reason     {}", t.reason));
    if t.kind == TaskKind::ReplaceReplica {
        output.line(&format!("  replicas   {} replaces {}", t.add_replica, t.remove_replica));
    } else {
        output.line(&format!("  replicas   {} moved, {} planned", t.moves_done, t.moves_planned));
    }
    output.line(&format!("  started    {}", format_timestamp(t.started_at.0)));
    if let Some(at) = t.ended_at {
        output.line(&format!("  ended      {}", format_timestamp(at.0)));
    }
    if let Some(what) = &t.waits_for {
        output.line(&format!("  waits for  {what}"));
    }
    if let Some(why) = &t.cancel_reason {
        output.line(&format!("  cancelled  {why}"));
    }
}

pub fn to_json(t: &TaskDescription) -> Value {
    json!({
        "task": t.id.get(),
        "kind": t.kind.as_str(),
        "subject": t.subject,
        "state": t.state.as_str(),
        "reason": t.reason,
        "from_node": t.from_node,
        "to_node": t.to_node,
        "remove_replica": t.remove_replica,
        "add_replica": t.add_replica,
        "replica_index": t.replica_index,
        "leader_index": t.leader_index,
        "snapshot_bytes": t.snapshot_bytes,
        "parent": t.parent.map(TaskId::get),
        "moves_done": t.moves_done,
        "moves_planned": t.moves_planned,
        "waits_for": t.waits_for.as_deref().unwrap_or_default(),
        "cancel_reason": t.cancel_reason.as_deref().unwrap_or_default(),
        "started_at_us": t.started_at.0,
        "ended_at_us": t.ended_at.map_or(0, |at| at.0),
    })
}
