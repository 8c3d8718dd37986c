//! Describes tasks to operators: membership changes, rebalances and removals of nodes.

use quorate_consensus::directory::{ScalingTask, Task};
use quorate_host::security::Access;
use quorate_observer_core::observer::ObserverCore;
use quorate_proto::access::{Resource, Right};
use quorate_proto::control::ChangePhase;
use quorate_proto::ids::{NodeId, ReplicaId, TaskId};
use quorate_proto::time::BootTime;
use quorate_proto::v1::{self, TaskKind, TaskState};

/// The newest `limit` tasks that the caller may describe, newest last. A rebalance has a move for every replica, so the
/// finished moves are left out.
#[must_use]
pub fn list(core: &ObserverCore, access: &Access, limit: usize, now: BootTime) -> v1::ListTasksResponse {
    let changes = core.directory().tasks().rev().filter(|task| task.parent.is_none() || task.ended_at.is_none());
    let changes = changes.filter(|task| is_visible(core, access, task)).take(limit);
    let scaling = core.directory().scaling().tasks().filter(|_| access.allows(Right::Describe, Resource::Cluster));
    let mut tasks: Vec<_> =
        changes.map(|task| describe(core, task, now)).chain(scaling.map(|task| describe_scaling(core, task))).collect();
    tasks.sort_by_key(|task| task.id);
    tasks.drain(..tasks.len().saturating_sub(limit));
    v1::ListTasksResponse { tasks, as_of_us: core.cluster_time(now).0, authoritative: core.is_leading() }
}

/// One task, if the caller may describe it.
#[must_use]
pub fn find(core: &ObserverCore, access: &Access, id: TaskId, now: BootTime) -> Option<v1::TaskDescription> {
    let change = core.directory().task(id).filter(|task| is_visible(core, access, task));
    let scaling = core.directory().scaling().task(id).filter(|_| access.allows(Right::Describe, Resource::Cluster));
    change.map(|task| describe(core, task, now)).or(scaling.map(|task| describe_scaling(core, task)))
}

/// The latest rebalance or removal.
#[must_use]
pub fn newest_scaling(core: &ObserverCore) -> Option<v1::TaskDescription> {
    core.directory().scaling().tasks().next_back().map(|task| describe_scaling(core, task))
}

fn describe_scaling(core: &ObserverCore, task: &ScalingTask) -> v1::TaskDescription {
    let running = task.ended_at.is_none();
    let state = match (running, task.cancelled) {
        (true, _) => TaskState::Running,
        (false, true) => TaskState::Cancelled,
        (false, false) => TaskState::Done,
    };
    v1::TaskDescription {
        id: task.id.get(),
        kind: if task.leaving.is_empty() { TaskKind::Rebalance } else { TaskKind::RemoveNodes }.into(),
        subject: core.directory().scaling_subject(&task.leaving),
        state: state.into(),
        reason: "an operator asked for it".to_owned(),
        waits_for: core.scaling_waits_for().filter(|_| running).unwrap_or_default().to_owned(),
        cancel_reason: if task.cancelled { "an operator cancelled it" } else { "" }.to_owned(),
        started_at_us: task.started_at.0,
        ended_at_us: task.ended_at.map_or(0, |at| at.0),
        moves_done: task.finished_moves,
        moves_planned: task.planned_moves,
        ..v1::TaskDescription::default()
    }
}

/// A task belongs to its topic. After the topic is purged, it belongs to the cluster.
fn is_visible(core: &ObserverCore, access: &Access, task: &Task) -> bool {
    let directory = core.directory();
    let topic = directory.partition(task.group).and_then(|partition| directory.topic(partition.topic));
    access.allows(Right::Describe, topic.map_or(Resource::Cluster, |topic| Resource::Topic(&topic.name)))
}

fn describe(core: &ObserverCore, task: &Task, now: BootTime) -> v1::TaskDescription {
    let directory = core.directory();
    let index = |replica: ReplicaId, node: NodeId| {
        core.view().report(directory, task.group, replica, node).map_or(0, |seen| seen.report.last_index.get())
    };
    let incoming = core.view().node(task.add.1).into_iter().flat_map(|node| &node.incoming_snapshots);
    let snapshot_bytes = incoming.filter(|(group, _)| *group == task.group).map(|(_, bytes)| *bytes).sum();
    let leader = directory.leader_of(task.group);
    let running = task.ended_at.is_none();
    let state = match (running, task.phase) {
        (true, ChangePhase::Learn) => TaskState::Learning,
        (true, ChangePhase::Promote) => TaskState::Promoting,
        (true, ChangePhase::Cancel) => TaskState::Cancelling,
        (false, ChangePhase::Promote) => TaskState::Done,
        (false, _) => TaskState::Cancelled,
    };
    v1::TaskDescription {
        id: task.id.get(),
        kind: TaskKind::ReplaceReplica.into(),
        subject: directory.label(task.group),
        state: state.into(),
        reason: task.reason.clone(),
        add_replica: task.add.0.get(),
        to_node: directory.node_name(task.add.1),
        remove_replica: task.remove.0.get(),
        from_node: directory.node_name(task.remove.1),
        replica_index: if running { index(task.add.0, task.add.1) } else { 0 },
        leader_index: leader.filter(|_| running).map_or(0, |(node, lease)| index(lease.replica, node)),
        waits_for: core.change_waits_for(task.group, now).filter(|_| running).unwrap_or_default().to_owned(),
        cancel_reason: task.cancel_reason.clone(),
        started_at_us: task.started_at.0,
        ended_at_us: task.ended_at.map_or(0, |at| at.0),
        snapshot_bytes: if running { snapshot_bytes } else { 0 },
        parent: task.parent.map_or(0, TaskId::get),
        ..v1::TaskDescription::default()
    }
}
