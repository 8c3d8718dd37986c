//! Corruption of stored data, and its detection by a scrub, at startup, or by the receiver of a snapshot (protocol B6).

use std::time::Duration;

use quorate_consensus::rule::Rule;
use quorate_node_core::node::NodeEvent;
use quorate_proto::ids::{NodeId, RaftGroupId};
use quorate_proto::time::BootTime;

use crate::model::corruption::CorruptionSite;
use crate::model::storage::SnapshotFiles;
use crate::world::{Event, World};

/// Delay before retrying the scrub of a host that is down.
const SCRUB_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Delay from a refused snapshot to the scrub on its sender.
const SCRUB_AFTER_REFUSAL: Duration = Duration::from_millis(200);

impl World {
    /// Corrupts a replica, unless another is already lost, suspect or corrupt. Two such replicas could leave no
    /// majority, which would need an operator (B2).
    pub(crate) fn corrupt(&mut self, id: NodeId, site: CorruptionSite, found: Duration) {
        if self.has_lost_members() || self.data_nodes().iter().any(|id| self.is_unhealthy(*id)) {
            return;
        }
        if let CorruptionSite::Tail(entries) = site {
            // The crash counts as a fault even if the log loses nothing.
            self.coverage.add("effective faults", u64::from(self.nodes[&id].process.is_some()));
            self.exit(id, true, found);
            // Acknowledgements in flight may depend on the entries that are about to be lost.
            self.groups.clone().into_iter().for_each(|group| self.node_mut(id).note_flushed_entries(group));
            self.lose_tail(id, entries);
            return;
        }
        let pick = self.rng.next_u64();
        // A new partition has no checkpointed records yet, so fall back to its log.
        let hit = |site| self.node_mut(id).corrupt(site, pick).map(|group| (site, group));
        let Some((site, group)) = [site, CorruptionSite::Log].into_iter().find_map(hit) else { return };
        self.coverage.count(match site {
            CorruptionSite::Log => "logs corrupted",
            _ => "segments corrupted",
        });
        self.coverage.count("effective faults");
        self.log(format_args!("node-{}: {site:?} of {group} is corrupted on disk", id.0));
        self.after(found, Event::Scrub(id));
    }

    /// Returns true if the node's disk is lost, suspect, corrupt or about to fail.
    pub(crate) fn is_unhealthy(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        node.suspect || node.log_corrupt || node.lost || node.disk.fail_next || node.is_corrupt()
    }

    /// Scrubs a node. Corrupt records quarantine their replica. A corrupt WAL affects all replicas, and an operator
    /// restarts the node.
    pub(crate) fn scrub(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        if !node.is_corrupt() {
            return;
        }
        if node.process.is_none() {
            self.after(SCRUB_RETRY_DELAY, Event::Scrub(id));
            return;
        }
        let (records, log) = node.scrub();
        for group in records {
            self.coverage.count("corruption found by a scrub");
            self.log(format_args!("node-{}: {group} is found corrupt", id.0));
            self.checkers.corrupt_replicas.reported(id, group);
            self.post_to_node(
                id,
                NodeEvent::StorageDamaged { group, reason: "a record fails its checksum".to_owned() },
            );
        }
        if log {
            self.coverage.count("logs found corrupt");
            self.log(format_args!("node-{}: its log is found corrupt", id.0));
            let node = self.node_mut(id);
            node.log_corrupt = true;
            let (incarnation, held) = (node.incarnation, node.disk.groups().map(|(group, _)| *group));
            let groups: Vec<RaftGroupId> = held.collect();
            groups.into_iter().for_each(|group| self.checkers.corrupt_replicas.reported(id, group));
            self.post_to_node(id, NodeEvent::WalDamaged);
            let soon = self.rng.duration(Duration::from_millis(300), Duration::from_millis(2_500));
            self.after(soon, Event::Kill(id, incarnation, Duration::from_millis(200)));
        }
    }

    /// Returns true if the receiver refuses a snapshot because a file is corrupt. The sender then scrubs its data.
    pub(crate) fn refuses_snapshot(&mut self, from: NodeId, by: NodeId, snapshot: &SnapshotFiles) -> bool {
        let refused = snapshot.segments.bad_checksum.is_some() && Rule::Checksums.is_enforced();
        if refused {
            self.coverage.count("corrupt snapshots refused");
            self.log(format_args!("node-{} refuses a snapshot: a file is corrupt", by.0));
            self.after(SCRUB_AFTER_REFUSAL, Event::Scrub(from));
        }
        refused
    }

    /// Checks after an iteration that the node serves no replica that it knows to be corrupt.
    pub(crate) fn check_corrupt_replicas(&mut self, id: NodeId) {
        if self.checkers.corrupt_replicas.is_empty() {
            return;
        }
        let node = &self.nodes[&id];
        let Some(process) = &node.process else { return };
        let reports_corruption =
            |event: &NodeEvent| matches!(event, NodeEvent::StorageDamaged { .. } | NodeEvent::WalDamaged);
        if process.mailbox.iter().any(reports_corruption) {
            return;
        }
        let until = |group| process.serve_until.get(&group).copied().unwrap_or(BootTime::ZERO);
        let result = self.checkers.corrupt_replicas.check(self.now, id, node.clock.read(self.now), until);
        self.check(result);
    }
}
