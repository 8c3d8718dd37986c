//! Detects lost replicas, and chooses the next step of a membership change (protocol M1, M2, M4).

use std::fmt;

use quorate_consensus::directory::{Node, Partition};
use quorate_proto::control::{ChangePhase, MembershipChange, ReplicaReport, Role};
use quorate_proto::ids::{NodeId, ReplicaId};

use super::handoff::serving_leader;
use super::health::{DecisionInputs, Leader};

/// Why a replica counts as lost. The `Display` text is stored as the reason of the repair task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossReason {
    /// Its node started with an empty disk, or an operator abandoned the replica.
    DiskReplaced,
    /// It is quarantined, because its data cannot be trusted (protocol M3).
    Quarantined,
    /// Its log may have lost entries, which the current leader cannot restore (B2).
    SuspectLog,
    /// Its node is gone, or does not report it.
    Unreachable,
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskReplaced => "its disk was replaced",
            Self::Quarantined => "its data is damaged",
            Self::SuspectLog => "its log is suspect",
            Self::Unreachable => "its node is gone",
        })
    }
}

/// The observer leader's next step in a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// Wait. The text names what the change is waiting for.
    Wait(&'static str),
    /// Promote the learner.
    Promote,
    /// Cancel the change for the given reason.
    Cancel(&'static str),
    /// Finish the change, because the leader reports the intended membership.
    Finish,
    /// Hand off to one of these nodes first, because the leader is the replica to be removed (protocol M4).
    HandOff(Vec<NodeId>),
}

/// The replica's latest report, if it is fresh and its node is connected.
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

/// Whether the replica reports, has a trusted log, and has a working disk.
fn is_healthy(inputs: &DecisionInputs<'_>, partition: &Partition, replica: ReplicaId, node: NodeId) -> bool {
    let is_usable = |r: &ReplicaReport| r.role != Role::Quarantined && !r.suspect_log;
    let disk = inputs.view.node(node).is_some_and(|view| view.disk_healthy(inputs.timing));
    disk && fresh_report(inputs, partition, replica, node).is_some_and(is_usable)
}

/// Why a member counts as lost. `None` if it is healthy, or if only this observer has no contact with it.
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

/// Checks that `replica` may be removed (protocol M4), and returns the leader. A leader must serve, and all other
/// members must be healthy or abandoned by break-glass (B2).
///
/// # Errors
/// The reason why the replica may not be removed.
pub fn check_removable(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    replica: ReplicaId,
) -> Result<Leader, String> {
    let Some(leader) = serving_leader(inputs, partition) else {
        return Err("the partition has no serving leader".to_owned());
    };
    let abandoned = |other: &ReplicaId| partition.sole_survivor.is_some() && partition.lost.contains(other);
    let mut others = partition.replicas.iter().filter(|(other, _)| *other != replica && !abandoned(other));
    match others.find(|(other, node)| !is_healthy(inputs, partition, *other, *node)) {
        Some((other, node)) => Err(format!("{other} on {} is not healthy either", inputs.directory.node_name(*node))),
        None => Ok(leader),
    }
}

/// Chooses the node for a replacement (protocol M2). It is the same node if that is healthy, or else the usable node
/// with the fewest replicas in a separate fault domain. Nodes for which `lacks_space` is true are excluded.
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

/// The next step of a change. `learner_lost` is true if the learner has been lost for too long.
#[must_use]
pub fn next_step(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    change: &MembershipChange,
    learner_lost: bool,
) -> ChangeStep {
    let Some(leader) = serving_leader(inputs, partition) else {
        // There may be no leader until the old replica is back. The next leader removes a learner that no change names.
        let abandoned = change.phase == ChangePhase::Cancel;
        return if abandoned { ChangeStep::Finish } else { ChangeStep::Wait("a serving leader") };
    };
    let report = fresh_report(inputs, partition, leader.replica, leader.node).and_then(|report| report.change.as_ref());
    let Some(report) = report.filter(|r| (r.task, r.phase) == (change.task, change.phase)) else {
        return ChangeStep::Wait("the leader to receive the change");
    };
    match change.phase {
        ChangePhase::Learn if learner_lost => ChangeStep::Cancel("the new replica is lost"),
        ChangePhase::Learn | ChangePhase::Promote if leader.replica == change.remove => {
            let others = partition.replicas.iter().filter(|(replica, _)| *replica != change.remove);
            let mut nodes: Vec<NodeId> = others.map(|(_, node)| *node).collect();
            nodes.sort_by_key(|node| inputs.directory.scaling().is_leaving(*node));
            ChangeStep::HandOff(nodes)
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
