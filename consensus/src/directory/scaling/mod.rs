//! Rebalances and removals of nodes (protocol M6). The cluster runs one such task at a time.
//!
//! ```text
//!  Begin ─► Move, Move, … ─┬─► Finish: the leaving nodes, now empty, are forgotten
//!                          └─► Cancel: moves whose replica is still a learner are cancelled too
//! ```
//! A task stores its goal, not a list of moves, so it stays valid when topics are created or replicas are repaired.
//! The observer leader chooses each move (`observer/control/scaling`), which is an ordinary membership change.

mod encoding;

use std::collections::{BTreeSet, VecDeque};

use quorate_proto::control::ChangePhase;
use quorate_proto::ids::{DiskId, Incarnation, NodeId, OperationId, RaftGroupId, ReplicaId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::outcome::{Applied, ApplyResult};
use super::{Directory, Task, REPLICATION_FACTOR};
use crate::rule::Rule;

/// The number of tasks retained for display.
const MAX_SCALING_TASKS: usize = 100;

/// A step of a rebalance or a removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScalingCommand {
    /// Starts a task.
    Begin {
        /// The nodes to remove. Empty for a rebalance.
        leaving: BTreeSet<NodeId>,
        /// The number of moves that the preview expects. It serves only to show progress.
        planned_moves: u32,
    },
    /// Begins to move one replica, unless the task has ended.
    Move {
        /// The running task.
        task: TaskId,
        /// The partition.
        group: RaftGroupId,
        /// The replica to replace.
        remove: ReplicaId,
        /// The node of the new replica.
        node: NodeId,
    },
    /// Stops the task. Finished moves are not undone.
    Cancel(TaskId),
    /// Completes the task, unless a leaving node still has a replica.
    Finish(TaskId),
}

/// A running or finished rebalance or removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalingTask {
    /// The task's ID. Membership changes have IDs from the same sequence.
    pub id: TaskId,
    /// The nodes to remove. Empty for a rebalance.
    pub leaving: BTreeSet<NodeId>,
    /// The number of moves that the preview expected.
    pub planned_moves: u32,
    /// The number of replicas moved so far.
    pub finished_moves: u32,
    /// Cluster time of its start.
    pub started_at: LogTime,
    /// Cluster time of its end; `None` while it runs.
    pub ended_at: Option<LogTime>,
    /// Whether an operator ended it.
    pub cancelled: bool,
}

/// What is remembered of a removed node, so that its process cannot register again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedNode {
    /// Its ID. A node with an empty disk may reuse it.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its disk, which is refused from now on.
    pub disk: DiskId,
    /// Its last incarnation. A node that reuses the ID continues above it.
    pub incarnation: Incarnation,
}

/// The directory's record of rebalances and removals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scaling {
    /// Oldest first. Only the last one may be running.
    tasks: VecDeque<ScalingTask>,
    /// Oldest first.
    removed: Vec<RemovedNode>,
}

impl Scaling {
    /// The retained tasks, oldest first.
    pub fn tasks(&self) -> impl DoubleEndedIterator<Item = &ScalingTask> {
        self.tasks.iter()
    }

    /// One task.
    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&ScalingTask> {
        self.tasks.iter().find(|task| task.id == id)
    }

    /// The task that is running, if any.
    #[must_use]
    pub fn running(&self) -> Option<&ScalingTask> {
        self.tasks.back().filter(|task| task.ended_at.is_none())
    }

    /// Whether the running task removes this node.
    #[must_use]
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.running().is_some_and(|task| task.leaving.contains(&node))
    }

    /// The removed nodes, oldest first.
    #[must_use]
    pub fn removed(&self) -> &[RemovedNode] {
        &self.removed
    }

    /// The latest removal of a node with this ID.
    #[must_use]
    pub fn last_removal(&self, node: NodeId) -> Option<&RemovedNode> {
        self.removed.iter().rev().find(|removed| removed.node == node)
    }

    /// Whether the disk belongs to a removed node.
    #[must_use]
    pub fn was_removed(&self, disk: DiskId) -> bool {
        self.removed.iter().any(|removed| removed.disk == disk)
    }

    pub(super) fn on_move_finished(&mut self, parent: TaskId) {
        if let Some(task) = self.tasks.iter_mut().find(|task| task.id == parent) {
            task.finished_moves = task.finished_moves.saturating_add(1);
        }
    }

    fn end_running(&mut self, at: LogTime, cancelled: bool) {
        if let Some(task) = self.tasks.back_mut() {
            (task.ended_at, task.cancelled) = (Some(at), cancelled);
        }
    }
}

impl Directory {
    /// The rebalances and removals.
    #[must_use]
    pub fn scaling(&self) -> &Scaling {
        &self.scaling
    }

    /// The unfinished moves that a rebalance or a removal began.
    pub fn running_moves(&self) -> impl Iterator<Item = &Task> {
        // A purge of the partition leaves its task unfinished.
        let is_running = |task: &&Task| task.ended_at.is_none() && self.partitions.contains_key(&task.group);
        self.tasks.iter().filter(|task| task.parent.is_some()).filter(is_running)
    }

    /// Checks that a task may begin that removes the nodes `leaving`, or that rebalances if there are none.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if another task runs, too few fault domains would remain, or a leader is pinned to such a node.
    pub fn check_scaling(&self, leaving: &BTreeSet<NodeId>) -> Result<(), Refusal> {
        let refuse = |what: String, action: String| {
            Err(Refusal::new(Reason::RefusedUnsafe, what, self.scaling_subject(leaving), action))
        };
        if let Some(id) = self.scaling.running().map(|task| task.id.get()) {
            let what = format!("task {id} is already rebalancing the cluster or removing nodes");
            return refuse(what, format!("run `quorate task wait {id}` or `quorate task cancel {id}` first"));
        }
        if let Some(unknown) = leaving.iter().find(|node| !self.nodes.contains_key(node)) {
            return refuse(format!("{unknown} is not registered"), "see `quorate node list`".to_owned());
        }
        let staying = self.nodes.iter().filter(|(id, _)| !leaving.contains(id));
        let domains: BTreeSet<&String> = staying.map(|(_, node)| &node.registration.fault_domain).collect();
        if !leaving.is_empty() && domains.len() < REPLICATION_FACTOR {
            let count = domains.len();
            let what = format!("partitions need {REPLICATION_FACTOR} fault domains, but only {count} would remain");
            return refuse(what, "add a node in another fault domain first".to_owned());
        }
        // The pin of a deleted topic cannot be removed, and moves with its replica.
        let mut live = self.partitions.values().filter(|partition| !self.is_deleted(partition.group));
        if let Some(pinned) = live.find(|partition| partition.pinned_node.is_some_and(|pin| leaving.contains(&pin))) {
            let label = self.label(pinned.group);
            let what = format!("the leader of {label} is pinned to a node that would be removed");
            return refuse(what, format!("run `quorate leader unpin {label}` first"));
        }
        Ok(())
    }

    /// The subject of a task, for display: the names of the leaving nodes, or "the cluster".
    #[must_use]
    pub fn scaling_subject(&self, leaving: &BTreeSet<NodeId>) -> String {
        if leaving.is_empty() {
            return "the cluster".to_owned();
        }
        leaving.iter().map(|node| self.node_name(*node)).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn scaling_command(
        &mut self,
        at: LogTime,
        operation: OperationId,
        command: ScalingCommand,
    ) -> ApplyResult {
        let running = self.scaling.running().map(|task| task.id);
        match command {
            ScalingCommand::Begin { leaving, planned_moves } if !self.operations.contains(operation) => {
                self.begin_scaling(at, leaving, planned_moves)
            }
            ScalingCommand::Move { task, group, remove, node } if running == Some(task) => {
                self.begin_change(at, group, (remove, node), format!("it is part of task {}", task.get()), Some(task))
            }
            ScalingCommand::Cancel(task) if running == Some(task) => Ok(self.cancel_scaling(at)),
            ScalingCommand::Finish(task) if running == Some(task) => Ok(self.finish_scaling(at)),
            _ => Ok(Applied::Unchanged),
        }
    }

    fn begin_scaling(&mut self, at: LogTime, leaving: BTreeSet<NodeId>, planned_moves: u32) -> ApplyResult {
        self.check_scaling(&leaving)?;
        let id = self.next_task;
        self.next_task = id.next();
        if self.scaling.tasks.len() == MAX_SCALING_TASKS {
            self.scaling.tasks.pop_front();
        }
        self.scaling.tasks.push_back(ScalingTask {
            id,
            leaving,
            planned_moves,
            finished_moves: 0,
            started_at: at,
            ended_at: None,
            cancelled: false,
        });
        self.bump_topology();
        Ok(Applied::ScalingChanged)
    }

    fn cancel_scaling(&mut self, at: LogTime) -> Applied {
        let moves: Vec<(RaftGroupId, TaskId)> = self.running_moves().map(|task| (task.group, task.id)).collect();
        for (group, task) in moves {
            self.advance_change(group, task, ChangePhase::Cancel, "an operator cancelled its parent task".to_owned());
        }
        self.scaling.end_running(at, true);
        self.bump_topology();
        Applied::ScalingChanged
    }

    fn finish_scaling(&mut self, at: LogTime) -> Applied {
        let leaving = self.scaling.running().map(|task| task.leaving.clone()).unwrap_or_default();
        // A topic or a repair may have been placed there after the observer leader found the node empty.
        if Rule::ForgetOnlyEmpty.is_enforced() && leaving.iter().any(|node| !self.groups_on(*node).is_empty()) {
            return Applied::Unchanged;
        }
        leaving.into_iter().for_each(|node| self.forget_node(node));
        self.scaling.end_running(at, false);
        self.bump_topology();
        Applied::ScalingChanged
    }

    fn forget_node(&mut self, id: NodeId) {
        let Some(node) = self.nodes.remove(&id) else { return };
        let incarnation = node.incarnation().max(node.dead_incarnation);
        let (name, disk) = (node.registration.name, node.registration.disk);
        self.scaling.removed.push(RemovedNode { node: id, name, disk, incarnation });
        self.purged.retain(|(.., on)| *on != id);
        for partition in self.partitions.values_mut() {
            partition.retired.retain(|(_, on)| *on != id);
            // A pin may name the node of a learner whose change was cancelled.
            partition.pinned_node = partition.pinned_node.filter(|pin| *pin != id);
        }
    }
}
