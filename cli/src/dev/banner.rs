//! The banner of `quorate dev`: a diagram of the cluster, and commands to try.

use std::path::Path;
use std::time::Duration;

use quorate_client::admin::{NodeRole, NodeStatus};
use quorate_client::PartitionNo;
use quorate_ops::dev_layout::{PortLayout, NODES};
use serde_json::json;

use super::ready::{ClusterState, PARTITIONS, TOPIC};
use super::setup::Setup;
use crate::provision::{CA_CERT, CERT, KEY};
use crate::support::output::Output;

pub fn show(setup: &Setup, state: &ClusterState, elapsed: Duration, output: &Output) {
    if output.json {
        output.json(&json!({
            "schema": "quorate.dev.v1",
            "data": setup.display_path,
            "observers": setup.ports.observers(),
            "kafka": setup.ports.bootstrap_servers(),
            "console": setup.console(),
            "profile": setup.profile(),
            "object_store": setup.object_store,
            "topic": TOPIC,
            "started_ms": u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
        }));
    }
    if output.json || output.quiet {
        return;
    }
    let program = std::env::args().next().unwrap_or_else(|| "quorate".to_owned());
    for line in diagram(setup, state, elapsed) {
        output.line(&line);
    }
    for line in commands(&program, setup, state) {
        output.line(&line);
    }
}

fn column(text: &str) -> String {
    format!("{text:<20}")
}

fn diagram(setup: &Setup, state: &ClusterState, elapsed: Duration) -> Vec<String> {
    let ports = setup.ports;
    let row_from = |first: u64, cell: &dyn Fn(u64) -> String| {
        let cells: Vec<String> = (first..=ports.nodes).take(NODES as usize).map(|id| column(&cell(id))).collect();
        format!("   {}", cells.concat().trim_end())
    };
    let row = |cell: &dyn Fn(u64) -> String| row_from(1, cell);
    let observer_state = |id: u64| {
        let found = state.nodes.iter().find(|n| n.role == NodeRole::Observer && n.id.get() == id);
        let leads = found.is_some_and(|n| n.state == NodeStatus::Leader);
        format!("{}{}", ports.observer(id), if leads { " *" } else { "" })
    };
    let data_nodes = || state.nodes.iter().filter(|node| node.role == NodeRole::Server);
    let led = |id: u64| {
        let led: Vec<String> = state
            .topic
            .partitions
            .iter()
            .filter(|p| p.leader_id() == id)
            .map(|p| p.partition.get().to_string())
            .collect();
        if !data_nodes().any(|node| node.id.get() == id) {
            "removed".to_owned()
        } else if led.is_empty() {
            "leads nothing".to_owned()
        } else {
            format!("leads {TOPIC}/{}", led.join(","))
        }
    };
    let mut lines = vec![
        format!(
            "Ready in {:.1} s: 3 observers, {} data nodes, topic {TOPIC} with {PARTITIONS} partitions.",
            elapsed.as_secs_f64(),
            data_nodes().count()
        ),
        String::new(),
        row(&|id| format!("observer-{id}")),
        row(&observer_state),
        row(&|_| "    |".to_owned()),
        "   ----+-------------------+-------------------+--- heartbeats, leases, permits".to_owned(),
        row(&|_| "    |".to_owned()),
    ];
    for first in (1..=ports.nodes).step_by(NODES as usize) {
        lines.extend([
            row_from(first, &|id| format!("node-{id}")),
            row_from(first, &|id| ports.node(id).to_string()),
            row_from(first, &|id| format!("Kafka port {}", ports.node_kafka(id).port())),
            row_from(first, &led),
            String::new(),
        ]);
    }
    lines.extend([
        format!("   * observer leader.   Data and logs: {}", setup.display_path.display()),
        String::new(),
        format!("   Web console: {}", setup.console()),
    ]);
    // The URL's parameters would not fit on the line.
    let store = setup.object_store.as_deref().and_then(|url| url.split('?').next());
    lines.extend(store.map(|url| format!("   Object store: {url}")));
    lines.push(String::new());
    lines
}

fn commands(program: &str, setup: &Setup, state: &ClusterState) -> Vec<String> {
    let mut lines = vec!["Next, in another terminal:".to_owned(), String::new()];
    if let Some(profile) = setup.profile() {
        lines.push("  # connect as the user `admin`, by its certificate".to_owned());
        lines.push(format!("  export QUORATE_PROFILE={}", profile.display()));
        lines.push(format!("  {program} whoami"));
    } else if setup.ports.observers() != PortLayout::default().observers() {
        lines.push(format!("  export QUORATE_OBSERVERS={}", setup.ports.observers().join(",")));
        lines.push(String::new());
    }
    lines.push("  # publish 999 orders, 200 per second".to_owned());
    lines.push(format!("  {program} produce {TOPIC} --format csv \\"));
    lines.push(format!("      --file {} \\", setup.orders()));
    lines.push("      --key-field 3 --idempotency-field '{3}:{line}' --rate 200".to_owned());
    lines.push("  # read them back".to_owned());
    lines.push(format!("  {program} consume {TOPIC} --from earliest --count 999"));
    lines.push("  # or with any Kafka client".to_owned());
    lines.extend(kcat(setup));
    if setup.object_store.is_some() {
        lines.push("  # upload them to the object store, and see the progress".to_owned());
        lines.push(format!("  {program} topic alter {TOPIC} --tiered"));
        lines.push(format!("  {program} topic describe {TOPIC}"));
    }
    if let Some((name, pid, partition)) = leader(state) {
        lines.push(format!("  # kill the leader of {TOPIC}/{partition} ({name}) while you publish"));
        lines.push(format!("  kill -9 {pid}"));
    }
    lines.push("  # see the failover".to_owned());
    lines.push(format!("  {program} slo"));
    lines.push(format!("  {program} node list"));
    lines.push("  # hand off leadership without failing any request".to_owned());
    let leads = state.topic.partitions.iter().find(|p| p.partition == PartitionNo::ZERO).map(|p| p.leader_id());
    let other = (1..=NODES).rev().find(|id| Some(*id) != leads).unwrap_or(NODES);
    lines.push(format!("  {program} leader handoff {TOPIC}/0 --to node-{other}"));
    lines.push(String::new());
    lines.push("Ctrl-C stops the cluster. The data is kept for the next start.".to_owned());
    lines
}

fn kcat(setup: &Setup) -> Vec<String> {
    let command = format!("  kcat -b {} -C -t {TOPIC} -e", setup.ports.node_kafka(1));
    let Some(folder) = setup.profile().and_then(|profile| profile.parent().map(Path::to_owned)) else {
        return vec![command];
    };
    let option = |name: &str, file: &str| format!("      -X ssl.{name}.location={}", folder.join(file).display());
    vec![
        format!("{command} -X security.protocol=ssl \\"),
        option("ca", CA_CERT) + " \\",
        option("certificate", CERT) + " \\",
        option("key", KEY),
    ]
}

/// The node name, process ID and partition number of one leader.
fn leader(state: &ClusterState) -> Option<(&str, u32, u32)> {
    let partition = state.topic.partitions.iter().min_by_key(|p| p.partition)?;
    let node =
        state.nodes.iter().find(|n| n.role == NodeRole::Server && Some(n.id) == partition.leader_node && n.pid != 0)?;
    Some((&node.name, node.pid, partition.partition.get()))
}
