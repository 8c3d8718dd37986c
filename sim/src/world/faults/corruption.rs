//! Corruption of stored data, and its detection by a scrub, at startup, or by the receiver of a snapshot (protocol B6).

use std::time::Duration;

use quorate_consensus::node::NodeEvent;
use quorate_consensus::policy::{Policy, Rule};
use quorate_proto::ids::{GroupId, NodeId};
use quorate_proto::time::BootTime;

use crate::model::corruption::Place;
use crate::model::storage::Parcel;
use crate::world::{What, World};

/// Delay before retrying the scrub of a host that is down.
const LATER: Duration = Duration::from_millis(500);
/// Delay from a refused snapshot to the scrub on its sender.
const REFUSED: Duration = Duration::from_millis(200);

impl<P: Policy> World<P> {
    /// Corrupts a replica, unless another is already lost, suspect or corrupt. Two such replicas could leave no
    /// majority, which would need an operator (B2).
    pub(crate) fn damage(&mut self, id: NodeId, place: Place, found: Duration) {
        if self.lost_members() || self.data_nodes().iter().any(|id| self.is_spoilt(*id)) {
            return;
        }
        if let Place::End(entries) = place {
            // The crash counts as a fault even if the log loses nothing.
            self.coverage.add("effective faults", u64::from(self.nodes[&id].process.is_some()));
            self.exit(id, true, found);
            // Acknowledgements in flight may depend on the entries that are about to be lost.
            self.groups.clone().into_iter().for_each(|group| self.node_mut(id).remember(group));
            self.lose_tail(id, entries);
            return;
        }
        let pick = self.chance.word();
        // A new partition has no checkpointed records yet, so fall back to its log.
        let hit = |place| self.node_mut(id).hurt(place, pick).map(|group| (place, group));
        let Some((place, group)) = [place, Place::Log].into_iter().find_map(hit) else { return };
        self.coverage.count(match place {
            Place::Log => "logs corrupted",
            _ => "segments corrupted",
        });
        self.coverage.count("effective faults");
        self.say(format_args!("node-{}: {place:?} of {group} is corrupted on disk", id.0));
        self.after(found, What::ReadBack(id));
    }

    /// Returns true if the node's disk is lost, suspect, corrupt or about to fail.
    pub(crate) fn is_spoilt(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        node.suspect || node.log_damaged || node.gone || node.disk.fail_next || node.is_damaged()
    }

    /// Scrubs a node. Corrupt records quarantine their replica. A corrupt WAL affects all replicas, and an operator
    /// restarts the node.
    pub(crate) fn read_back(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        if !node.is_damaged() {
            return;
        }
        if node.process.is_none() {
            self.after(LATER, What::ReadBack(id));
            return;
        }
        let (records, log) = node.read_back();
        for group in records {
            self.coverage.count("corruption found by a scrub");
            self.say(format_args!("node-{}: {group} is found corrupt", id.0));
            self.checkers.sound.told(id, group);
            self.post_to_node(id, NodeEvent::Damaged { group, reason: "a record fails its checksum".to_owned() });
        }
        if log {
            self.coverage.count("logs found corrupt");
            self.say(format_args!("node-{}: its log is found corrupt", id.0));
            let node = self.node_mut(id);
            node.log_damaged = true;
            let (incarnation, held) = (node.incarnation, node.disk.groups().map(|(group, _)| *group));
            let groups: Vec<GroupId> = held.collect();
            groups.into_iter().for_each(|group| self.checkers.sound.told(id, group));
            self.post_to_node(id, NodeEvent::LogDamaged);
            let soon = self.chance.span(Duration::from_millis(300), Duration::from_millis(2_500));
            self.after(soon, What::Kill(id, incarnation, Duration::from_millis(200)));
        }
    }

    /// Returns true if the receiver refuses a snapshot because a file is corrupt. The sender then scrubs its data.
    pub(crate) fn refuses_parcel(&mut self, from: NodeId, by: NodeId, parcel: &Parcel) -> bool {
        let refused = parcel.segments.flaw.is_some() && P::keeps(Rule::Checksums);
        if refused {
            self.coverage.count("corrupt snapshots refused");
            self.say(format_args!("node-{} refuses a snapshot: a file is corrupt", by.0));
            self.after(REFUSED, What::ReadBack(from));
        }
        refused
    }

    /// Checks after an iteration that the node serves no replica that it knows to be corrupt.
    pub(crate) fn watch_damaged(&mut self, id: NodeId) {
        if self.checkers.sound.is_whole() {
            return;
        }
        let node = &self.nodes[&id];
        let Some(process) = &node.process else { return };
        let news = |event: &NodeEvent| matches!(event, NodeEvent::Damaged { .. } | NodeEvent::LogDamaged);
        if process.mailbox.iter().any(news) {
            return;
        }
        let until = |group| process.serve_until.get(&group).copied().unwrap_or(BootTime::ZERO);
        let result = self.checkers.sound.check(self.now, id, node.clock.read(self.now), until);
        self.check(result);
    }
}
