//! `quorate cluster health`: one verdict on the whole cluster, for people and for scripts.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::admin::{
    ExplainReport, GroupStatus, NodeDescription, NodeHealth, NodeRole, PartitionDescription, PartitionState,
};
use quorate_client::{Client, Reason};
use quorate_ops::health::problems;
use serde::Serialize;
use serde_json::{json, Value};

use crate::commands::why::all_is_served;
use crate::support::connect::builder;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output, Text};
use crate::support::time::parse_duration;

/// The cluster counts as unavailable if connecting, or a call, takes longer than this.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two checks with `--wait`.
const POLL: Duration = Duration::from_millis(500);
/// The text lists this many problems. The JSON output has all of them.
const PROBLEMS_SHOWN: usize = 10;
/// Each partition has this many replicas, on different data nodes.
const DATA_NODES_MIN: usize = 3;
const OBSERVERS_LOST: &str = "docs/runbooks/observers-lost.md";
const OBJECT_STORE_UNAVAILABLE: &str = "docs/runbooks/object-store-unavailable.md";
const OBJECT_DAMAGED: &str = "docs/runbooks/object-damaged.md";
const GROUP_LAGGING: &str = "docs/runbooks/group-lagging.md";

#[derive(Debug, Args)]
#[command(after_help = "\
The exit code is 0 if the cluster is healthy, and 10 if it is degraded or
unavailable. A degraded cluster serves all partitions, but it may not be safe to
stop a process. A drained node counts as a problem. A group that has lost records
to retention is a warning, which does not change the exit code.

Examples:
  quorate cluster health
  quorate cluster health --wait 5m --output json")]
pub struct HealthArgs {
    /// Check again until the cluster is healthy, for at most this time
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Healthy,
    /// All partitions are served, but there is a problem.
    Degraded,
    /// A partition is not served, or the observers do not answer.
    Unavailable,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Count {
    up: usize,
    total: usize,
}

/// The verdict and its reasons. The counts are `None` if the observers did not answer.
#[derive(Debug, Serialize)]
pub struct Health {
    status: Status,
    data_nodes: Option<Count>,
    observers: Option<Count>,
    partitions: Option<Count>,
    problems: Vec<String>,
    /// Faults of applications. They must not hold up maintenance, so they do not change `status`.
    warnings: Vec<String>,
    runbooks: BTreeSet<String>,
}

impl Health {
    /// Combines the checks that precede a drill with the findings of `quorate why`.
    pub fn judge(nodes: &[NodeDescription], partitions: &[PartitionDescription], why: &ExplainReport) -> Self {
        let mut problems = problems(nodes, partitions);
        let mut runbooks = BTreeSet::new();
        for explanation in why.explanations.iter().filter(|explanation| explanation.state != PartitionState::Serving) {
            let subject = format!("{}/{}: ", explanation.topic, explanation.partition.get());
            if !problems.iter().any(|problem| problem.starts_with(&subject)) {
                problems.push(subject + &explanation.state.as_str().replace('_', " "));
            }
            runbooks.extend(explanation.runbook.clone());
            runbooks.extend(explanation.remarks.iter().filter_map(|remark| remark.runbook.clone()));
        }
        problems.extend(why.remarks.iter().map(|remark| remark.text.clone()));
        runbooks.extend(why.remarks.iter().filter_map(|remark| remark.runbook.clone()));
        let failing = partitions.iter().filter_map(|partition| partition.tiering.as_ref());
        let failing = failing.filter_map(|status| Some((status.error.as_ref()?, status.damaged)));
        for (error, damaged) in failing.collect::<BTreeSet<_>>() {
            problems.push(format!("tiered storage: {error}"));
            runbooks.insert(if damaged { OBJECT_DAMAGED } else { OBJECT_STORE_UNAVAILABLE }.to_owned());
        }

        let count = |role: NodeRole| {
            let of_role = nodes.iter().filter(|node| node.role == role);
            Count { up: of_role.clone().filter(|node| node.health == NodeHealth::Up).count(), total: of_role.count() }
        };
        // The observers know a data node only after its first start.
        let data_nodes = count(NodeRole::Server);
        if data_nodes.total < DATA_NODES_MIN {
            problems
                .push(format!("a topic needs {DATA_NODES_MIN} data nodes, but the cluster has {}", data_nodes.total));
        }
        let status = match (all_is_served(why), problems.is_empty()) {
            (false, _) => Status::Unavailable,
            (true, false) => Status::Degraded,
            (true, true) => Status::Healthy,
        };
        Self {
            status,
            data_nodes: Some(data_nodes),
            observers: Some(count(NodeRole::Observer)),
            partitions: Some(Count { up: why.serving as usize, total: why.partitions as usize }),
            problems,
            warnings: Vec::new(),
            runbooks,
        }
    }

    fn warn_of_deleted_records(&mut self, groups: &[GroupStatus]) {
        for group in groups {
            let progress = group.partitions.iter().filter_map(|partition| partition.progress.as_ref().ok());
            let deleted: u64 = progress.map(|progress| progress.deleted_unread).sum();
            if deleted > 0 {
                let records = plural(deleted, "unacknowledged record");
                self.warnings.push(format!("group {}: retention has deleted {records}", group.description.name));
                self.runbooks.insert(GROUP_LAGGING.to_owned());
            }
        }
    }

    fn unreachable(error: &CliError) -> Self {
        // The last line of a connection error is advice for a developer's machine.
        let problems = error.message().lines().filter(|line| !line.contains("`quorate dev`"));
        Self {
            status: Status::Unavailable,
            data_nodes: None,
            observers: None,
            partitions: None,
            problems: problems.map(|line| line.trim().to_owned()).collect(),
            warnings: Vec::new(),
            runbooks: BTreeSet::from([OBSERVERS_LOST.to_owned()]),
        }
    }

    pub fn to_json(&self) -> Value {
        let mut value = json!(self);
        value["schema"] = "quorate.health.v1".into();
        value
    }

    fn to_text(&self) -> Text {
        let mut text = Text::default();
        text.line(match (self.status, self.partitions) {
            (Status::Healthy, _) => "The cluster is healthy.",
            (Status::Degraded, _) => "The cluster is degraded, but all partitions are served.",
            (Status::Unavailable, Some(_)) => "The cluster is unavailable, in whole or in part.",
            (Status::Unavailable, None) => "The cluster is unavailable: the observers do not answer.",
        });
        let counts = [
            ("data nodes", self.data_nodes, "up"),
            ("observers", self.observers, "up"),
            ("partitions", self.partitions, "served"),
        ];
        for (label, count, state) in counts {
            if let Some(Count { up, total }) = count {
                text.field(label, &format!("{up} of {total} {state}"));
            }
        }
        for (heading, items) in [("Problems:", &self.problems), ("Warnings:", &self.warnings)] {
            if !items.is_empty() {
                text.line(heading);
            }
            items.iter().take(PROBLEMS_SHOWN).for_each(|item| text.item(item));
            if let Some(more @ 1..) = items.len().checked_sub(PROBLEMS_SHOWN) {
                text.item(&format!("and {more} more"));
            }
        }
        if self.status != Status::Healthy && self.partitions.is_some() {
            text.line("`quorate why` explains the state of each partition.");
        }
        self.runbooks.iter().for_each(|runbook| text.line(&format!("Runbook: {runbook}")));
        text
    }
}

pub async fn run(args: &HealthArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let (started, mut client) = (Instant::now(), None);
    let health = loop {
        let health = match check(&mut client, global).await {
            Ok(health) => health,
            Err(error) if error.is_retryable() || error.has_reason(Reason::Deadline) => Health::unreachable(&error),
            Err(error) => return Err(error),
        };
        let may_wait = args.wait.is_some_and(|wait| started.elapsed() < wait)
            && global.time_left().is_none_or(|left| left > 2 * POLL);
        if health.status == Status::Healthy || !may_wait {
            break health;
        }
        output.progress(&format!("waiting for {} to end", plural(health.problems.len(), "problem")));
        tokio::time::sleep(POLL).await;
    };
    output.progress("");
    output.result(|| health.to_json(), || health.to_text());
    Ok(if health.status == Status::Healthy { Exit::Ok } else { Exit::Unhealthy }.into())
}

/// Connects unless an earlier check has.
async fn check(client: &mut Option<Client>, global: &GlobalArgs) -> Result<Health, CliError> {
    let limit = || global.time_left().map_or(CALL_TIMEOUT, |left| left.min(CALL_TIMEOUT));
    let client = match client {
        Some(client) => client,
        None => client.insert(builder(global)?.connect_timeout(limit()).build().await?),
    };
    let admin = client.admin().timeout(limit());
    let (nodes, topics, why) = tokio::try_join!(admin.list_nodes(), admin.list_topics(), admin.explain_cluster())?;
    let partitions: Vec<_> = topics.topics.into_iter().flat_map(|topic| topic.partitions).collect();
    let mut health = Health::judge(&nodes.nodes, &partitions, &why);
    // The partitions must answer this themselves, which would take long during an outage.
    if health.status == Status::Healthy {
        let groups = client.admin().deadline(Instant::now() + limit()).describe_groups().await;
        match groups {
            Ok(groups) => health.warn_of_deleted_records(&groups),
            Err(refusal) => health.warnings.push(format!("the consumer groups were not checked: {}", refusal.message)),
        }
    }
    Ok(health)
}

#[cfg(test)]
mod tests {
    use quorate_client::admin::{DiskState, Explanation, NodeStatus};
    use quorate_client::filled;

    use super::*;

    fn nodes(data_nodes: usize) -> Vec<NodeDescription> {
        let up = filled!(NodeDescription {
            role: NodeRole::Server,
            health: NodeHealth::Up,
            state: NodeStatus::Active,
            disk: DiskState::Healthy
        });
        let observer = filled!(NodeDescription { role: NodeRole::Observer, state: NodeStatus::Leader, ..up.clone() });
        [vec![observer], vec![up; data_nodes]].concat()
    }

    #[test]
    fn a_new_cluster_is_healthy_once_three_data_nodes_have_joined() {
        let why = filled!(ExplainReport { authoritative: true });
        let status = |data_nodes| Health::judge(&nodes(data_nodes), &[], &why).status;
        assert_eq!([status(2), status(3)], [Status::Degraded, Status::Healthy]);
    }

    #[test]
    fn a_stall_that_only_why_reports_makes_the_cluster_unavailable() {
        let stalled = filled!(Explanation { topic: "orders".into(), state: PartitionState::Stalled });
        let why = filled!(ExplainReport { partitions: 1, explanations: vec![stalled] });
        let health = Health::judge(&nodes(3), &[], &why);
        assert_eq!((health.status, health.problems), (Status::Unavailable, vec!["orders/0: stalled".to_owned()]));
    }

    #[test]
    fn a_state_that_this_version_does_not_know_is_not_healthy() {
        let edits: [fn(&mut NodeDescription); 3] = [
            |node| node.health = NodeHealth::Unknown,
            |node| node.state = NodeStatus::Unknown,
            |node| node.disk = DiskState::Unknown,
        ];
        for edit in edits {
            let mut nodes = nodes(3);
            edit(&mut nodes[1]);
            let why = filled!(ExplainReport { authoritative: true });
            assert_eq!(Health::judge(&nodes, &[], &why).status, Status::Degraded, "{nodes:?}");
        }
    }
}
