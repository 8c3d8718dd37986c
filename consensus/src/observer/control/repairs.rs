//! Repair and changes of members on the observer leader (M1, M2, M4): begun by a loss or by an operator, driven and
//! looked at anew in every round. What must survive an observer leader is in the directory: the task with its phase.
//!
//! ```text
//!  lost for 30 s, or asked for ─► M4 checked ─► BeginChange logged ─► assignments ─► leader: learner, snapshot, log
//!  caught up, M4 checked again ─► AdvanceChange(Promote) ─► leader: joint, leave ─► FinishChange ─► old data retired
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::control::{Change, ChangePhase};
use quorate_proto::ids::{GroupId, NodeId, OperationId, PartitionNo, ReplicaId, TaskId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use crate::observer::core::{ObserverCore, Out};
use crate::observer::log::pending::Pending;
use crate::arbiter::{loss, next_step, place, plan, safe_without, Loss, Next};
use crate::directory::{CommandKind, Partition};
use crate::policy::Policy;

/// Changes begun by losses that run at the same time: they share disks and network with publishing (M2).
const AT_ONCE: usize = 8;
/// A node on which a partition found no room is not tried again for so long.
const TOO_FULL: Duration = Duration::from_secs(3_600);
/// Reason of a change without a loss.
const ON_PURPOSE: &str = "an operator asked for it";

/// The observer leader's memory of losses.
#[derive(Clone, Debug, Default)]
pub(in crate::observer) struct Repairs {
    /// Since when each member is lost, and how.
    lost: BTreeMap<(GroupId, ReplicaId), (Loss, BootTime)>,
    /// Since when the node of a new replica is away.
    away: BTreeMap<TaskId, BootTime>,
    /// Proposed, not yet applied.
    proposed: BTreeSet<GroupId>,
    /// Since when the disk of a new replica's node has had no room for it.
    crowded: BTreeMap<TaskId, BootTime>,
    /// When a partition was found not to fit on a node.
    too_full: BTreeMap<(GroupId, NodeId), BootTime>,
}

impl Repairs {
    /// A proposal about the partition's members came to its end.
    pub(in crate::observer) fn settled(&mut self, group: GroupId) {
        self.proposed.remove(&group);
    }
}

impl<P: Policy> ObserverCore<P> {
    /// The round's look at every partition's members.
    pub(in crate::observer) fn repair(&mut self, now: BootTime, out: &mut Out) {
        let groups: Vec<GroupId> = self.directory.partitions().keys().copied().collect();
        let running = self.directory.partitions().values().filter(|p| p.change.is_some()).count();
        let mut room = AT_ONCE.saturating_sub(running + self.repairs.proposed.len());
        let starting = self.start_again(now);
        for group in groups {
            if self.repairs.proposed.contains(&group) {
                continue;
            }
            match self.directory.partition(group).and_then(|partition| partition.change) {
                Some(change) => self.drive(now, group, change, out),
                None => {
                    // All are looked at, so that nobody's time begins anew; where they could go is looked for only while some may begin.
                    let due = self.lost_for_long(now, group, None);
                    let begins = !due.is_empty() && room > 0;
                    if let Some(command) = begins.then(|| self.overdue(now, group, due, &starting)).flatten() {
                        room -= 1;
                        self.propose_change(now, group, command, out);
                    }
                }
            }
        }
    }

    fn propose_change(&mut self, now: BootTime, group: GroupId, command: CommandKind, out: &mut Out) {
        if self.propose(now, command, Pending::Members(group), out) {
            self.repairs.proposed.insert(group);
        }
    }

    /// Members, but for `goes`, that have been lost for so long that they are to be replaced (M2). Notes who is lost, and who
    /// is not any more.
    fn lost_for_long(&mut self, now: BootTime, group: GroupId, goes: Option<ReplicaId>) -> Vec<(ReplicaId, Loss)> {
        let patience = self.cfg.timing.repair_after;
        let found = {
            let Some(partition) = self.directory.partition(group) else { return Vec::new() };
            let scene = self.scene(now);
            // Where another one takes its place on its own node, nothing is heard of it.
            let look = |(replica, node): &(ReplicaId, NodeId)| {
                (*replica, loss(&scene, partition, *replica, *node).filter(|_| Some(*replica) != goes))
            };
            partition.replicas.iter().map(look).collect::<Vec<_>>()
        };
        let mut due = Vec::new();
        for (replica, found) in found {
            let key = (group, replica);
            let Some(found) = found else {
                self.repairs.lost.remove(&key);
                continue;
            };
            let (kind, since) = self.repairs.lost.entry(key).or_insert((found, now));
            *kind = found;
            if now.since(*since) >= patience {
                due.push((replica, found));
            }
        }
        due
    }

    /// The repair that has become due, if one is possible. Not on nodes that are `starting` again.
    fn overdue(
        &self,
        now: BootTime,
        group: GroupId,
        due: Vec<(ReplicaId, Loss)>,
        starting: &BTreeSet<NodeId>,
    ) -> Option<CommandKind> {
        let scene = self.scene(now);
        let too_full =
            |node: NodeId| self.repairs.too_full.get(&(group, node)).is_some_and(|since| now.since(*since) < TOO_FULL);
        let partition = self.directory.partition(group)?;
        due.into_iter().find_map(|(remove, found)| {
            safe_without(&scene, partition, remove).ok()?;
            let node = place(&scene, partition, remove, found, too_full).filter(|node| !starting.contains(node))?;
            self.directory.check_change(group, remove, node).ok()?;
            Some(CommandKind::BeginChange { group, remove, node, reason: found.to_string() })
        })
    }

    fn drive(&mut self, now: BootTime, group: GroupId, change: Change, out: &mut Out) {
        // M4: the replica that is to go is as good as any. It is needed, and a partition has one change at a time.
        let on_purpose = self.directory.task(change.task).is_some_and(|task| task.reason == ON_PURPOSE);
        let needed = !self.lost_for_long(now, group, Some(change.remove)).is_empty() && on_purpose;
        let Some(partition) = self.directory.partition(group) else { return };
        let scene = self.scene(now);
        // Away, set aside, or with a log that is never trusted under the present leader (B2).
        let gone = loss(&scene, partition, change.add, change.node).is_some();
        // A node that was only away, and is back before its replacement learnt everything, is as good as before.
        let home = partition.replicas.iter().find(|(replica, _)| *replica == change.remove);
        let back = self.directory.task(change.task).is_some_and(|task| task.reason == Loss::Away.to_string())
            && home.is_some_and(|(replica, node)| loss(&scene, partition, *replica, *node).is_none());
        // B5: what learns there would take the room of all others on that disk.
        let crowded = !scene.view.has_room(change.node) && change.phase == ChangePhase::Learn;
        let since = *self.repairs.crowded.get(&change.task).unwrap_or(&now);
        let too_full = crowded && now.since(since) >= self.cfg.timing.repair_after;
        let step = if too_full {
            Next::Cancel("the disk of the new replica's node has no room for it")
        } else if back && change.phase == ChangePhase::Learn {
            Next::Cancel("the node of the old replica is back")
        } else if partition.lost.contains(&change.add) && change.phase == ChangePhase::Learn {
            Next::Cancel("the disk of the new replica was replaced")
        } else if needed && change.phase == ChangePhase::Learn {
            Next::Cancel("another member is lost, and is repaired first")
        } else {
            let since = *self.repairs.away.get(&change.task).unwrap_or(&now);
            next_step(&scene, partition, &change, gone && now.since(since) >= self.cfg.timing.repair_after)
        };
        let node = change.node;
        for (is_so, since) in [(gone, &mut self.repairs.away), (crowded, &mut self.repairs.crowded)] {
            if is_so {
                since.entry(change.task).or_insert(now);
            } else {
                since.remove(&change.task);
            }
        }
        if too_full {
            self.repairs.too_full.retain(|_, at| now.since(*at) < TOO_FULL);
            self.repairs.too_full.insert((group, node), now);
        }
        let advance =
            |phase, why: &str| CommandKind::AdvanceChange { group, task: change.task, phase, why: why.to_owned() };
        match step {
            Next::Wait(_) => {}
            Next::Promote => self.propose_change(now, group, advance(ChangePhase::Promote, ""), out),
            Next::Cancel(why) => self.propose_change(now, group, advance(ChangePhase::Cancel, why), out),
            Next::Finish => {
                self.propose_change(now, group, CommandKind::FinishChange { group, task: change.task }, out);
            }
            Next::HandOff(nodes) => self.move_away(now, group, &nodes, out),
        }
    }

    /// Nodes on which a change is being given up, or soon will be. That may start them again, and a replica that began to learn there now
    /// would be set back by it, given up itself, and so on in turn for ever.
    fn start_again(&self, now: BootTime) -> BTreeSet<NodeId> {
        // One that began just now is not heard of yet, and one that nobody can give up must not hold up the others.
        let patience = self.cfg.timing.repair_after;
        let soon = patience / 2..patience * 2;
        let given_up = |change: &Change| {
            let away = self.repairs.away.get(&change.task).is_some_and(|since| soon.contains(&now.since(*since)));
            away || change.phase == ChangePhase::Cancel
        };
        let changes = self.directory.partitions().values().filter_map(|partition| partition.change);
        changes.filter(given_up).map(|change| change.node).collect()
    }

    /// What the next step of a change waits for. Only the observer leader knows.
    #[must_use]
    pub fn change_waits_for(&self, group: GroupId, now: BootTime) -> Option<&'static str> {
        let partition = self.directory.partition(group).filter(|_| self.leading)?;
        match next_step(&self.scene(now), partition, partition.change.as_ref()?, false) {
            Next::Wait(what) => Some(what),
            Next::HandOff(_) => Some("the leader to hand over"),
            Next::Promote | Next::Cancel(_) | Next::Finish => None,
        }
    }

    /// The operator's `replica replace` and `replica move`.
    pub(in crate::observer) fn replace(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        place: (&str, PartitionNo),
        (from, to): (&str, &str),
        out: &mut Out,
    ) -> Result<(), Refusal> {
        let subject = format!("{}/{}", place.0, place.1.get());
        if !self.leading {
            return Err(self.not_leading(subject));
        }
        let (group, from, to) = (self.named(place)?.group, self.node_id(from)?, self.node_id(to)?);
        let partition = self.named(place)?;
        let Some((remove, _)) = partition.replicas.iter().copied().find(|(_, node)| *node == from) else {
            let what = "that node holds no replica of the partition";
            let action = "name one that `quorate partition describe` lists";
            return Err(Refusal::new(Reason::InvalidArgument, what, subject, action));
        };
        let scene = self.scene(now);
        if let Err(what) = safe_without(&scene, partition, remove) {
            let action = "wait until the partition is healthy, see `quorate why`, then repeat the call";
            return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, action));
        }
        if !scene.view.usable(&self.directory, &self.cfg.timing, now).any(|node| node == to) {
            let what = "the node of the new replica is not connected, draining, or its disk is failing or slow";
            return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, "choose another node"));
        }
        self.directory.check_change(group, remove, to)?;
        let reason = ON_PURPOSE.to_owned();
        let command = CommandKind::BeginChange { group, remove, node: to, reason };
        self.propose_admin(now, OperationId::NONE, command, ticket, subject, out)
    }

    /// The operator gives a change up.
    pub(in crate::observer) fn cancel_task(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        task: TaskId,
        out: &mut Out,
    ) -> Result<(), Refusal> {
        let subject = task.to_string();
        if !self.leading {
            return Err(self.not_leading(subject));
        }
        let Some(known) = self.directory.task(task) else {
            let action = "see `quorate task list`";
            return Err(Refusal::new(Reason::InvalidArgument, "there is no such task", subject, action));
        };
        let over = known.ended.is_some() || known.phase != ChangePhase::Learn;
        if over {
            let what = match known.ended {
                Some(_) => "the task is over",
                None => "the membership is being changed already, which is finished within moments",
            };
            return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, "nothing is to be done"));
        }
        if let Some(what) = self.harm_of_cancelling(now, known.group) {
            let action = "wait until that partition is healthy, see `quorate why`, or let the task end";
            return Err(Refusal::new(Reason::RefusedUnsafe, what, subject, action));
        }
        let why = "an operator cancelled it".to_owned();
        let command = CommandKind::AdvanceChange { group: known.group, task, phase: ChangePhase::Cancel, why };
        self.propose_admin(now, OperationId::NONE, command, ticket, subject, out)
    }

    /// M4: a replica that is replaced on its own node was closed for that, and only a start of the node opens it again. All other
    /// partitions must be able to spare that node for so long.
    fn harm_of_cancelling(&self, now: BootTime, group: GroupId) -> Option<String> {
        let partition = self.directory.partition(group)?;
        let change = partition.change?;
        let node = partition
            .node_of(change.remove)
            .filter(|home| *home == change.node && !partition.lost.contains(&change.remove))?;
        let scene = self.scene(now);
        self.directory.partitions().values().filter(|other| other.group != group).find_map(|other| {
            let replica = other.replica_on(node)?;
            let why = safe_without(&scene, other, replica).err()?;
            Some(format!(
                "giving it up starts its node again, which {} cannot spare: {why}",
                self.directory.label(other.group)
            ))
        })
    }

    /// Nodes that may take over from the replica to be removed (M4).
    fn move_away(&mut self, now: BootTime, group: GroupId, nodes: &[NodeId], out: &mut Out) {
        if !self.may_move(now, group) {
            return;
        }
        let permit = {
            let scene = self.scene(now);
            let partition: Option<&Partition> = self.directory.partition(group);
            partition.and_then(|p| nodes.iter().find_map(|node| Some((plan(&scene, p, *node).ok()?, *node))))
        };
        if let Some(permit) = permit {
            self.begin(now, vec![permit], None, out);
        }
    }
}
