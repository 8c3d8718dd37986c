//! `quorate config get`, `set` and `unset`. Each asks every process what it uses, so the output is never a mere echo.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use futures::future::join_all;
use quorate_client::admin::{ConfigValue, NodeDescription, NodeRole};
use quorate_client::Admin;
use quorate_proto::settings::{self, CLUSTER_SOURCE};
use serde_json::{json, Value};

use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::units::parse_size;

/// How long `set` and `unset` wait for the processes to apply the change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub enum ClusterConfigCommand {
    /// Show the values that the running processes use, and their sources
    #[command(after_help = "\
Without a key, this lists the keys that `config set` can change. With a key, it shows any key of
docs/reference/configuration.md for each process. The exit code is 10 if a process does not answer.")]
    Get {
        /// A configuration key
        key: Option<String>,
    },
    /// Change a setting for the whole cluster, without a restart
    #[command(after_help = "\
The setting overrides every configuration file until `config unset`. Sizes may have a unit.

Examples:
  quorate config set snapshot_bytes_per_second 200MiB
  quorate config set log_filter info,quorate_kafka=debug")]
    Set {
        /// One of the keys that `config get` lists
        key: String,
        /// The new value
        value: String,
    },
    /// Remove a cluster setting, so that each process uses its own configuration again
    Unset {
        /// One of the keys that `config get` lists
        key: String,
    },
}

/// One process's answer.
struct Report {
    node: NodeDescription,
    values: Result<Vec<ConfigValue>, String>,
}

impl Report {
    fn value(&self, key: &str) -> Option<&ConfigValue> {
        self.values.as_ref().ok()?.iter().find(|value| value.key == key)
    }

    /// Whether the process has the key, and its cluster setting is not yet `expected`.
    fn lags(&self, key: &str, expected: Option<&str>) -> bool {
        self.value(key).is_some_and(|used| used.value.as_deref().filter(|_| used.source == CLUSTER_SOURCE) != expected)
    }
}

pub async fn run(command: &ClusterConfigCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let (key, value) = match command {
        ClusterConfigCommand::Get { key } => {
            let reports = collect(&admin).await?;
            show(&reports, key.as_deref(), output)?;
            let all_answered = reports.iter().all(|report| report.values.is_ok());
            return Ok(if all_answered { Exit::Ok } else { Exit::Unhealthy }.into());
        }
        ClusterConfigCommand::Set { key, value } => (key, Some(without_unit(key, value))),
        ClusterConfigCommand::Unset { key } => (key, None),
    };
    match &value {
        Some(value) => admin.set_config(key, value).await?,
        None => admin.unset_config(key).await?,
    }
    let started = Instant::now();
    let reports = loop {
        let reports = collect(&admin).await;
        let reports =
            reports.map_err(|error| error.with_hint("The change is recorded; only reading it back failed."))?;
        if started.elapsed() > APPLY_TIMEOUT || !reports.iter().any(|report| report.lags(key, value.as_deref())) {
            break reports;
        }
        tokio::time::sleep(POLL).await;
    };
    show(&reports, Some(key), output)?;
    if reports.iter().any(|report| report.values.is_err() || report.lags(key, value.as_deref())) {
        output.note("The change is recorded. The remaining processes apply it once they reach an observer.");
    }
    Ok(Exit::Ok.into())
}

/// Converts a size such as `200MiB` to bytes. The observers judge everything else.
fn without_unit(key: &str, value: &str) -> String {
    let has_unit = key.contains("bytes") && value.ends_with(|last: char| last.is_ascii_alphabetic());
    parse_size(value).ok().filter(|_| has_unit).map_or_else(|| value.to_owned(), |bytes| bytes.to_string())
}

async fn collect(admin: &Admin) -> Result<Vec<Report>, CliError> {
    let ask = |node: NodeDescription| async move {
        let values = admin.describe_config(&node).await.map_err(|refusal| refusal.message.clone());
        Report { node, values }
    };
    Ok(join_all(admin.list_nodes().await?.nodes.into_iter().map(ask)).await)
}

fn show(reports: &[Report], key: Option<&str>, output: &Output) -> Result<(), CliError> {
    let keys: Vec<&str> = key.map_or_else(|| settings::keys().collect(), |key| vec![key]);
    let of_key = |key| reports.iter().filter_map(move |report| Some((&report.node, report.value(key)?)));
    let all: Vec<(&NodeDescription, &ConfigValue)> = keys.into_iter().flat_map(of_key).collect();
    let silent: Vec<_> =
        reports.iter().filter_map(|report| Some((&report.node, report.values.as_ref().err()?))).collect();
    if let Some(key) =
        key.filter(|key| settings::keys().all(|known| known != *key) && all.is_empty() && silent.is_empty())
    {
        return Err(CliError::usage(format!("no process has the key `{key}`; see docs/reference/configuration.md")));
    }
    if output.json {
        let value = |(node, used): &(&NodeDescription, &ConfigValue)| json!({"process": node.name, "key": used.key, "value": used.value, "source": used.source});
        let unreachable: Value = silent.iter().map(|(node, why)| json!({"process": node.name, "error": why})).collect();
        let values: Value = all.iter().map(value).collect();
        output.json(&json!({"schema": "quorate.cluster_config.v1", "values": values, "unreachable": unreachable}));
        return Ok(());
    }
    let or_dash = |used: &ConfigValue| used.value.clone().unwrap_or_else(|| "-".to_owned());
    if key.is_some() {
        let rows = all.iter().map(|(node, used)| vec![node.name.clone(), or_dash(used), used.source.clone()]);
        output.table(&["process", "value", "source"], rows.collect(), &[]);
    } else {
        // Processes that agree share a row. Their files have different paths, so only the kind of source is shown.
        let mut groups = BTreeMap::<_, Vec<&NodeDescription>>::new();
        for (node, used) in &all {
            let source = used.source.split(' ').next().unwrap_or_default();
            groups.entry((used.key.as_str(), or_dash(used), source)).or_default().push(node);
        }
        let rows = groups.into_iter().map(|((key, value, source), nodes)| {
            vec![key.to_owned(), value, source.to_owned(), name_processes(&nodes, reports)]
        });
        output.table(&["key", "value", "source", "used by"], rows.collect(), &[]);
    }
    for (node, why) in silent {
        output.note(&format!("{} did not answer: {why}", node.name));
    }
    Ok(())
}

fn name_processes(nodes: &[&NodeDescription], reports: &[Report]) -> String {
    let is_role = |role: NodeRole| {
        let of_role = reports.iter().map(|report| &report.node).filter(|node| node.role == role);
        of_role.eq(nodes.iter().copied())
    };
    match nodes.len() {
        count if count == reports.len() => "all".to_owned(),
        _ if is_role(NodeRole::Server) => "all data nodes".to_owned(),
        _ if is_role(NodeRole::Observer) => "all observers".to_owned(),
        _ => nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", "),
    }
}
