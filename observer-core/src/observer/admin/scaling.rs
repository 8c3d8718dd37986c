//! Requests that begin or cancel a rebalance or a removal of nodes (protocol M6). `control/scaling` drives the task.

use std::collections::BTreeSet;

use quorate_consensus::directory::{CommandKind, ScalingCommand};
use quorate_proto::ids::{NodeId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::lookup;
use crate::balance::unavailable_node;
use crate::observer::context::{AdminCall, Context, SharedState};

/// Checks that a task may begin, and returns the nodes that it removes. `remove` is empty for a rebalance.
pub fn check(state: &SharedState, now: BootTime, remove: &[String]) -> Result<BTreeSet<NodeId>, Refusal> {
    state.ensure_leading("the cluster")?;
    let directory = state.directory();
    let leaving = remove.iter().map(|name| lookup::node(directory, name)).collect::<Result<BTreeSet<_>, _>>()?;
    directory.check_scaling(&leaving)?;
    if let Some(node) = unavailable_node(&state.inputs_at(now)).filter(|_| leaving.is_empty()) {
        let what = "the node is down, is short of disk space or has slow links, so it cannot take its share";
        let action = "repair it, remove it, or leave it out with `quorate node drain`";
        return Err(Refusal::new(Reason::RefusedUnsafe, what, directory.node_name(node), action));
    }
    Ok(leaving)
}

pub fn begin(ctx: &mut Context<'_>, call: AdminCall, remove: &[String], planned_moves: u32) -> Result<(), Refusal> {
    let leaving = check(ctx, ctx.now, remove)?;
    let subject = ctx.directory().scaling_subject(&leaving);
    ctx.describe_effect(call, format!("a task has begun; replicas to move: {planned_moves}"));
    ctx.propose_admin(call, CommandKind::Scaling(ScalingCommand::Begin { leaving, planned_moves }), &subject)
}

pub fn cancel(ctx: &mut Context<'_>, call: AdminCall, id: TaskId) -> Result<(), Refusal> {
    let subject = id.to_string();
    ctx.ensure_leading(&subject)?;
    if ctx.directory().scaling().running().is_none_or(|task| task.id != id) {
        return Err(Refusal::new(Reason::RefusedUnsafe, "the task has already ended", subject, "no action is needed"));
    }
    ctx.propose_admin(call, CommandKind::Scaling(ScalingCommand::Cancel(id)), &subject)
}
