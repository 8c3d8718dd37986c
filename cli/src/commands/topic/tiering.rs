//! Shows where a tiered topic has its records, and finds the cluster's object store.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorate_client::admin::{NodeHealth, NodeRole, PartitionDescription, TopicDescription};
use quorate_client::Admin;
use serde_json::{json, Value};

use crate::commands::server::INVALID_URL;
use crate::support::error::CliError;
use crate::support::output::{number_ranges, Output};
use crate::support::units::format_size;

/// Whether the topic is tiered, or was.
pub fn uses_object_store(topic: &TopicDescription) -> bool {
    topic.settings.tiered || topic.partitions.iter().any(|partition| partition.tiering.is_some())
}

/// The `object_store_url` of the data nodes that answer. `None` if none does, as for a caller who may not read their
/// configuration. Fails if it is not set on one of them, or if they name different places.
pub async fn object_store_url(admin: &Admin) -> Result<Option<String>, CliError> {
    let mut nodes = admin.list_nodes().await.unwrap_or_default().nodes;
    nodes.retain(|node| node.role == NodeRole::Server && node.health == NodeHealth::Up);
    let mut urls = Vec::new();
    for (node, config) in nodes.iter().zip(join_all(nodes.iter().map(|node| admin.describe_config(node))).await) {
        let Ok(config) = config else { continue };
        let url = config.into_iter().find(|value| value.key == "object_store_url").and_then(|value| value.value);
        urls.push(url.filter(|url| url != INVALID_URL).ok_or_else(|| {
            CliError::usage(format!("{} has no valid object store; nothing was changed", node.name))
                .with_hint("Set `object_store_url` on every data node, or use `quorate dev --object-store URL`.")
        })?);
    }
    // Nodes may reach one bucket through different endpoints.
    let places: BTreeSet<_> =
        urls.iter().filter_map(|url| Some(url.split('?').next()?.trim_end_matches('/'))).collect();
    if places.len() > 1 {
        return Err(CliError::usage("the data nodes have different object stores; nothing was changed")
            .with_hint("See `quorate config get object_store_url`."));
    }
    Ok(urls.pop())
}

pub fn to_json(partition: &PartitionDescription) -> Option<Value> {
    let status = partition.tiering.as_ref()?;
    Some(json!({
        "local_bytes": status.local_bytes,
        "remote_bytes": status.remote_bytes,
        "local_start": status.local_start.get(),
        "remote_end": status.remote_end.get(),
        "pending_bytes": status.pending_bytes,
        "upload_lag_ms": status.upload_lag(partition.as_of).as_millis() as u64,
        "error": status.error,
    }))
}

pub fn show(output: &Output, topic: &TopicDescription) {
    let (mut rows, mut errors) = (Vec::new(), BTreeMap::<&str, Vec<u64>>::new());
    for partition in &topic.partitions {
        let Some(status) = &partition.tiering else { continue };
        let lag = status.upload_lag(partition.as_of).as_secs();
        rows.push(vec![
            partition.partition.get().to_string(),
            format_size(status.local_bytes),
            status.local_start.get().to_string(),
            format_size(status.remote_bytes),
            status.remote_end.get().to_string(),
            if status.pending_bytes == 0 {
                "none".to_owned()
            } else {
                format!("{lag} s, {}", format_size(status.pending_bytes))
            },
        ]);
        if let Some(error) = &status.error {
            errors.entry(error).or_default().push(partition.partition.get().into());
        }
    }
    if !rows.is_empty() {
        output.line("");
        output.table(&["partition", "local", "from", "remote", "up to", "upload lag"], rows, &[0, 1, 2, 3, 4]);
    }
    for (error, partitions) in &errors {
        output.item(&format!("partition {}: {error}", number_ranges(partitions.iter().map(|n| *n..n + 1))));
    }
    if !errors.is_empty() {
        output.line("Runbook: docs/runbooks/object-store-unavailable.md");
    }
}
