//! `quorate node`: lists nodes, and drains and removes data nodes.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use quorate_client::admin::{NodeDescription, NodeRole};
use quorate_client::Admin;
use serde_json::{json, Value};

use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::time::{format_timestamp, parse_duration};

/// How often `drain` counts the remaining leaders.
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List data nodes and observers
    List,
    /// Hand off all leaders of a data node, and give it no new ones
    #[command(after_help = "Waits until the node leads no partition.\n\nExample:\n  quorate node drain node-1")]
    Drain {
        /// Name or ID of the data node
        node: String,
        /// Stop waiting after this time; the node stays drained
        #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
        within: Duration,
    },
    /// Let a drained node lead again
    Undrain {
        /// Name or ID of the data node
        node: String,
    },
    /// Move all replicas off data nodes, then forget the nodes
    Remove(super::scaling::RemoveArgs),
}

pub async fn run(command: NodeCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    match command {
        NodeCommand::List => list(&admin(global).await?, output).await,
        NodeCommand::Drain { node, within } => drain(&admin(global).await?, &node, within, global, output).await,
        NodeCommand::Undrain { node } => undrain(&admin(global).await?, &node, output).await,
        NodeCommand::Remove(args) => super::scaling::remove(&args, global, output).await,
    }
}

async fn undrain(admin: &Admin, node: &str, output: &Output) -> Result<ExitCode, CliError> {
    let after = admin.undrain_node(node).await?;
    if output.json {
        output.json(&json!({ "schema": "quorate.node.v1", "node": to_json(&after) }));
    } else {
        output.line(&format!("{} is undrained and can lead partitions again", after.name));
    }
    Ok(Exit::Ok.into())
}

async fn list(admin: &Admin, output: &Output) -> Result<ExitCode, CliError> {
    let list = admin.list_nodes().await?;
    if output.json {
        let nodes: Vec<Value> = list.nodes.iter().map(to_json).collect();
        output.json(&json!({
            "schema": "quorate.nodes.v1",
            "nodes": nodes,
            "directory_version": list.directory_version,
            "authoritative": list.authoritative,
            "as_of_us": list.as_of.0,
            "clients": list.clients.iter().map(super::client::to_json).collect::<Vec<_>>(),
        }));
        return Ok(Exit::Ok.into());
    }
    let row = |n: &NodeDescription| {
        vec![
            n.name.clone(),
            n.role.to_string(),
            n.address.clone(),
            n.pid.to_string(),
            [n.health.as_str(), n.state_text(), n.disk_problem().unwrap_or_default()]
                .into_iter()
                .filter(|text| !text.is_empty())
                .collect::<Vec<_>>()
                .join(", "),
            if n.role == NodeRole::Server { n.leaders.to_string() } else { "-".to_owned() },
            if n.role == NodeRole::Server { n.replicas.to_string() } else { "-".to_owned() },
        ]
    };
    let header = ["name", "role", "address", "pid", "health", "leaders", "replicas"];
    output.table(&header, list.nodes.iter().map(row).collect(), &[3, 5, 6]);
    for one in &list.clients {
        let version = if one.version.is_empty() { "unknown version" } else { &one.version };
        let names = if one.client_ids.is_empty() { String::new() } else { format!(": {}", one.client_ids.join(", ")) };
        output.item(&format!("clients {version}, protocol {}, {} connected{names}", one.protocol_version, one.count));
    }
    let source = if list.authoritative { "from the observer leader" } else { "not authoritative" };
    output.line(&format!("as of {}, {source}", format_timestamp(list.as_of.0)));
    Ok(Exit::Ok.into())
}

/// The observers' explanation of why a leader cannot leave the node.
async fn drain_blocker(admin: &Admin, node: &str) -> Option<String> {
    let all = admin.explain_cluster().await.ok()?;
    let left = all.explanations.iter().filter(|one| one.leader.as_deref() == Some(node));
    left.into_iter().find_map(|one| {
        let remark = one.remarks.iter().find(|remark| remark.blocks_handoff)?;
        Some(format!("{}/{}: {}", one.topic, one.partition.get(), remark.text))
    })
}

/// Records the drain, then waits until the node leads no partition.
async fn drain(
    admin: &Admin,
    node: &str,
    limit: Duration,
    global: &GlobalArgs,
    output: &Output,
) -> Result<ExitCode, CliError> {
    let mut now = admin.drain_node(node).await?;
    let (started, before) = (Instant::now(), now.leaders);
    let id = now.id;
    while now.leaders > 0 {
        output.progress(&format!("{}: leaders remaining: {} of {before}", now.name, now.leaders));
        if started.elapsed() >= limit || global.time_left().is_some_and(|left| left < 2 * POLL) {
            output.progress("");
            let (name, left) = (&now.name, now.leaders);
            let why = drain_blocker(admin, name).await.map(|why| format!(" ({why})")).unwrap_or_default();
            let (waited, before) = (started.elapsed(), plural(before, "partition"));
            return Err(CliError::error(format!(
                "{name} still leads {left} of {before} after {waited:.1?}{why}; it stays drained and keeps \
                 handing off leaders: see `quorate why`, or undo it with `quorate node undrain {name}`"
            )));
        }
        tokio::time::sleep(POLL).await;
        let list = admin.list_nodes().await?;
        if let Some(found) = list.nodes.into_iter().find(|n| n.id == id && n.role == NodeRole::Server) {
            now = found;
        }
    }
    output.progress("");
    if output.json {
        output.json(&json!({ "schema": "quorate.node.v1", "node": to_json(&now), "handed_over": before }));
    } else {
        let elapsed = started.elapsed().as_secs_f64();
        output.line(&format!("{}: drained, {} handed off in {elapsed:.1} s", now.name, plural(before, "leader")));
        output.line(&format!("It leads no partition until `quorate node undrain {}`.", now.name));
    }
    Ok(Exit::Ok.into())
}

pub fn to_json(n: &NodeDescription) -> Value {
    json!({
        "name": n.name,
        "id": n.id.get(),
        "role": n.role.as_str(),
        "address": n.address,
        "fault_domain": n.fault_domain,
        "pid": n.pid,
        "incarnation": n.incarnation,
        "health": n.health.as_str(),
        "state": n.state_text(),
        "disk": n.disk_problem().unwrap_or_default(),
        "leaders": n.leaders,
        "replicas": n.replicas,
        "version": n.version,
    })
}
