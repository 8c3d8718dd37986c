//! Helpers for tests that inject a fault under an audited load.

use std::time::Duration;

use quorate_chaos::audit::{end_offsets, read_back, PartitionOffsets};
use quorate_chaos::cluster::process::ProcessId;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::workload::{LoadSpec, LoadStats, OpenLoop};
use quorate_client::admin::TopicSpec;
use quorate_client::{Client, Reason};

use crate::common::eventually;

/// Upper bound of the gap of a single failover. It is far below the next slower mechanism, the replicas' own election
/// timeout of 12 s, so a longer gap means that failure detection did not work.
pub const MAX_GAP: Duration = Duration::from_secs(6);

pub async fn client(cluster: &Cluster) -> Client {
    cluster.client().await.expect("an observer answers")
}

/// Creates a topic with one partition unless it exists, and waits until it is healthy. Returns the end of its log.
pub async fn prepare_topic(client: &Client, topic: &str) -> PartitionOffsets {
    if let Err(refusal) = client.admin().create_topic(TopicSpec::new(topic)).await {
        assert_eq!(refusal.reason, Reason::AlreadyExists, "{refusal}");
    }
    ClusterView::new(client).wait_healthy(topic, 0).await.expect("a healthy partition");
    end_offsets(client, topic).await.expect("a leader answers")
}

/// Starts to publish `rate` records per second with a new client.
pub async fn start_load(cluster: &Cluster, topic: &str, run: u64, rate: f64) -> (OpenLoop, PartitionOffsets) {
    let client = client(cluster).await;
    let from = prepare_topic(&client, topic).await;
    let load = OpenLoop::start(&client, LoadSpec::one_producer(topic, run, 200), rate, None).await.expect("a producer");
    (load, from)
}

/// Reads the topic back, and fails unless the audit is clean.
pub async fn audit(cluster: &Cluster, topic: &str, from: &PartitionOffsets, stats: LoadStats) {
    let mut ledger = stats.ledger;
    let reached_end = read_back(&client(cluster).await, topic, from, &mut ledger).await.expect("readable");
    let (audit, findings) = ledger.close(reached_end);
    println!("{audit:?}");
    assert!(audit.is_clean() && reached_end, "{audit:?}\n{findings:?}");
    assert!(audit.acknowledged > 0);
}

/// Waits until `reached` holds for the load.
pub async fn wait_for_load(load: &OpenLoop, what: &str, reached: impl Fn(&LoadStats) -> bool) {
    eventually(what, async || {
        let stats = load.tracker.stats();
        reached(&stats).then_some(()).ok_or_else(|| format!("failures: {:?}", stats.failures))
    })
    .await;
}

/// Waits until the load has had 200 more acknowledgements.
pub async fn wait_for_acks(load: &OpenLoop) {
    let target = load.tracker.stats().ledger.acknowledged() + 200;
    wait_for_load(load, "200 more acknowledgements", |stats| stats.ledger.acknowledged() >= target).await;
}

/// The supervisor and then the node process of each of these data nodes.
pub async fn processes_of(view: &ClusterView, nodes: impl IntoIterator<Item = u64>) -> Vec<ProcessId> {
    let mut processes = Vec::new();
    for id in nodes {
        processes.push(view.supervisor(id).await.expect("a supervisor"));
        processes.push(view.pid("server", id).await.expect("a node process"));
    }
    processes
}
