//! Replaces lost replicas, and drives every membership change to its end (protocol M1, M2, M4).
//!
//! ```text
//!  lost for 30 s, or requested ─► M4 checked ─► BeginChange ─► partition leader: learner, snapshot, log
//!  caught up, M4 checked again ─► AdvanceChange(Promote) ─► partition leader: joint consensus ─► FinishChange
//! ```
//! The task and its phase are stored in the directory. Only the timers are kept here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::directory::{CommandKind, Partition};
use quorate_proto::control::{ChangePhase, MembershipChange};
use quorate_proto::ids::{NodeId, RaftGroupId, ReplicaId, TaskId};
use quorate_proto::time::BootTime;

use super::elections::Elections;
use super::handoffs::Handoffs;
use crate::arbiter::{
    check_removable, loss_reason, next_step, place_replacement, ChangeStep, DecisionInputs, LossReason,
};
use crate::observer::context::Context;
use crate::observer::log::Pending;

/// No repair begins while this many changes are in progress. They share disks and network with publishing (M2).
const MAX_CONCURRENT: usize = 8;
/// A node that had no disk space for a partition is not tried again for this long.
const NO_SPACE_BACKOFF: Duration = Duration::from_secs(3_600);
/// The reason stored in a task that an operator began.
pub const REQUESTED_BY_OPERATOR: &str = "an operator asked for it";

/// The timers of lost replicas and of membership changes.
#[derive(Clone, Debug, Default)]
pub struct Repairs {
    /// How and since when each member is lost.
    lost: BTreeMap<(RaftGroupId, ReplicaId), (LossReason, BootTime)>,
    /// Since when a task's learner is lost.
    learner_lost: BTreeMap<TaskId, BootTime>,
    /// Since when the node of a task's learner is low on disk space.
    learner_low_on_space: BTreeMap<TaskId, BootTime>,
    /// When a partition was found not to fit on a node.
    no_space: BTreeMap<(RaftGroupId, NodeId), BootTime>,
    /// Partitions whose next step is proposed and not yet applied.
    proposed: BTreeSet<RaftGroupId>,
}

impl Repairs {
    /// Checks the members of every partition, and proposes the steps that are due.
    pub fn on_full_scan(&mut self, ctx: &mut Context<'_>, handoffs: &mut Handoffs, elections: &mut Elections) {
        let groups: Vec<RaftGroupId> = ctx.directory().partitions().keys().copied().collect();
        let running = ctx.directory().partitions().values().filter(|p| p.change.is_some()).count();
        // The moves of a rebalance have their own limit, and must not delay repairs.
        let running = running.saturating_sub(ctx.directory().running_moves().count());
        let mut free_slots = MAX_CONCURRENT.saturating_sub(running + self.proposed.len());
        let restarting = self.nodes_about_to_restart(&ctx.inputs());
        for group in groups {
            if self.proposed.contains(&group) {
                continue;
            }
            let inputs = ctx.inputs();
            let Some(partition) = inputs.directory.partition(group) else { continue };
            let Some(change) = partition.change else {
                // Update the timers even without a free slot, so that they keep running.
                let overdue = self.overdue_members(&inputs, partition, None);
                if free_slots > 0 {
                    if let Some(command) = self.plan_repair(&inputs, partition, overdue, &restarting) {
                        free_slots -= 1;
                        self.propose(ctx, group, command);
                    }
                }
                continue;
            };
            let task = change.task;
            let advance = |phase, why: &str| CommandKind::AdvanceChange { group, task, phase, reason: why.to_owned() };
            match self.next_step(&inputs, partition, change) {
                ChangeStep::Wait(_) => {}
                ChangeStep::Promote => self.propose(ctx, group, advance(ChangePhase::Promote, "")),
                ChangeStep::Cancel(why) => self.propose(ctx, group, advance(ChangePhase::Cancel, why)),
                ChangeStep::Finish => self.propose(ctx, group, CommandKind::FinishChange { group, task }),
                ChangeStep::HandOff(nodes) => handoffs.begin_to_any(ctx, elections, group, &nodes),
            }
        }
    }

    fn propose(&mut self, ctx: &mut Context<'_>, group: RaftGroupId, command: CommandKind) {
        if ctx.propose(command, Pending::MembershipChange(group)) {
            self.proposed.insert(group);
        }
    }

    pub fn on_proposal_settled(&mut self, group: RaftGroupId) {
        self.proposed.remove(&group);
    }

    /// Whether the partition was recently found not to fit on the node.
    pub fn lacks_space(&self, group: RaftGroupId, node: NodeId, now: BootTime) -> bool {
        self.no_space.get(&(group, node)).is_some_and(|at| now.since(*at) < NO_SPACE_BACKOFF)
    }

    /// Updates the loss timers, and returns the members that have been lost long enough to be replaced (M2).
    ///
    /// `leaving` does not count as lost, because a replica that is replaced on its own node stops reporting.
    fn overdue_members(
        &mut self,
        inputs: &DecisionInputs<'_>,
        partition: &Partition,
        leaving: Option<ReplicaId>,
    ) -> Vec<(ReplicaId, LossReason)> {
        let mut overdue = Vec::new();
        for &(replica, node) in &partition.replicas {
            let key = (partition.group, replica);
            let Some(found) = loss_reason(inputs, partition, replica, node).filter(|_| Some(replica) != leaving) else {
                self.lost.remove(&key);
                continue;
            };
            let (kind, since) = self.lost.entry(key).or_insert((found, inputs.now));
            *kind = found;
            if inputs.now.since(*since) >= inputs.timing.repair_after {
                overdue.push((replica, found));
            }
        }
        overdue
    }

    /// The first possible replacement of an overdue member. It is not placed on a `restarting` node.
    fn plan_repair(
        &self,
        inputs: &DecisionInputs<'_>,
        partition: &Partition,
        overdue: Vec<(ReplicaId, LossReason)>,
        restarting: &BTreeSet<NodeId>,
    ) -> Option<CommandKind> {
        let group = partition.group;
        let no_space = |node: NodeId| self.lacks_space(group, node, inputs.now);
        overdue.into_iter().find_map(|(remove, found)| {
            check_removable(inputs, partition, remove).ok()?;
            let node = place_replacement(inputs, partition, remove, found, no_space)
                .filter(|node| !restarting.contains(node))?;
            inputs.directory.check_change(group, remove, node).ok()?;
            Some(CommandKind::BeginChange { group, remove, node, reason: found.to_string() })
        })
    }

    /// Updates the timers of a change in progress, and returns its next step.
    fn next_step(
        &mut self,
        inputs: &DecisionInputs<'_>,
        partition: &Partition,
        change: MembershipChange,
    ) -> ChangeStep {
        let (now, timeout) = (inputs.now, inputs.timing.repair_after);
        let task = inputs.directory.task(change.task);
        let reason = task.map(|task| task.reason.as_str());
        let learning = change.phase == ChangePhase::Learn;
        // A partition has one change at a time, and a repair takes precedence over moving a healthy replica (M4).
        let other_member_overdue = !self.overdue_members(inputs, partition, Some(change.remove)).is_empty();
        let is_planned = reason == Some(REQUESTED_BY_OPERATOR) || task.is_some_and(|task| task.parent.is_some());
        let preempted = other_member_overdue && is_planned;
        // The learner is unreachable, quarantined, or has a log that the current leader never trusts (B2).
        let learner_lost = loss_reason(inputs, partition, change.add, change.node).is_some();
        // A replica that was only unreachable is kept if it returns before its replacement has caught up.
        let old = partition.replicas.iter().find(|(replica, _)| *replica == change.remove);
        let old_is_back = reason.is_some_and(|reason| reason == LossReason::Unreachable.to_string())
            && old.is_some_and(|(replica, node)| loss_reason(inputs, partition, *replica, *node).is_none());
        // The learner would use up the disk space of the other replicas on its node (B5).
        let low_on_space = !inputs.view.has_disk_space(change.node) && learning;

        let has_lasted = |holds: bool, timers: &mut BTreeMap<TaskId, BootTime>| {
            if !holds {
                timers.remove(&change.task);
            }
            holds && now.since(*timers.entry(change.task).or_insert(now)) >= timeout
        };
        let learner_overdue = has_lasted(learner_lost, &mut self.learner_lost);
        if has_lasted(low_on_space, &mut self.learner_low_on_space) {
            self.no_space.retain(|_, at| now.since(*at) < NO_SPACE_BACKOFF);
            self.no_space.insert((partition.group, change.node), now);
            ChangeStep::Cancel("the new replica's node has too little disk space")
        } else if old_is_back && learning {
            ChangeStep::Cancel("the node of the old replica is back")
        } else if partition.lost.contains(&change.add) && learning {
            ChangeStep::Cancel("the disk of the new replica was replaced")
        } else if preempted && learning {
            ChangeStep::Cancel("another member is lost and is repaired first")
        } else {
            next_step(inputs, partition, &change, learner_overdue)
        }
    }

    /// Nodes on which a change is being cancelled, or soon will be. A cancellation may restart the node. A new learner
    /// there would be interrupted and cancelled too, and this could repeat forever.
    fn nodes_about_to_restart(&self, inputs: &DecisionInputs<'_>) -> BTreeSet<NodeId> {
        // A new learner has not reported yet, and one that cannot be cancelled must not block other repairs.
        let timeout = inputs.timing.repair_after;
        let soon = timeout / 2..timeout * 2;
        let is_cancelled = |change: &MembershipChange| {
            let lost = self.learner_lost.get(&change.task).is_some_and(|at| soon.contains(&inputs.now.since(*at)));
            lost || change.phase == ChangePhase::Cancel
        };
        let changes = inputs.directory.partitions().values().filter_map(|partition| partition.change);
        changes.filter(is_cancelled).map(|change| change.node).collect()
    }
}
