//! Gathers the parts of a debug bundle.
//!
//! Nothing here may read records, or text that an application could have copied from one. That rules out dead letters,
//! the reasons of failed deliveries, the metadata of commits, and traces.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::admin::NodeRole;
use quorate_client::{Client, Refusal};
use quorate_proto::v1::replica_client::ReplicaClient;
use quorate_proto::v1::MetricsRequest;
use serde_json::{json, Value};

use super::bundle::{self, Bundle};
use crate::commands::cluster::health::Health;
use crate::commands::{client, group, node, slo, task, topic, why};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const FAILOVERS_MAX: u32 = 1_000;
const TASKS_MAX: u32 = 200;
const LOG_BYTES_MAX: u64 = 8 << 20;
/// A node with 1 000 partitions exports several MiB, which exceeds the default limit of gRPC.
const METRICS_BYTES_MAX: usize = 256 << 20;

/// Adds what the observers and the data nodes report.
pub async fn cluster(client: &Client, time_left: Option<Duration>, bundle: &mut Bundle) {
    // Describing the groups takes two rounds of calls, and the metrics take a third.
    let limit = time_left.map_or(CALL_TIMEOUT, |left| CALL_TIMEOUT.min(left / 3));
    let admin = client.admin().timeout(limit);
    let (nodes, topics, explained, groups, tasks, failovers) = tokio::join!(
        admin.list_nodes(),
        admin.list_topics(),
        admin.explain_cluster(),
        admin.describe_groups(),
        admin.list_tasks(TASKS_MAX),
        admin.unstable().list_failovers(FAILOVERS_MAX),
    );
    let topic_json = |one| topic::to_json("quorate.topic.v1", one);
    let parts = [
        ("why.json", render(&explained, why::to_json)),
        ("nodes.json", render(&nodes, |list| list.nodes.iter().map(node::to_json).collect())),
        ("clients.json", render(&nodes, |list| list.clients.iter().map(client::to_json).collect())),
        ("topics.json", render(&topics, |list| list.topics.iter().map(topic_json).collect())),
        ("groups.json", render(&groups, |groups| group::lag_json(groups))),
        ("tasks.json", render(&tasks, |list| list.tasks.iter().map(task::to_json).collect())),
        ("failovers.json", render(&failovers, |list| list.failovers.iter().map(slo::to_json).collect())),
        ("cluster.json", Ok(json!({ "cluster_id": client.cluster_id().to_string() }))),
    ];
    parts.into_iter().for_each(|(name, content)| bundle.add_json(name, content));
    let Ok(nodes) = nodes else { return };
    if let (Ok(topics), Ok(explained)) = (topics, explained) {
        let partitions: Vec<_> = topics.topics.into_iter().flat_map(|topic| topic.partitions).collect();
        bundle.add_json("health.json", Ok(Health::judge(&nodes.nodes, &partitions, &explained).to_json()));
    }
    let data_nodes = nodes.nodes.iter().filter(|node| node.role == NodeRole::Server);
    let pages = join_all(data_nodes.clone().map(|node| metrics(client, &node.address, limit))).await;
    data_nodes.zip(pages).for_each(|(node, page)| bundle.add(&bundle::path("metrics", &node.name, "prom"), page));
}

fn render<'a, T>(answer: &'a Result<T, Refusal>, to_json: impl FnOnce(&'a T) -> Value) -> Result<Value, String> {
    answer.as_ref().map(to_json).map_err(Refusal::to_string)
}

async fn metrics(client: &Client, address: &str, limit: Duration) -> Result<Vec<u8>, String> {
    let channel = client.security().channel(address).map_err(|refusal| refusal.to_string())?;
    let mut replica = ReplicaClient::new(channel).max_decoding_message_size(METRICS_BYTES_MAX);
    match tokio::time::timeout(limit, replica.metrics(MetricsRequest::default())).await {
        Ok(Ok(answer)) if answer.get_ref().text.is_empty() => Err("the node has no metrics_listen".to_owned()),
        Ok(Ok(answer)) => Ok(answer.into_inner().text.into_bytes()),
        Ok(Err(status)) => Err(format!("{address}: {}", status.message())),
        Err(_) => Err(format!("{address}: no answer within {limit:.1?}")),
    }
}

/// The last 8 MiB of a file.
pub fn log_tail(path: &Path) -> Result<Vec<u8>, String> {
    let read = || -> io::Result<Vec<u8>> {
        let (mut file, mut tail) = (File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_BYTES_MAX)))?;
        file.take(LOG_BYTES_MAX).read_to_end(&mut tail)?;
        Ok(tail)
    };
    read().map_err(|error| format!("{}: {error}", path.display()))
}
