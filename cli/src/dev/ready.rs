//! Waits until the cluster serves, and creates the example topic.

use std::cell::Cell;
use std::time::Duration;

use indicatif::ProgressBar;
use quorate_client::admin::{NodeDescription, NodeHealth, NodeRole, TopicDescription, TopicSpec};
use quorate_client::{Client, Reason, Refusal};

use super::setup::Setup;
use super::START_TIMEOUT;
use crate::support::error::CliError;
use crate::support::output::Output;

pub const TOPIC: &str = "orders";
pub const PARTITIONS: u32 = 3;
const POLL: Duration = Duration::from_millis(50);

/// The nodes and the example topic of a cluster that is ready.
pub struct ClusterState {
    pub nodes: Vec<NodeDescription>,
    pub topic: TopicDescription,
}

/// Waits until `expected_nodes` data nodes are up, a number that may fall meanwhile, and every
/// partition of `orders` has a leader.
pub async fn wait(setup: &Setup, expected_nodes: &Cell<u64>, output: &Output) -> Result<ClusterState, CliError> {
    let progress = Progress::new(output);
    progress.update("starting three observers");
    let builder = Client::builder().observers(setup.ports.observers()).client_id("quorate-dev").admin_tool(true);
    let builder = builder.security(setup.files.admin_security().map_err(|error| CliError::error(error.to_string()))?);
    let client = builder.connect_timeout(START_TIMEOUT).build().await?;
    let admin = client.admin();
    progress.update("starting the data nodes");
    let nodes = loop {
        match admin.list_nodes().await {
            Ok(list) => {
                let up = list
                    .nodes
                    .iter()
                    .filter(|node| node.role == NodeRole::Server && node.health == NodeHealth::Up)
                    .count() as u64;
                progress.update(&format!("{up} of {} data nodes are up", expected_nodes.get()));
                if up >= expected_nodes.get() {
                    break list.nodes;
                }
            }
            Err(refusal) => ignore_transient(refusal)?,
        }
        tokio::time::sleep(POLL).await;
    };
    progress.update(&format!("creating topic {TOPIC}"));
    loop {
        match admin.create_topic(TopicSpec::new(TOPIC).partitions(PARTITIONS)).await {
            Ok(_) => break,
            Err(refusal) if refusal.reason == Reason::AlreadyExists => break,
            Err(refusal) => ignore_transient(refusal)?,
        }
        tokio::time::sleep(POLL).await;
    }
    let topic = loop {
        match admin.describe_topic(TOPIC).await {
            Ok(topic) => {
                let led = topic.partitions.iter().filter(|p| p.leader_node.is_some()).count();
                progress.update(&format!("{led} of {PARTITIONS} partitions have a leader"));
                if led == PARTITIONS as usize {
                    break topic;
                }
            }
            Err(refusal) => ignore_transient(refusal)?,
        }
        tokio::time::sleep(POLL).await;
    };
    let nodes = admin.list_nodes().await.map(|list| list.nodes).unwrap_or(nodes);
    progress.done();
    Ok(ClusterState { nodes, topic })
}

/// Ignores the refusals that are normal while a cluster starts.
fn ignore_transient(refusal: Refusal) -> Result<(), CliError> {
    match refusal.reason {
        Reason::NotLeader
        | Reason::NoLeader
        | Reason::Busy
        | Reason::Degraded
        | Reason::Deadline
        | Reason::Unreachable
        | Reason::Fenced
        | Reason::UnknownTopic
        | Reason::RefusedUnsafe => Ok(()),
        _ => Err(refusal.into()),
    }
}

/// Shows a spinner on a terminal. Otherwise prints a line for each change.
struct Progress<'a> {
    output: &'a Output,
    bar: Option<ProgressBar>,
    last: std::cell::RefCell<String>,
}

impl<'a> Progress<'a> {
    fn new(output: &'a Output) -> Self {
        let bar = output.is_interactive().then(|| {
            let bar = ProgressBar::new_spinner();
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self { output, bar, last: std::cell::RefCell::default() }
    }

    fn update(&self, text: &str) {
        if *self.last.borrow() == text {
            return;
        }
        text.clone_into(&mut self.last.borrow_mut());
        match &self.bar {
            Some(bar) => bar.set_message(text.to_owned()),
            None => self.output.note(text),
        }
    }

    fn done(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
