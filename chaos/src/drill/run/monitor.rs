//! Samples the observers' view of the nodes and of the canary topic during a drill, and logs what changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_client::admin::{NodeDescription, NodeHealth, PartitionDescription};
use quorate_client::Client;
use tokio::task::JoinHandle;

use super::diagnostics::WhySample;
use super::topology::Topology;
use crate::workload::LoadTracker;

const INTERVAL: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_EVENTS: usize = 100_000;

/// A change in the observers' view of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// It is no longer `up`. Holds its health.
    Down(String),
    /// It runs in a new process. Holds the old and the new process ID.
    Restarted(u32, u32),
    /// It reports this problem with its disk.
    Disk(String),
    /// Its replica of this canary partition is a new one.
    ReplicaReplaced(u32),
}

/// The sampling task. It ends when this is dropped.
pub(super) struct Monitor {
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    nodes: BTreeMap<String, NodeDescription>,
    down_since: BTreeMap<String, Instant>,
    /// Replica ID by node name and partition number.
    replicas: BTreeMap<(String, u32), u64>,
    events: Vec<(Instant, String, Change)>,
    why_samples: Vec<WhySample>,
}

impl Monitor {
    pub(super) fn start(client: &Client, topic: &str, baseline: &Topology, load: LoadTracker) -> Self {
        let mut state = State::default();
        state.observe_nodes(baseline.nodes.clone());
        baseline.partitions_of(topic).for_each(|partition| state.observe_partition(partition));
        let state = Arc::new(Mutex::new(state));
        let (admin, topic, shared) = (client.admin().timeout(CALL_TIMEOUT), topic.to_owned(), Arc::clone(&state));
        let task = tokio::spawn(async move {
            loop {
                // Observers may be victims themselves. A sample that fails is skipped.
                if let Ok(list) = admin.list_nodes().await {
                    shared.lock().observe_nodes(list.nodes);
                }
                if let Ok(topic) = admin.describe_topic(&topic).await {
                    topic.partitions.iter().for_each(|partition| shared.lock().observe_partition(partition));
                }
                let sent_at = load.now();
                if let Ok(answer) = admin.explain_topic(&topic).await {
                    let samples = &mut shared.lock().why_samples;
                    samples.extend(WhySample::new(sent_at..load.now(), &answer).filter(|_| samples.len() < MAX_EVENTS));
                }
                tokio::time::sleep(INTERVAL).await;
            }
        });
        Self { state, task }
    }

    /// The changes of one node since an instant, oldest first.
    pub(super) fn changes(&self, node: &str, since: Instant) -> Vec<Change> {
        let state = self.state.lock();
        let events = state.events.iter().filter(|(at, name, _)| *at >= since && name == node);
        events.map(|(_, _, change)| change.clone()).collect()
    }

    /// Every answer of `why` so far.
    pub(super) fn why_samples(&self) -> Vec<WhySample> {
        self.state.lock().why_samples.clone()
    }

    /// Names of the nodes that have not been `up` for at least this long.
    pub(super) fn down_for(&self, duration: Duration) -> Vec<String> {
        let state = self.state.lock();
        state.down_since.iter().filter(|(_, since)| since.elapsed() >= duration).map(|(name, _)| name.clone()).collect()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl State {
    fn observe_nodes(&mut self, nodes: Vec<NodeDescription>) {
        for mut node in nodes {
            if node.health == NodeHealth::Up {
                self.down_since.remove(&node.name);
            } else if !self.down_since.contains_key(&node.name) {
                self.down_since.insert(node.name.clone(), Instant::now());
                self.log(&node.name, Change::Down(node.health.to_string()));
            }
            if let Some(old) = self.nodes.remove(&node.name) {
                // An observer that has just started knows nothing about the other processes yet.
                if node.pid == 0 {
                    (node.pid, node.incarnation) = (old.pid, old.incarnation);
                }
                // In a container the process ID is always the same; after a wiped disk the incarnation may be.
                if old.pid != 0 && (node.pid, node.incarnation) != (old.pid, old.incarnation) {
                    self.log(&node.name, Change::Restarted(old.pid, node.pid));
                }
                if let Some(problem) = node.disk_problem().filter(|_| node.disk != old.disk) {
                    self.log(&node.name, Change::Disk(problem.to_owned()));
                }
            }
            self.nodes.insert(node.name.clone(), node);
        }
    }

    fn observe_partition(&mut self, partition: &PartitionDescription) {
        for replica in &partition.replicas {
            let newest =
                self.replicas.entry((replica.node_name.clone(), partition.partition.get())).or_insert(replica.replica);
            if replica.replica > *newest {
                *newest = replica.replica;
                self.log(&replica.node_name, Change::ReplicaReplaced(partition.partition.get()));
            }
        }
    }

    fn log(&mut self, node: &str, change: Change) {
        if self.events.len() < MAX_EVENTS {
            self.events.push((Instant::now(), node.to_owned(), change));
        }
    }
}
