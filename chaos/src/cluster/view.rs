//! Queries the observers about a cluster's nodes and partitions.

use std::time::Instant;

use quorate_client::admin::{NodeDescription, NodeHealth, NodeRole, PartitionDescription, ReplicaState};
use quorate_client::{Client, PartitionNo};

use super::{POLL, WAIT_TIMEOUT};
use crate::cluster::process::ProcessId;
use crate::Error;

/// A process on this host.
#[derive(Clone, Debug)]
pub struct LocalProcess {
    /// `server`, `supervisor`, `observer` or `client`.
    pub role: &'static str,
    /// A name such as `node-2`.
    pub name: String,
    /// Its ID.
    pub pid: ProcessId,
}

/// The observers' view of a running cluster.
#[derive(Clone, Debug)]
pub struct ClusterView {
    client: Client,
}

impl ClusterView {
    /// Uses this client for all queries.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone() }
    }

    /// All nodes.
    ///
    /// # Errors
    /// The observers do not answer.
    pub async fn nodes(&self) -> Result<Vec<NodeDescription>, Error> {
        let list = self.client.admin().list_nodes().await.map_err(|r| Error::new(format!("cannot list nodes: {r}")))?;
        Ok(list.nodes)
    }

    /// A node's process on this host. Waits until the observers know its ID, which takes a moment after a start.
    ///
    /// # Errors
    /// The node is unknown, runs on another host, or has no known process within 60 s.
    pub async fn pid(&self, role: &str, id: u64) -> Result<ProcessId, Error> {
        let started = Instant::now();
        loop {
            let nodes = self.nodes().await?;
            let node = nodes.iter().find(|node| node.role.as_str() == role && node.id.get() == id);
            match node.map(|node| node.pid) {
                Some(pid) if pid != 0 => {
                    let process = ProcessId(pid);
                    if process.is_alive() && !process.runs_subcommand(role) {
                        return Err(Error::new(format!(
                            "{process} is not a local {role}: {role} {id} runs on another host"
                        )));
                    }
                    return Ok(process);
                }
                None => return Err(Error::new(format!("there is no {role} {id}"))),
                Some(_) if started.elapsed() > WAIT_TIMEOUT => {
                    return Err(Error::new(format!("the observers know no process ID of {role} {id}: {node:?}")));
                }
                Some(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// The supervisor of a data node's process: its parent.
    ///
    /// # Errors
    /// The process is gone.
    pub async fn supervisor(&self, id: u64) -> Result<ProcessId, Error> {
        let node = self.pid("server", id).await?;
        supervisor_of(node).ok_or_else(|| Error::new(format!("node {id} ({node}) has no supervisor as its parent")))
    }

    /// Every process of the cluster on this host.
    ///
    /// # Errors
    /// The observers do not answer.
    pub async fn processes(&self) -> Result<Vec<LocalProcess>, Error> {
        let mut all = Vec::new();
        for node in self.nodes().await? {
            let pid = ProcessId(node.pid);
            if !pid.is_alive() || !pid.runs_subcommand(node.role.as_str()) {
                continue;
            }
            let server = node.role == NodeRole::Server;
            if let Some(pid) = supervisor_of(pid).filter(|_| server) {
                all.push(LocalProcess { role: "supervisor", name: format!("{}-supervisor", node.name), pid });
            }
            all.push(LocalProcess { role: if server { "server" } else { "observer" }, name: node.name, pid });
        }
        Ok(all)
    }

    /// Describes one partition.
    ///
    /// # Errors
    /// The observers do not answer.
    pub async fn partition(&self, topic: &str, partition: u32) -> Result<PartitionDescription, Error> {
        self.client
            .admin()
            .describe_partition(topic, PartitionNo(partition))
            .await
            .map_err(|r| Error::new(format!("cannot describe {topic}/{partition}: {r}")))
    }

    /// Waits until a partition has a leader, and returns its node ID.
    ///
    /// # Errors
    /// There is no leader within 60 s.
    pub async fn leader(&self, topic: &str, partition: u32) -> Result<u64, Error> {
        let found = self.wait(topic, partition, "a leader", |d| d.leader_node.is_some()).await?;
        Ok(found.leader_id())
    }

    /// Waits until every replica of a partition has caught up with its leader, and every node is up.
    ///
    /// # Errors
    /// One of these conditions was not met within 60 s.
    pub async fn wait_healthy(&self, topic: &str, partition: u32) -> Result<PartitionDescription, Error> {
        let healthy = |d: &PartitionDescription| {
            let has_leader = d.replicas.iter().filter(|r| r.state == ReplicaState::Leader).count() == 1;
            let all_replicating =
                d.replicas.iter().all(|r| r.state == ReplicaState::Leader || r.state == ReplicaState::Follower);
            // Reports are up to one heartbeat old, so a busy partition's followers seem a little behind.
            has_leader && all_replicating && d.authoritative && d.replicas.iter().all(|r| r.lag < 5_000)
        };
        let started = Instant::now();
        // A replica that has just returned may have little lag, and still not have heard from this leader.
        let (mut term, mut leader_index) = (0, u64::MAX);
        let found = loop {
            let found = self.wait(topic, partition, "three healthy replicas", healthy).await?;
            if found.term != term {
                let leader = found.replicas.iter().find(|r| r.state == ReplicaState::Leader);
                (term, leader_index) = (found.term, leader.map_or(0, |leader| leader.last_index));
            } else if found.replicas.iter().all(|r| r.last_index >= leader_index) {
                break found;
            }
            if started.elapsed() > WAIT_TIMEOUT {
                return Err(Error::new(format!("a replica of {topic}/{partition} does not catch up: {found:?}")));
            }
            tokio::time::sleep(POLL).await;
        };
        let started = Instant::now();
        loop {
            let nodes = self.nodes().await?;
            if nodes.iter().all(|node| node.health == NodeHealth::Up) {
                return Ok(found);
            }
            if started.elapsed() > WAIT_TIMEOUT {
                return Err(Error::new(format!("not every node is up: {nodes:?}")));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn wait(
        &self,
        topic: &str,
        partition: u32,
        what: &str,
        reached: impl Fn(&PartitionDescription) -> bool,
    ) -> Result<PartitionDescription, Error> {
        let started = Instant::now();
        loop {
            let last = self.partition(topic, partition).await;
            match last {
                Ok(description) if reached(&description) => return Ok(description),
                _ if started.elapsed() > WAIT_TIMEOUT => {
                    return Err(Error::new(format!("{topic}/{partition} does not have {what}: {last:?}")));
                }
                _ => tokio::time::sleep(POLL).await,
            }
        }
    }
}

/// The parent of a node's process, if it runs the same executable. An orphaned node has no supervisor.
pub(crate) fn supervisor_of(node: ProcessId) -> Option<ProcessId> {
    let program = |pid: ProcessId| std::fs::read_link(format!("/proc/{}/exe", pid.0)).ok();
    let parent = node.stat().ok()?.parent;
    (program(parent)? == program(node)?).then_some(parent)
}
