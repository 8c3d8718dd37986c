//! `quorate node`: lists nodes, and drains and removes data nodes.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use quorate_client::Admin;
use quorate_proto::v1::NodeDescription;
use serde_json::{json, Value};

use crate::support::connect::{client, with_timeout};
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
    let admin = async || Ok::<_, CliError>(client(global).await?.admin());
    match command {
        NodeCommand::List => list(&admin().await?, global, output).await,
        NodeCommand::Drain { node, within } => drain(&admin().await?, &node, within, global, output).await,
        NodeCommand::Undrain { node } => undrain(&admin().await?, &node, global, output).await,
        NodeCommand::Remove(args) => super::scaling::remove(&args, global, output).await,
    }
}

async fn undrain(admin: &Admin, node: &str, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let after = with_timeout(global, "node undrain", async { Ok(admin.drain_node(node, false).await?) }).await?;
    if output.json {
        output.json(&json!({ "schema": "quorate.node.v1", "node": to_json(&after) }));
    } else {
        output.line(&format!("{} is undrained and can lead partitions again", after.name));
    }
    Ok(Exit::Ok.into())
}

async fn list(admin: &Admin, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let list = with_timeout(global, "node list", async { Ok(admin.list_nodes().await?) }).await?;
    if output.json {
        let nodes: Vec<Value> = list.nodes.iter().map(to_json).collect();
        output.json(&json!({
            "schema": "quorate.nodes.v1",
            "nodes": nodes,
            "directory_version": list.directory_version,
            "authoritative": list.authoritative,
            "as_of_us": list.as_of_us,
            "clients": list.clients.iter().map(super::client::to_json).collect::<Vec<_>>(),
        }));
        return Ok(Exit::Ok.into());
    }
    let row = |n: &NodeDescription| {
        vec![
            n.name.clone(),
            n.role.clone(),
            n.address.clone(),
            n.pid.to_string(),
            [&n.health, &n.state, &n.disk]
                .map(String::as_str)
                .into_iter()
                .filter(|text| !text.is_empty())
                .collect::<Vec<_>>()
                .join(", "),
            if n.role == "server" { n.leaders.to_string() } else { "-".to_owned() },
            if n.role == "server" { n.replicas.to_string() } else { "-".to_owned() },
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
    output.line(&format!("as of {}, {source}", format_timestamp(list.as_of_us)));
    Ok(Exit::Ok.into())
}

/// The observers' explanation of why a leader cannot leave the node.
async fn drain_blocker(admin: &Admin, node: &str) -> Option<String> {
    let all = admin.explain(None, None).await.ok()?;
    let left = all.explanations.iter().filter(|one| one.leader == node);
    left.into_iter().find_map(|one| {
        let remark = one.remarks.iter().find(|remark| remark.blocks_handoff)?;
        Some(format!("{}/{}: {}", one.topic, one.partition, remark.text))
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
    let call = async { Ok(admin.drain_node(node, true).await?) };
    let mut now = with_timeout(global, "node drain", call).await?;
    let (started, before) = (Instant::now(), now.leaders);
    let id = now.id;
    while now.leaders > 0 {
        output.progress(&format!("{}: leaders remaining: {} of {before}", now.name, now.leaders));
        if started.elapsed() >= limit || global.time_left().is_some_and(|left| left < 2 * POLL) {
            output.progress("");
            let (name, left) = (&now.name, now.leaders);
            let why = with_timeout(global, "node drain", async { Ok(drain_blocker(admin, name).await) }).await;
            let why = why.ok().flatten().map(|why| format!(" ({why})")).unwrap_or_default();
            let (waited, before) = (started.elapsed(), plural(before, "partition"));
            return Err(CliError::error(format!(
                "{name} still leads {left} of {before} after {waited:.1?}{why}; it stays drained and keeps \
                 handing off leaders: see `quorate why`, or undo it with `quorate node undrain {name}`"
            )));
        }
        tokio::time::sleep(POLL).await;
        let list = async { Ok(admin.list_nodes().await?) };
        let list = with_timeout(global, "node drain", list).await?;
        if let Some(found) = list.nodes.into_iter().find(|n| n.id == id && n.role == "server") {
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
        "id": n.id,
        "role": n.role,
        "address": n.address,
        "fault_domain": n.fault_domain,
        "pid": n.pid,
        "incarnation": n.incarnation,
        "health": n.health,
        "state": n.state,
        "disk": n.disk,
        "leaders": n.leaders,
        "replicas": n.replicas,
        "version": n.version,
    })
}
