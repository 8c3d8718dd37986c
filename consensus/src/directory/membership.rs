//! Membership changes (protocol M1). A partition has at most one at a time, and each is a task with an ID.
//!
//! ```text
//!  BeginChange ─► Learn ─┬─► AdvanceChange(Promote) ─► FinishChange: the new replica takes the old one's place
//!                        └─► AdvanceChange(Cancel)  ─► FinishChange: nothing changed, the learner is retired
//! ```
//! The partition leader changes the Raft membership according to its node's assignments. The observer leader advances
//! the task according to that leader's reports.

use std::collections::BTreeMap;

use quorate_proto::control::{ChangePhase, MembershipChange};
use quorate_proto::ids::{NodeId, RaftGroupId, ReplicaId, TaskId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::{Applied, Directory, Node, Partition};

/// The number of tasks retained for display. A running task is never evicted.
pub const MAX_TASKS: usize = 1_000;
/// The number of removed replicas retained per partition, for nodes that were offline.
const MAX_RETIRED_REPLICAS: usize = 32;

/// A running or finished membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// The task's ID.
    pub id: TaskId,
    /// The partition.
    pub group: RaftGroupId,
    /// The new replica and its node.
    pub add: (ReplicaId, NodeId),
    /// The replaced replica and its node.
    pub remove: (ReplicaId, NodeId),
    /// The current or final phase.
    pub phase: ChangePhase,
    /// A human-readable reason for the change.
    pub reason: String,
    /// Cluster time of its start.
    pub started_at: LogTime,
    /// Cluster time of its end; `None` while it runs.
    pub ended_at: Option<LogTime>,
    /// The reason for its cancellation; empty if it was not cancelled.
    pub cancel_reason: String,
    /// The rebalance or removal that began it (protocol M6).
    pub parent: Option<TaskId>,
}

/// Why the directory forbids replacing `remove` by a replica on `node`, if it does.
fn objection(nodes: &BTreeMap<NodeId, Node>, partition: &Partition, remove: ReplicaId, node: NodeId) -> Option<String> {
    if partition.change.is_some() {
        return Some("another membership change of the partition is in progress".to_owned());
    }
    let slot = partition.replicas.iter().find(|(replica, _)| *replica == remove);
    let Some((_, from)) = slot else { return Some(format!("{remove} is not a member")) };
    let Some(target) = nodes.get(&node) else { return Some(format!("{node} is not registered")) };
    let others = partition.replicas.iter().filter(|(replica, _)| *replica != remove);
    for (_, other) in others {
        if *other == node {
            return Some(format!("{node} already hosts another replica of the partition"));
        }
        let domain = nodes.get(other).map(|n| &n.registration.fault_domain);
        if node != *from && domain == Some(&target.registration.fault_domain) {
            return Some(format!("{node} shares its fault domain with {other}"));
        }
    }
    None
}

impl Directory {
    /// Tasks, oldest first.
    pub fn tasks(&self) -> impl DoubleEndedIterator<Item = &Task> {
        self.tasks.iter()
    }

    /// One task.
    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks.iter().find(|task| task.id == id)
    }

    /// Checks that the directory allows replacing the replica by one on `node`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `REFUSED_UNSAFE` with the reason.
    pub fn check_change(&self, group: RaftGroupId, remove: ReplicaId, node: NodeId) -> Result<(), Refusal> {
        let action = "see `quorate partition describe` and `quorate task list`";
        let subject = || format!("{}, {remove} to {node}", self.label(group));
        let Some(partition) = self.partitions.get(&group) else {
            return Err(Refusal::new(Reason::UnknownTopic, "there is no such partition", subject(), action));
        };
        match objection(&self.nodes, partition, remove, node) {
            Some(what) => Err(Refusal::new(Reason::RefusedUnsafe, what, subject(), action)),
            None => Ok(()),
        }
    }

    pub(super) fn begin_change(
        &mut self,
        at: LogTime,
        group: RaftGroupId,
        (remove, node): (ReplicaId, NodeId),
        reason: String,
        parent: Option<TaskId>,
    ) -> Result<Applied, Refusal> {
        self.check_change(group, remove, node)?;
        let (task, add) = (self.next_task, self.next_replica);
        self.next_task = task.next();
        self.next_replica = add.next();
        let partition = self.partitions.get_mut(&group).expect("check_change found the partition");
        let from = partition.node_of(remove).expect("check_change found the member");
        let phase = ChangePhase::Learn;
        partition.change = Some(MembershipChange { task, add, node, remove, phase });
        self.tasks.push_back(Task {
            id: task,
            group,
            add: (add, node),
            remove: (remove, from),
            phase,
            reason,
            started_at: at,
            ended_at: None,
            cancel_reason: String::new(),
            parent,
        });
        while self.tasks.len() > MAX_TASKS && self.tasks.front().is_some_and(|task| task.ended_at.is_some()) {
            self.tasks.pop_front();
        }
        self.bump_topology();
        Ok(Applied::ChangeBegun(task))
    }

    /// Promotes or cancels a change whose new replica is still a learner.
    pub(super) fn advance_change(&mut self, group: RaftGroupId, task: TaskId, to: ChangePhase, why: String) -> Applied {
        let change = self.partitions.get_mut(&group).and_then(|p| p.change.as_mut());
        let Some(change) = change.filter(|c| c.task == task && c.phase == ChangePhase::Learn && c.phase != to) else {
            return Applied::Unchanged;
        };
        change.phase = to;
        if to == ChangePhase::Promote {
            // The sole survivor now has a second voter.
            if let Some(partition) = self.partitions.get_mut(&group) {
                partition.sole_survivor = None;
            }
        }
        if let Some(task) = self.tasks.iter_mut().find(|t| t.id == task) {
            task.phase = to;
            task.cancel_reason = why;
        }
        self.bump_topology();
        Applied::ChangeAdvanced
    }

    pub(super) fn finish_change(&mut self, at: LogTime, group: RaftGroupId, task: TaskId) -> Applied {
        let Some(partition) = self.partitions.get_mut(&group) else { return Applied::Unchanged };
        let over = |c: &MembershipChange| c.task == task && c.phase != ChangePhase::Learn;
        let Some(change) = partition.change.filter(over) else { return Applied::Unchanged };
        partition.complete_change(change);
        partition.prune_open_permits(&self.nodes);
        if let Some(task) = self.tasks.iter_mut().find(|t| t.id == task) {
            task.ended_at = Some(at);
            if let Some(parent) = task.parent.filter(|_| change.phase == ChangePhase::Promote) {
                self.scaling.on_move_finished(parent);
            }
        }
        self.bump_topology();
        Applied::ChangeFinished(task)
    }

    /// Makes one replica the only member (B2). The others count as lost, whatever their disks hold, and are replaced
    /// later. A change in progress ends.
    pub(super) fn make_sole_survivor(&mut self, at: LogTime, group: RaftGroupId, survivor: ReplicaId) {
        let Some(partition) = self.partitions.get_mut(&group) else { return };
        if let Some(change) = partition.change {
            let phase = if change.add == survivor { ChangePhase::Promote } else { ChangePhase::Cancel };
            partition.complete_change(MembershipChange { phase, ..change });
            if let Some(task) = self.tasks.iter_mut().find(|task| task.id == change.task) {
                (task.phase, task.ended_at) = (phase, Some(at));
                if phase == ChangePhase::Cancel {
                    "break-glass abandoned the other members".clone_into(&mut task.cancel_reason);
                }
            }
        }
        partition.sole_survivor = Some(survivor);
        let others = partition.replicas.iter().map(|(replica, _)| *replica).filter(|replica| *replica != survivor);
        partition.lost.extend(others);
        self.bump_topology();
    }

    /// Marks all replicas on the node as lost, because it registered with an empty disk (M1).
    pub(super) fn mark_replicas_lost(&mut self, node: NodeId) {
        self.purged.retain(|(.., on)| *on != node);
        for partition in self.partitions.values_mut() {
            let lost: Vec<ReplicaId> = partition.all_replicas().filter(|(_, on)| *on == node).map(|(r, _)| r).collect();
            partition.lost.extend(lost);
            // No retired data is left to delete there.
            partition.retired.retain(|(_, on)| *on != node);
        }
    }
}

impl Partition {
    /// The members, followed by the new replica of a change in progress.
    pub fn all_replicas(&self) -> impl Iterator<Item = (ReplicaId, NodeId)> + '_ {
        self.replicas.iter().copied().chain(self.change.map(|change| (change.add, change.node)))
    }

    fn complete_change(&mut self, change: MembershipChange) {
        self.change = None;
        let removed = match change.phase {
            ChangePhase::Promote => {
                let slot = self.replicas.iter_mut().find(|(replica, _)| *replica == change.remove);
                let Some(slot) = slot else { return };
                let old = std::mem::replace(slot, (change.add, change.node));
                self.pinned_node = self.pinned_node.map(|pin| if pin == old.1 { change.node } else { pin });
                old
            }
            ChangePhase::Learn | ChangePhase::Cancel => (change.add, change.node),
        };
        self.config_version = self.config_version.next();
        // The replica has left for good, so its permits and releases no longer matter. An unused permit cannot elect
        // it, because no member accepts its messages (M3).
        self.lost.remove(&removed.0);
        self.released.remove(&removed.0);
        self.open_permits.retain(|permit| permit.candidate != removed.0);
        self.retired.push(removed);
        if self.retired.len() > MAX_RETIRED_REPLICAS {
            self.retired.remove(0);
        }
    }
}
