//! The canary topic. It is created once, reused by later drills, and every data node leads one of its partitions.

use std::time::{Duration, Instant};

use quorate_client::admin::{PartitionDescription, TopicOptions, TopicSpec};
use quorate_client::{Client, NodeId, Reason};
use quorate_proto::limits::KEYS_MIN_FLOOR;

use super::topology::{summarise, Topology};
use super::Runner;
use crate::Error;

/// Canary topics are named `<prefix><partition count>`, so a cluster that grows gets a new one.
pub(super) const TOPIC_PREFIX: &str = "default/chaos-canary-";
/// A drill's own records must outlive the drill; they are kept for investigation afterwards.
const RETENTION: Duration = Duration::from_secs(30 * 86_400);
/// A node accepts a handoff only 30 s after its last fault (protocol H1), and a replica may have to move first.
const SETUP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(200);

/// Creates one of the drills' own topics unless it exists, and waits until this client has its routes.
pub(super) async fn ensure_topic(client: &Client, topic: &str, partitions: u32) -> Result<(), Error> {
    let options = TopicOptions::new().retention_age(Some(RETENTION)).keys_min(KEYS_MIN_FLOOR);
    match client.admin().create_topic(TopicSpec::new(topic).partitions(partitions).options(options)).await {
        Err(refusal) if refusal.reason != Reason::AlreadyExists => return Err(refusal.into()),
        _ => {}
    }
    let started = Instant::now();
    while client.partition_count(topic).is_none() && started.elapsed() < SETUP_TIMEOUT {
        tokio::time::sleep(POLL / 10).await;
    }
    Ok(())
}

/// Prepares the canary topic and returns its name. Leaders are spread as far as there are partitions.
pub(super) async fn prepare(runner: &Runner<'_>, client: &Client, partitions: u32) -> Result<String, Error> {
    let topic = format!("{TOPIC_PREFIX}{partitions}");
    ensure_topic(client, &topic, partitions).await?;
    let (started, mut announced) = (Instant::now(), false);
    loop {
        let topology = Topology::fetch(client).await?;
        let canary: Vec<&PartitionDescription> = topology.partitions_of(&topic).collect();
        let mut problems = topology.problems();
        if problems.is_empty() && !canary.is_empty() {
            let led_by = |node: Option<NodeId>| canary.iter().filter(|partition| partition.leader_node == node).count();
            let idle = topology.data_nodes().find(|node| led_by(Some(node.id)) == 0);
            let spare = canary.iter().filter(|partition| led_by(partition.leader_node) > 1);
            let hosts = |partition: &PartitionDescription, node| partition.replicas.iter().any(|r| r.node == node);
            let spare = idle.and_then(|node| spare.max_by_key(|partition| hosts(partition, node.id)));
            let Some((node, partition)) = idle.zip(spare) else { return Ok(topic) };
            if !std::mem::replace(&mut announced, true) {
                (runner.progress)(&format!("moving a canary leader to {} (up to 30 s after a fault)", node.name));
            }
            let (admin, number) = (client.admin(), partition.partition);
            if hosts(partition, node.id) {
                problems.extend(admin.handoff(&topic, number, &node.name).await.err().map(|e| e.to_string()));
            } else {
                // Fault domains decide which replica may move there; the observers refuse the others.
                for replica in &partition.replicas {
                    match admin.replace_replica(&topic, number, &replica.node_name, &node.name).await {
                        Ok(_) => break,
                        Err(refusal) => problems.push(refusal.to_string()),
                    }
                }
            }
        }
        runner.check_interrupt()?;
        if started.elapsed() > SETUP_TIMEOUT {
            return Err(Error::new(format!("{topic} has no leader on every node: {}", summarise(&problems))));
        }
        tokio::time::sleep(POLL).await;
    }
}
