//! Disk replacement and membership changes (protocol M1).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::directory::{Directory, Node, Partition};
use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::control::{Assignment, ChangePhase, Role};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, PartitionNo, RaftGroupId, ReplicaId, Term};

use crate::checker::durability::stored_records;
use crate::checker::liveness::membership;
use crate::checker::Violation;
use crate::model::network::Host;
use crate::plan::{JointFailure, Mode};
use crate::world::{Event, World, SPARE, TOPIC};

/// A membership change that waited for a handoff completes within this time after it.
const HANDOFF_GRACE: Duration = Duration::from_secs(2);

impl World {
    /// Hosts a replica. One that replaces another on this node starts empty, and the old data is kept until it is
    /// promoted.
    pub(crate) fn opened(&mut self, id: NodeId, assignment: &Assignment) {
        let group = assignment.group;
        let replaced = self.hosted.get(&(id, group)).copied().filter(|known| *known < assignment.replica);
        self.members.extend(assignment.members.iter().copied());
        self.hosted.insert((id, group), assignment.replica);
        self.checkers.corrupt_replicas.opened(id, group);
        let node = self.node_mut(id);
        if let Some(replaced) = replaced {
            node.move_aside(group, replaced);
            self.checkers.logs.restarted(id, group, std::iter::empty());
            self.coverage.count("membership changes started");
        }
        self.node_mut(id).segments.entry(group).or_default();
    }

    /// Replaces the node's disk with an empty one.
    pub(crate) fn wipe(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        let held: Vec<RaftGroupId> = node.disk.groups().map(|(group, _)| *group).collect();
        for group in held {
            node.destroy_group(group);
        }
        node.disk = crate::model::disk::Disk::default();
        node.segments.clear();
        node.keys.clear();
        node.received_snapshots.clear();
        node.replaced.clear();
        node.wipes += 1;
        node.boots += 1;
        node.suspect = false;
        node.log_corrupt = false;
        node.directory = bytes::Bytes::new();
        self.coverage.count("disks wiped");
        self.coverage.count("effective faults");
        self.log(format_args!("node-{} has an empty disk", id.0));
        for group in self.groups.clone() {
            self.checkers.logs.restarted(id, group, std::iter::empty());
        }
    }

    /// Restarts the process above the incarnation that the directory knows from the old disk.
    pub(crate) fn raise_incarnation(&mut self, id: NodeId, above: Incarnation) {
        let node = self.node_mut(id);
        node.incarnation = node.incarnation.max(above);
        self.exit(id, true, Duration::from_millis(200));
    }

    /// Permanently loses the host and its supervisor. Its replicas must move elsewhere (M2).
    pub(crate) fn lose_host(&mut self, id: NodeId) {
        if self.nodes.values().any(|node| node.lost) {
            return;
        }
        self.coverage.count("nodes permanently lost");
        self.coverage.count("effective faults");
        self.exit(id, false, Duration::ZERO);
        self.node_mut(id).lost = true;
    }

    /// An operator moves the replica of partition 0 to another node.
    pub(crate) fn request_move(&mut self, from: NodeId, to: NodeId) {
        self.coverage.count("moves requested");
        // A replica move counts as a fault.
        self.coverage.count("effective faults");
        let (topic, from, to) = (TOPIC.to_owned(), from.0.to_string(), to.0.to_string());
        self.send_admin_request(&AdminRequest::ReplaceReplica { topic, partition: PartitionNo(0), from, to });
    }

    /// Reloads the checkers' copy of a replica's log, after the log was swapped on disk.
    pub(crate) fn reload_checker_log(&mut self, id: NodeId, group: RaftGroupId) {
        let entries = self.nodes[&id].disk.group(group).into_iter().flat_map(|log| log.entries.values());
        let entries = entries.map(|entry| (LogIndex(entry.index), Term(entry.term)));
        self.checkers.logs.restarted(id, group, entries);
    }

    /// Returns the voters' nodes according to the leader on `id`: one set, or two during joint consensus (C2).
    pub(crate) fn voter_nodes(&self, id: NodeId, group: RaftGroupId) -> Vec<Vec<NodeId>> {
        let sets = self.nodes[&id].process.as_ref().map(|process| process.core.voter_sets(group)).unwrap_or_default();
        self.nodes_of(sets)
    }

    /// Maps sets of replicas to their nodes.
    pub(crate) fn nodes_of(&self, sets: Vec<Vec<ReplicaId>>) -> Vec<Vec<NodeId>> {
        let nodes = |set: Vec<_>| set.iter().filter_map(|replica| self.members.get(replica).copied()).collect();
        sets.into_iter().map(nodes).collect()
    }

    /// Returns true if a member is lost or being replaced, including a wiped disk that no observer knows of yet.
    pub(crate) fn has_lost_members(&self) -> bool {
        self.newest_directory().is_some_and(|directory| {
            let unheard = |(id, node): (&NodeId, &Node)| {
                self.nodes.get(id).is_some_and(|host| host.disk_id() != node.registration.disk)
            };
            directory.partitions().values().any(|p| !p.lost.is_empty() || p.change.is_some())
                || directory.nodes().iter().any(unheard)
        })
    }

    /// Fails a leader that has entered joint consensus, if the plan asks for that. A cut takes effect before this
    /// iteration's messages are sent. The followers then have the joint entry, but still use the old configuration.
    pub(crate) fn fail_if_in_joint_consensus(&mut self, id: NodeId, sent: bool) {
        let Some((duration, by)) = self.joint_failure.filter(|(_, by)| (*by == JointFailure::Crash) == sent) else {
            return;
        };
        let node = &self.nodes[&id];
        let Some(process) = &node.process else { return };
        let clock = node.clock.read(self.now);
        let joint = |group: &RaftGroupId| {
            let status = process.core.partition(*group, clock);
            status.and_then(|s| s.report.change).is_some_and(|change| !change.outgoing.is_empty())
        };
        if !self.groups.iter().any(joint) {
            return;
        }
        self.joint_failure = None;
        self.coverage.count("joint consensus exits blocked");
        self.coverage.count("effective faults");
        self.log(format_args!("node-{} is in joint consensus and is kept from leaving it", id.0));
        if by == JointFailure::Crash {
            self.exit(id, true, duration);
            return;
        }
        let spared = (by == JointFailure::CutFromOldConfig).then_some(SPARE);
        for other in self.data_nodes().iter().filter(|other| **other != id && Some(**other) != spared) {
            let (a, b) = (Host::Node(id.0), Host::Node(other.0));
            for (from, to) in [(a, b), (b, a)] {
                self.net.cut(from, to);
                self.after(duration, Event::EndCut(from, to));
            }
        }
    }

    /// Returns true if this mode checks membership changes at the end of the run.
    pub(crate) fn checks_membership(&self) -> bool {
        use Mode::{BreakGlass, Corruption, JointConsensus, Move, Rebuild, Repair, Scaling, SoleSurvivor};
        matches!(self.mode, Repair | JointConsensus | Corruption | Move | Scaling | Rebuild | BreakGlass | SoleSurvivor)
    }

    /// Returns true if no replica's configuration can elect a leader, which needs an operator (B2).
    ///
    /// This happens if a member is lost while a replacement on the same node is being promoted: the replaced replica
    /// cannot return, and no survivor knows that the new configuration is committed. A change that is still in the
    /// learner phase does not qualify, because it is cancelled instead.
    pub(crate) fn is_between_memberships(&self, group: RaftGroupId) -> bool {
        let change = self.newest_directory().and_then(|directory| directory.partition(group)?.change);
        if change.is_none_or(|change| change.phase != ChangePhase::Promote) {
            return false;
        }
        let healthy = |id: &NodeId| {
            let node = &self.nodes[id];
            let status = node.process.as_ref()?.core.partition(group, node.clock.read(self.now))?;
            let counts = status.report.role != Role::Quarantined && !status.report.suspect_log;
            counts.then_some(status.report.replica)
        };
        let there: Vec<ReplicaId> = self.data_nodes().iter().filter_map(healthy).collect();
        let elects = |half: &Vec<ReplicaId>| half.iter().filter(|r| there.contains(r)).count() * 2 > half.len();
        let cores = self.nodes.values().filter_map(|node| node.process.as_ref()).map(|process| &process.core);
        let mut memberships = cores.map(|core| core.voter_sets(group)).filter(|halves| !halves.is_empty());
        !memberships.any(|halves| halves.iter().all(elects))
    }

    /// Returns the newest directory on any observer.
    pub(crate) fn newest_directory(&self) -> Option<&Directory> {
        let directories = self.observers.values().filter_map(|o| o.process.as_ref().map(|p| p.core.directory()));
        directories.max_by_key(|directory| directory.version())
    }

    /// Checks that every member is healthy and that a majority stores the acknowledged records.
    fn check_stored(&self, partition: &Partition) -> [Result<(), Violation>; 2] {
        let (now, group) = (self.now, partition.group);
        let problem = |id: NodeId| {
            let node = &self.nodes[&id];
            let status = node.process.as_ref().and_then(|process| process.core.partition(group, node.clock.read(now)));
            let aside = status.is_some_and(|status| status.report.role == Role::Quarantined);
            let damaged = node.known_corruption(group).is_some();
            [(node.lost, "its host is lost"), (aside, "it is quarantined"), (damaged, "its data is corrupt")]
                .into_iter()
                .find_map(|(problem, what)| problem.then_some(what))
        };
        let waits = self
            .observers
            .values()
            .find_map(|observer| observer.process.as_ref()?.core.change_waits_for(group, observer.clock.read(now)));
        let hands_over = waits == Some("the leader's handoff");
        // The handoff may only just have happened, because its target must be free of faults for 30 s (H1). There is no
        // leader for a few milliseconds then.
        let just_did = self.leader_changed_at.get(&group).is_some_and(|at| now.since(*at) < HANDOFF_GRACE);
        let restored = membership::check(now, partition, waits, hands_over || just_did, problem);
        let there = partition.replicas.iter().map(|(_, node)| &self.nodes[node]).filter(|node| !node.lost);
        let healthy = there.filter_map(|node| node.segments.get(&group)).filter(|files| files.bad_checksum.is_none());
        let disks: Vec<BTreeMap<_, _>> = healthy.map(|files| files.records().into_iter().collect()).collect();
        let start = self.local_start(group);
        let acknowledged_records = self.checkers.acknowledged.records(group).filter(|(offset, _)| *offset >= start);
        [restored, stored_records::check(now, group, acknowledged_records, &disks, partition.replicas.len())]
    }

    pub(crate) fn check_members(&mut self) {
        if !self.checks_membership() || self.healed.is_none() {
            return;
        }
        let Some(newest) = self.newest_directory() else { return };
        let finished = newest.tasks().filter(|task| task.ended_at.is_some() && task.cancel_reason.is_empty()).count();
        let moved = newest
            .tasks()
            .filter(|t| t.ended_at.is_some() && t.cancel_reason.is_empty() && t.add.1 != t.remove.1)
            .count();
        let partitions = newest.partitions().values().filter(|partition| !self.is_between_memberships(partition.group));
        let results: Vec<_> = partitions.flat_map(|partition| self.check_stored(partition)).collect();
        self.coverage.add("membership changes finished", finished as u64);
        self.coverage.add("replicas moved", moved as u64);
        for result in results {
            self.check(result);
        }
    }
}
