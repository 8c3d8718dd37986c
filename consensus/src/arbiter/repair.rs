//! Detects lost replicas, and chooses the next step of a membership change (protocol M1, M2, M4).

use std::fmt;

use quorate_proto::control::{ChangePhase, MembershipChange, ReplicaReport, Role};
use quorate_proto::ids::{NodeId, ReplicaId};

use super::handoff::serving_leader;
use super::health::{DecisionInputs, Leader};
use crate::directory::{Node, Partition};

/// Why a replica counts as lost. The texts are the reason of its repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossReason {
    /// Its node came up with an empty disk, or an operator gave it up.
    DiskReplaced,
    /// It set itself aside: its data cannot be trusted (M3).
    Quarantined,
    /// Its log may have lost entries, and under the present leader that cannot be mended (B2).
    SuspectLog,
    /// Its node is gone, or does not report it.
    Unreachable,
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskReplaced => "its disk was replaced",
            Self::Quarantined => "its data are damaged",
            Self::SuspectLog => "its log is suspect",
            Self::Unreachable => "its node is gone",
        })
    }
}

/// What the observer leader is to do about a change that is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// Nothing now, and what is waited for.
    Wait(&'static str),
    /// The learner is promoted.
    Promote,
    /// The change is given up, and why.
    Cancel(&'static str),
    /// The leader's membership is as wanted.
    Finish,
    /// The leader is the one to be removed: it hands over first (M4), to one of these nodes.
    HandOff(Vec<NodeId>),
}

/// Its latest report, if it is fresh and its node is heard.
fn fresh_report<'a>(
    inputs: &DecisionInputs<'a>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<&'a ReplicaReport> {
    let latest = inputs.view.report(inputs.directory, partition.group, replica, node)?;
    let reachable = inputs.view.node(node).is_some_and(|view| view.session.is_some());
    let recent = inputs.now.since(latest.received_at) <= inputs.timing.max_report_age
        && !inputs.view.is_suspect(node, inputs.now);
    (reachable && recent).then_some(&latest.report)
}

/// It takes part, its log counts, and its disk takes writes.
fn is_healthy(inputs: &DecisionInputs<'_>, partition: &Partition, replica: ReplicaId, node: NodeId) -> bool {
    let is_usable = |r: &ReplicaReport| r.role != Role::Quarantined && !r.suspect_log;
    let disk = inputs.view.node(node).is_some_and(|view| view.disk_healthy(inputs.timing));
    disk && fresh_report(inputs, partition, replica, node).is_some_and(is_usable)
}

/// Why a member is not what it ought to be; `None` if it is, or if this observer alone does not hear of it.
#[must_use]
pub fn loss_reason(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<LossReason> {
    if partition.lost.contains(&replica) {
        return Some(LossReason::DiskReplaced);
    }
    if !inputs.directory.node(node).is_some_and(Node::is_live) || inputs.view.is_suspect(node, inputs.now) {
        return Some(LossReason::Unreachable);
    }
    let connected = inputs.view.node(node).is_some_and(|view| view.session.is_some());
    match fresh_report(inputs, partition, replica, node) {
        None => connected.then_some(LossReason::Unreachable),
        Some(report) if report.role == Role::Quarantined => Some(LossReason::Quarantined),
        Some(report) if report.suspect_log => Some(LossReason::SuspectLog),
        Some(_) => None,
    }
}

/// M4: a leader serves that is not this replica, and all others are healthy (or given up: B2).
///
/// # Errors
/// What stands against it.
pub fn check_removable(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    replica: ReplicaId,
) -> Result<Leader, String> {
    let Some(leader) = serving_leader(inputs, partition) else {
        return Err("no leader serves".to_owned());
    };
    let abandoned = |other: &ReplicaId| partition.sole_survivor.is_some() && partition.lost.contains(other);
    let mut others = partition.replicas.iter().filter(|(other, _)| *other != replica && !abandoned(other));
    match others.find(|(other, node)| !is_healthy(inputs, partition, *other, *node)) {
        Some((other, node)) => Err(format!("{other} on {} is not healthy either", inputs.directory.node_name(*node))),
        None => Ok(leader),
    }
}

/// Where the replacement of a member goes (M2): the same node if its disk is healthy, else a usable node in a fault
/// domain of its own, the one with the fewest replicas. None on which it is `too_full` for this partition.
#[must_use]
pub fn place_replacement(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    replica: ReplicaId,
    loss: LossReason,
    lacks_space: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let old_node = partition.node_of(replica)?;
    let usable: Vec<NodeId> = inputs
        .view
        .placement_candidates(inputs.directory, inputs.timing, inputs.now)
        .filter(|node| !lacks_space(*node))
        .collect();
    if loss != LossReason::Unreachable && usable.contains(&old_node) {
        return Some(old_node);
    }
    let fits =
        |node: &NodeId| *node != old_node && inputs.directory.check_change(partition.group, replica, *node).is_ok();
    let load = |node: &NodeId| {
        let hosts = inputs.directory.partitions().values().filter(|p| p.all_replicas().any(|(_, on)| on == *node));
        let drained = inputs.directory.node(*node).is_some_and(|node| node.draining);
        (drained, hosts.count(), *node)
    };
    usable.into_iter().filter(fits).min_by_key(load)
}

/// The next step of a change. `away`: the learner has been lost for too long.
#[must_use]
pub fn next_step(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    change: &MembershipChange,
    learner_lost: bool,
) -> ChangeStep {
    let Some(leader) = serving_leader(inputs, partition) else {
        // There may be none until the old replica is back. The next one removes a learner that no change names.
        let abandoned = change.phase == ChangePhase::Cancel;
        return if abandoned { ChangeStep::Finish } else { ChangeStep::Wait("a leader that serves") };
    };
    let report = fresh_report(inputs, partition, leader.replica, leader.node).and_then(|report| report.change.as_ref());
    let Some(report) = report.filter(|r| (r.task, r.phase) == (change.task, change.phase)) else {
        return ChangeStep::Wait("the leader to hear of the change");
    };
    match change.phase {
        ChangePhase::Learn if learner_lost => ChangeStep::Cancel("the new replica is lost"),
        ChangePhase::Learn | ChangePhase::Promote if leader.replica == change.remove => {
            let others = partition.replicas.iter().filter(|(replica, _)| *replica != change.remove);
            ChangeStep::HandOff(others.map(|(_, node)| *node).collect())
        }
        ChangePhase::Learn if !report.learners.contains(&change.add) => {
            ChangeStep::Wait("the leader to add the learner")
        }
        ChangePhase::Learn if !report.caught_up => ChangeStep::Wait("the learner to catch up"),
        ChangePhase::Learn if !is_healthy(inputs, partition, change.add, change.node) => {
            ChangeStep::Wait("the learner's node")
        }
        ChangePhase::Learn => match check_removable(inputs, partition, change.remove) {
            Ok(_) => ChangeStep::Promote,
            Err(_) => ChangeStep::Wait("the other members to be healthy"),
        },
        ChangePhase::Promote => {
            let voters = &report.voters;
            let done = voters.contains(&change.add) && !voters.contains(&change.remove) && report.outgoing.is_empty();
            if done {
                ChangeStep::Finish
            } else {
                ChangeStep::Wait("the leader to change the membership")
            }
        }
        ChangePhase::Cancel if report.learners.contains(&change.add) => {
            ChangeStep::Wait("the leader to remove the learner")
        }
        ChangePhase::Cancel => ChangeStep::Finish,
    }
}
