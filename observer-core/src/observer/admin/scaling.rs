//! Requests that begin or cancel a rebalance or a removal of nodes (protocol M6). `control/scaling` drives the task.

use std::collections::BTreeSet;

use quorate_consensus::directory::{CommandKind, Partition, ScalingCommand, REPLICATION_FACTOR};
use quorate_proto::ids::{NodeId, ReplicaId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::lookup;
use crate::arbiter::{loss_reason, DecisionInputs};
use crate::balance::{active_nodes, unavailable_node};
use crate::observer::context::{AdminCall, Context, SharedState};

/// A refusal names at most this many partitions.
const LISTED_PARTITIONS_MAX: usize = 20;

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
    check_movable(&state.inputs_at(now), &leaving)?;
    Ok(leaving)
}

/// Refuses a removal that would wait for ever. A replica moves only while the other members are healthy (M4), so its
/// partition needs a majority, and enough healthy nodes to repair every lost member.
fn check_movable(inputs: &DecisionInputs<'_>, leaving: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    let directory = inputs.directory;
    let active = active_nodes(inputs);
    let healthy = |partition: &Partition| -> Vec<NodeId> {
        let is_healthy = |(replica, node): &&(ReplicaId, NodeId)| match partition.lease {
            Some(_) => loss_reason(inputs, partition, *replica, *node).is_none(),
            // A new partition may not be reported yet.
            None => {
                directory.node(*node).is_some_and(|known| known.is_live()) && !inputs.view.is_suspect(*node, inputs.now)
            }
        };
        partition.replicas.iter().filter(is_healthy).map(|(_, node)| *node).collect()
    };
    let lacks_majority = |partition: &Partition| healthy(partition).len() < partition.majority();
    let lacks_nodes = |partition: &Partition| {
        let staying = active.iter().copied().chain(healthy(partition)).filter(|node| !leaving.contains(node));
        let domains = staying.filter_map(|node| Some(&directory.node(node)?.registration.fault_domain));
        domains.collect::<BTreeSet<_>>().len() < REPLICATION_FACTOR
    };
    let refuse_if = |is_stuck: &dyn Fn(&Partition) -> bool, problem: &str, action: &str| {
        let moving =
            directory.partitions().values().filter(|p| p.replicas.iter().any(|(_, node)| leaving.contains(node)));
        let stuck: Vec<_> = moving.filter(|partition| is_stuck(partition)).collect();
        if stuck.is_empty() {
            return Ok(());
        }
        let label = |partition: &&Partition| {
            directory.label(partition.group) + if directory.is_deleted(partition.group) { " (deleted)" } else { "" }
        };
        let labels: Vec<String> = stuck.iter().take(LISTED_PARTITIONS_MAX).map(label).collect();
        let more = if stuck.len() > labels.len() { ", and more" } else { "" };
        let what =
            format!("the removal could not finish, because {problem} ({}): {}{more}", stuck.len(), labels.join(", "));
        Err(Refusal::new(Reason::RefusedUnsafe, what, directory.scaling_subject(leaving), action))
    };
    refuse_if(
        &lacks_majority,
        "partitions on these nodes have no healthy majority",
        "keep the nodes' disks, which may hold the only copies of records; start the nodes again, or follow \
         docs/runbooks/needs-operator.md; `quorate topic purge` removes a deleted topic",
    )?;
    refuse_if(
        &lacks_nodes,
        "too few healthy nodes in different fault domains would remain for some partitions",
        "keep the nodes' disks; see `quorate node list`, and start, undrain or add a node first",
    )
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
