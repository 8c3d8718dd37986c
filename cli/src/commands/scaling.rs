//! `quorate cluster rebalance` and `quorate node remove`: preview a task that moves many replicas, and start it.

use std::process::ExitCode;

use clap::Args;
use quorate_client::admin::{NodeShare, ScalingReport, TaskId};
use quorate_client::Admin;
use serde_json::{json, Value};

use super::task;
use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};

#[derive(Debug, Args)]
#[command(after_help = "\
Without --execute, this only previews the result. Fault domains and pinned leaders are honoured, and
drained nodes are left as they are. No request fails while replicas and leaders move. Throttle it with
`quorate config set max_concurrent_moves N` and `snapshot_bytes_per_second`.

Example:
  quorate cluster rebalance --execute --wait")]
pub struct RebalanceArgs {
    /// Start the task
    #[arg(long)]
    execute: bool,
    /// Wait until the task has finished
    #[arg(long, requires = "execute")]
    wait: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The nodes may be running or dead. Once they are empty, the cluster forgets them and their processes
exit. Name all nodes in one command, so that no replica moves twice.

Example:
  quorate node remove node-4 node-5 --wait")]
pub struct RemoveArgs {
    /// Names or IDs of the data nodes
    #[arg(required = true)]
    nodes: Vec<String>,
    /// Only preview the result
    #[arg(long)]
    dry_run: bool,
    /// Wait until the task has finished
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
}

pub async fn rebalance(args: &RebalanceArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let answer = if args.execute { admin.rebalance().await? } else { admin.preview_rebalance().await? };
    let is_balanced = answer.moves == 0 && answer.nodes.iter().all(|node| node.leaders == node.leaders_after);
    if is_balanced && answer.task.is_none() && !output.json {
        show_shares(&answer, output);
        output.line("The cluster is balanced.");
        return Ok(Exit::Ok.into());
    }
    report(&admin, &answer, args.wait, "quorate cluster rebalance --execute", global, output).await
}

pub async fn remove(args: &RemoveArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let answer = if args.dry_run {
        admin.preview_node_removal(&args.nodes).await?
    } else {
        admin.remove_nodes(&args.nodes).await?
    };
    report(&admin, &answer, args.wait, &format!("quorate node remove {}", args.nodes.join(" ")), global, output).await
}

/// Prints the expected result, and then the task or the `command` that would start it.
async fn report(
    admin: &Admin,
    answer: &ScalingReport,
    wait: bool,
    command: &str,
    global: &GlobalArgs,
    output: &Output,
) -> Result<ExitCode, CliError> {
    if !output.json {
        show(answer, command, output);
    } else if !wait {
        output.json(&to_json(answer));
    }
    match answer.task.as_ref().map(|task| task.id.get()) {
        Some(id) if wait => return task::wait(admin, TaskId(id), global, output).await,
        Some(id) => {
            output.note(&format!("`quorate task wait {id}` waits for it; `quorate task cancel {id}` cancels it."))
        }
        None => {}
    }
    Ok(Exit::Ok.into())
}

fn show_shares(answer: &ScalingReport, output: &Output) {
    let change = |now: u32, after: u32| if now == after { now.to_string() } else { format!("{now} -> {after}") };
    let row = |node: &NodeShare| {
        let (replicas, leaders) =
            (change(node.replicas, node.replicas_after), change(node.leaders, node.leaders_after));
        vec![node.name.clone(), node.fault_domain.clone(), replicas, leaders]
    };
    output.table(&["node", "fault domain", "replicas", "leaders"], answer.nodes.iter().map(row).collect(), &[2, 3]);
}

fn show(answer: &ScalingReport, command: &str, output: &Output) {
    show_shares(answer, output);
    let moves = plural(answer.moves, "replica");
    match &answer.task {
        Some(task) => output.line(&format!("Task {} has started, and will copy {moves}.", task.id.get())),
        None => {
            output.line(&format!("This would copy {moves}. Nothing was changed. To start it:"));
            output.line(&format!("  {command}"));
        }
    }
}

fn to_json(answer: &ScalingReport) -> Value {
    let node = |node: &NodeShare| {
        json!({
            "name": node.name,
            "fault_domain": node.fault_domain,
            "replicas": node.replicas,
            "replicas_after": node.replicas_after,
            "leaders": node.leaders,
            "leaders_after": node.leaders_after,
        })
    };
    json!({
        "schema": "quorate.scaling.v1",
        "nodes": answer.nodes.iter().map(node).collect::<Value>(),
        "moves": answer.moves,
        "task": answer.task.as_ref().map(task::to_json),
    })
}
