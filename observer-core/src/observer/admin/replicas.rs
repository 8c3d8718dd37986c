//! Requests that begin or cancel a membership change (protocol M1, M4). `control/repairs.rs` drives the change.

use quorate_consensus::directory::CommandKind;
use quorate_proto::control::ChangePhase;
use quorate_proto::ids::{RaftGroupId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};

use super::lookup::{self, PartitionName};
use crate::arbiter::{check_removable, DecisionInputs};
use crate::observer::context::{AdminCall, Context};
use crate::observer::control::REQUESTED_BY_OPERATOR;

/// Replaces the replica on the node `from` by a new one on `to`, which may be the same node.
pub fn replace(
    ctx: &mut Context<'_>,
    call: AdminCall,
    name: PartitionName<'_>,
    from: &str,
    to: &str,
) -> Result<(), Refusal> {
    let subject = lookup::label(name);
    ctx.ensure_leading(&subject)?;
    let (inputs, directory) = (ctx.inputs(), ctx.directory());
    let partition = lookup::partition(directory, name)?;
    let (group, from, to) = (partition.group, lookup::node(directory, from)?, lookup::node(directory, to)?);
    let Some((remove, _)) = partition.replicas.iter().copied().find(|(_, node)| *node == from) else {
        let what = "that node hosts no replica of the partition";
        let action = "name one that `quorate partition describe` lists";
        return Err(Refusal::new(Reason::InvalidArgument, what, subject, action));
    };
    if let Err(what) = check_removable(&inputs, partition, remove) {
        let action = "wait until the partition is healthy (see `quorate why`), then repeat the call";
        return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, action));
    }
    if !inputs.view.placement_candidates(directory, inputs.timing, inputs.now).any(|node| node == to) {
        let what = "the target node is disconnected, draining or leaving, or its disk is failing or slow";
        return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, "choose another node"));
    }
    directory.check_change(group, remove, to)?;
    let command = CommandKind::BeginChange { group, remove, node: to, reason: REQUESTED_BY_OPERATOR.to_owned() };
    ctx.propose_admin(call, command, &subject)
}

/// Cancels a membership change whose new replica is still a learner.
pub fn cancel_task(ctx: &mut Context<'_>, call: AdminCall, id: TaskId) -> Result<(), Refusal> {
    let subject = id.to_string();
    ctx.ensure_leading(&subject)?;
    let Some(task) = ctx.directory().task(id) else {
        return Err(Refusal::new(Reason::InvalidArgument, "there is no such task", subject, "see `quorate task list`"));
    };
    if task.ended_at.is_some() || task.phase != ChangePhase::Learn {
        let what = match task.ended_at {
            Some(_) => "the task has already ended",
            None => "the task is already changing the membership, and will end shortly",
        };
        return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, "no action is needed"));
    }
    if let Some(parent) = task.parent.map(TaskId::get) {
        let what = format!("the move belongs to task {parent}, which would begin it again");
        return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, format!("run `quorate task cancel {parent}`")));
    }
    if let Some(what) = objection_to_cancelling(&ctx.inputs(), task.group) {
        let action = "wait until that partition is healthy (see `quorate why`), or let the task finish";
        return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, action));
    }
    let why = "an operator cancelled it".to_owned();
    let command = CommandKind::AdvanceChange { group: task.group, task: id, phase: ChangePhase::Cancel, reason: why };
    ctx.propose_admin(call, command, &subject)
}

/// A replica that is being replaced on its own node is closed, and only a restart of the node reopens it. All other
/// partitions must therefore be able to do without that node (M4).
fn objection_to_cancelling(inputs: &DecisionInputs<'_>, group: RaftGroupId) -> Option<String> {
    let partition = inputs.directory.partition(group)?;
    let change = partition.change?;
    let node = partition
        .node_of(change.remove)
        .filter(|node| *node == change.node && !partition.lost.contains(&change.remove))?;
    inputs.directory.partitions().values().filter(|other| other.group != group).find_map(|other| {
        let why = check_removable(inputs, other, other.replica_on(node)?).err()?;
        let label = inputs.directory.label(other.group);
        Some(format!("cancelling restarts the node, which {label} cannot spare: {why}"))
    })
}
