//! Requests that place partition leaders: handoff, pin and drain (protocol H1, H2).

use quorate_consensus::directory::{CommandKind, Directory};
use quorate_proto::ids::NodeId;
use quorate_proto::refusal::{Reason, Refusal};

use super::lookup::{self, PartitionName};
use crate::arbiter::{plan_handoff, serving_leader};
use crate::observer::context::{AdminCall, Context};
use crate::observer::control::{Controller, HandoffRequest, HANDOFF_TIMEOUT};

/// Moves a partition's leader to the node `to`. The call is answered when the handoff has succeeded or failed.
pub fn hand_off(
    ctx: &mut Context<'_>,
    call: AdminCall,
    controller: &mut Controller,
    name: PartitionName<'_>,
    to: &str,
    pin: bool,
) -> Result<(), Refusal> {
    ctx.ensure_leading(&lookup::label(name))?;
    let inputs = ctx.inputs();
    let partition = lookup::partition(inputs.directory, name)?;
    let (group, to) = (partition.group, lookup::node(inputs.directory, to)?);
    let subject = inputs.directory.label(group);
    check_stays(inputs.directory, to)?;
    if controller.handoffs().running(group).is_some() || controller.arbiter().is_pending(group) {
        let what = "another election or handoff of the partition is in progress";
        return Err(Refusal::new(Reason::Busy, what, subject, "repeat the call").retry_after(HANDOFF_TIMEOUT));
    }
    let already_leads = serving_leader(&inputs, partition).is_some_and(|leader| leader.node == to);
    if already_leads && pin && partition.pinned_node != Some(to) {
        return ctx.propose_admin(call, CommandKind::SetPin { group, node: Some(to) }, &subject);
    }
    let permit = plan_handoff(&inputs, partition, to)?;
    // The leadership may move even if this observer fails before the handoff ends.
    ctx.record_start(call, "the handoff has begun", &subject)?;
    ctx.describe_effect(call, "the handoff is complete".to_owned());
    controller.begin_handoff(ctx, (permit, to), HandoffRequest { call, pin });
    Ok(())
}

pub fn unpin(ctx: &mut Context<'_>, call: AdminCall, name: PartitionName<'_>) -> Result<(), Refusal> {
    let subject = lookup::label(name);
    ctx.ensure_leading(&subject)?;
    let group = lookup::partition(ctx.directory(), name)?.group;
    ctx.propose_admin(call, CommandKind::SetPin { group, node: None }, &subject)
}

/// Starts or ends the drain of a node. The call is answered before the leaders have moved.
pub fn drain(ctx: &mut Context<'_>, call: AdminCall, name: &str, draining: bool) -> Result<(), Refusal> {
    ctx.ensure_leading(name)?;
    let node = lookup::node(ctx.directory(), name)?;
    if !draining {
        check_stays(ctx.directory(), node)?;
    }
    ctx.propose_admin(call, CommandKind::SetDraining { node, draining }, name)
}

/// A node that is being removed must not get leaders.
fn check_stays(directory: &Directory, node: NodeId) -> Result<(), Refusal> {
    let Some(removal) = directory.scaling().running().filter(|task| task.leaving.contains(&node)) else {
        return Ok(());
    };
    let action = format!("to keep it, run `quorate task cancel {}`", removal.id.get());
    Err(Refusal::new(Reason::RefusedUnsafe, "the node is being removed", directory.node_name(node), action))
}
